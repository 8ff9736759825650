//! Changes the access policy, deletes keyspaces, and ends enforcement that is not confirmed in time.
//!
//! The server has authorized these requests. They wait until all servers run a release that obeys them, and
//! the command and entry levels then keep earlier releases out.

use super::call::Reply;
use super::completion::Completion;
use super::context::Context;
use super::query::header;
use super::quotas::QuotaService;
use crate::cluster::TENANT_LEVEL;
use crate::error::RequestError;
use yadkv_access::Table;
use yadkv_proto::accesspb::change::Action;
use yadkv_proto::accesspb::{Change, ChangeAccessResponse, GetAccessResponse};
use yadkv_proto::api::PdResponse;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{DeleteKeyspace, RaiseLevel};
use yadkv_proto::yadkvpb::DeleteKeyspaceResponse;

/// The command level and the entry level that introduced access control.
const COMMAND_LEVEL: u32 = 9;
const ENTRY_LEVEL: u32 = 5;
/// The entry level of the stores that know all fields which the policy has from [`TENANT_LEVEL`] on.
const TENANT_ENTRY_LEVEL: u32 = 6;

/// Handles `GetAccess`.
pub(crate) fn get(ctx: &Context<'_>, quotas: &QuotaService) -> GetAccessResponse {
    let policy = ctx.cluster.policy();
    GetAccessResponse {
        header: header(ctx.cluster_id()),
        policy: Some(policy.clone()),
        log: ctx.cluster.policy_log().to_vec(),
        digest: Table::digest_of(policy, ctx.cluster.keyspaces()),
        usage: quotas.totals(),
    }
}

/// Handles `ChangeAccess`.
pub(crate) fn change(ctx: &mut Context<'_>, change: Change, reply: Reply) {
    let change = Change {
        now_ms: ctx.now.wall_ms,
        ..change
    };
    let response = PdResponse::ChangeAccess(ChangeAccessResponse {
        header: header(ctx.cluster_id()),
    });
    raise_level(ctx);
    propose(ctx, Operation::ChangeAccess(change), reply, response);
}

/// Gives each tenant its own limits once all servers are upgraded. A cluster without a policy has no tenants,
/// and can still be downgraded.
pub(crate) fn raise_level_if_in_use(ctx: &mut Context<'_>) {
    if !ctx.cluster.policy().grants.is_empty() {
        raise_level(ctx);
    }
}

fn raise_level(ctx: &mut Context<'_>) {
    let entry_level = ctx.cluster.entry_level();
    if !ctx.cluster.limits_each_tenant()
        && ctx.replica.all_members_support(TENANT_LEVEL)
        && entry_level.is_none_or(|level| level >= TENANT_ENTRY_LEVEL)
    {
        let raise = RaiseLevel {
            level: TENANT_LEVEL,
        };
        ctx.propose(Operation::RaiseLevel(raise), Completion::Nothing);
    }
}

/// Handles `DeleteKeyspace`.
pub(crate) fn delete_keyspace(ctx: &mut Context<'_>, id: u32, reply: Reply) {
    let delete = Operation::DeleteKeyspace(DeleteKeyspace {
        id,
        now_ms: ctx.now.wall_ms,
    });
    let response = PdResponse::DeleteKeyspace(DeleteKeyspaceResponse {
        header: header(ctx.cluster_id()),
    });
    propose(ctx, delete, reply, response);
}

fn propose(ctx: &mut Context<'_>, operation: Operation, reply: Reply, response: PdResponse) {
    // A revocation must not wait for a member that is down, and an earlier change proves the level.
    let members_fit =
        !ctx.cluster.policy_log().is_empty() || ctx.replica.all_members_support(COMMAND_LEVEL);
    if members_fit
        && ctx
            .cluster
            .entry_level()
            .is_none_or(|level| level >= ENTRY_LEVEL)
    {
        ctx.propose(operation, Completion::Access(reply, Box::new(response)))
    } else {
        reply(Err(RequestError::Unavailable(
            "access control and the deletion of keyspaces are unavailable until every PD member and store runs this release",
        )))
    }
}

/// Returns to the previous mode once the time for confirming enforcement has passed.
pub(crate) fn revert_unconfirmed(ctx: &mut Context<'_>) {
    let revert_ms = ctx.cluster.policy().revert_ms;
    let now_ms = ctx.now.wall_ms;
    if revert_ms != 0 && revert_ms <= now_ms {
        tracing::warn!(
            "ending the enforcement of the access policy, which was not confirmed in time"
        );
        let change = Change {
            by_node: true,
            now_ms,
            action: Some(Action::Revert(revert_ms)),
            ..Change::default()
        };
        ctx.propose(Operation::ChangeAccess(change), Completion::Nothing);
    }
}
