//! Starts and changes the access policy, deletes keyspaces, and ends enforcement that is not confirmed in time.
//!
//! The server has authorized these requests.

use super::call::Reply;
use super::completion::Completion;
use super::context::Context;
use super::query::header;
use super::quotas::QuotaService;
use yadkv_access::Table;
use yadkv_proto::accesspb::change::Action;
use yadkv_proto::accesspb::{
    Change, ChangeAccessResponse, GetAccessResponse, Grant, Mode, Role, SetMode,
};
use yadkv_proto::api::PdResponse;
use yadkv_proto::placementpb::DeleteKeyspace;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::yadkvpb::DeleteKeyspaceResponse;

/// The trial period of a new cluster's enforcement, which the next entry of the log confirms.
const FIRST_CONFIRMATION_MS: u64 = 3_600_000;

/// Handles `GetAccess`.
pub(crate) fn get(ctx: &Context<'_>, quotas: &QuotaService) -> GetAccessResponse {
    let policy = ctx.cluster.policy();
    GetAccessResponse {
        header: header(ctx.cluster_id()),
        policy: Some(policy.clone()),
        log: ctx.cluster.policy_log().to_vec(),
        digest: Table::digest_of(policy, ctx.cluster.keyspaces()),
        usage: quotas.totals(),
        first_admins: ctx.config.bootstrap.admins.clone(),
        restores_policies: true,
        // The server asks them.
        servers: Vec::new(),
    }
}

/// Makes a new cluster enforce a policy that has the configured admins, if there are any.
pub(crate) fn propose_first_policy(ctx: &mut Context<'_>) {
    let grant = |principal: &String| {
        Action::Grant(Grant {
            principal: principal.clone(),
            role: Role::Admin.into(),
            ..Grant::default()
        })
    };
    let grants = Vec::from_iter(ctx.config.bootstrap.admins.iter().map(grant));
    if grants.is_empty() {
        return;
    }
    let enforce = Action::SetMode(SetMode {
        mode: Mode::Enforce.into(),
        confirm_within: FIRST_CONFIRMATION_MS,
    });
    for action in grants.into_iter().chain([enforce, Action::Confirm(true)]) {
        propose_own(ctx, "bootstrap.admins", action);
    }
}

fn propose_own(ctx: &mut Context<'_>, author: &str, action: Action) {
    let change = Change {
        author: author.into(),
        by_node: true,
        now_ms: ctx.now.wall_ms,
        action: Some(action),
        ..Change::default()
    };
    ctx.propose(Operation::ChangeAccess(change), Completion::Nothing);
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
        propose_own(ctx, "", Action::Revert(revert_ms));
    }
}
