//! Assigns the API V1 key space permanently to either raw or transactional clients.

use super::call::Reply;
use super::completion::Completion;
use super::context::Context;
use crate::cluster::{ApplyResult, CommandError};
use crate::error::RequestError;
use yadkv_proto::api::PdResponse;
use yadkv_proto::placementpb::ClaimV1;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::yadkvpb::ClaimV1Response;

/// Handles `ClaimV1`. Only a claim that changes the owner needs a log entry.
pub(crate) fn claim(ctx: &mut Context<'_>, owner: V1Owner, reply: Reply) {
    if !ctx.cluster.is_bootstrapped() {
        return reply(Err(RequestError::Unavailable("there are no regions yet")));
    }
    if let Err(error) = ctx.cluster.check_claim(owner) {
        return respond(ctx, reply, Err(error));
    }
    let claim = ClaimV1 {
        owner: owner as i32,
    };
    ctx.propose(Operation::ClaimV1(claim), Completion::ClaimV1(reply));
}

/// Responds with the current owner.
pub(crate) fn respond(ctx: &Context<'_>, reply: Reply, result: ApplyResult) {
    let refused = match result {
        Ok(()) | Err(CommandError::AlreadyDone) => String::new(),
        Err(error) => error.to_string(),
    };
    reply(Ok(PdResponse::ClaimV1(ClaimV1Response {
        owner: ctx.cluster.v1_owner() as i32,
        refused,
    })));
}
