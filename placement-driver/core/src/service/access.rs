//! Changes the access policy, deletes keyspaces, and ends enforcement that is not confirmed in time.
//!
//! The server has authorized these requests.

use super::call::Reply;
use super::completion::Completion;
use super::context::Context;
use super::level;
use super::query::header;
use super::quotas::QuotaService;
use yadkv_access::Table;
use yadkv_proto::accesspb::change::Action;
use yadkv_proto::accesspb::{Change, ChangeAccessResponse, GetAccessResponse};
use yadkv_proto::api::PdResponse;
use yadkv_proto::placementpb::DeleteKeyspace;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::yadkvpb::DeleteKeyspaceResponse;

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
    // Below the level, a new principal is not recorded as such. A server of 0.4.0 would then give its grants to
    // every certificate whose first common name is that principal.
    level::raise(ctx);
    let completion = Completion::Access(reply, Box::new(response));
    ctx.propose(Operation::ChangeAccess(change), completion);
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
    ctx.propose(delete, Completion::Access(reply, Box::new(response)));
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
