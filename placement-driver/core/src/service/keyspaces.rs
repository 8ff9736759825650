//! Creates keyspaces, which give each tenant its own key range, and changes their state.
//!
//! A new keyspace gets the next free id, up to 65,535. It becomes visible to clients once this or a
//! later leader has split the regions at its boundaries. It can be disabled and re-enabled, or
//! archived and then made a tombstone; new clients cannot load it then, but its keys remain. Names
//! and states follow the rules of TiKV's PD.

use super::call::Reply;
use super::completion::{Completion, KeyspaceReply};
use super::context::Context;
use super::query::keyspaces::meta;
use super::query::{error, header};
use super::scheduler::Scheduler;
use super::split::request::{Split, SplitRequests};
use crate::cluster::{ApplyResult, CommandError, keyspace_boundaries};
use crate::error::{KEYSPACE_NOT_SPLIT, RequestError};
use yadkv_proto::api::PdResponse;
use yadkv_proto::keyspacepb::update_keyspace_state_request::Keyspace;
use yadkv_proto::keyspacepb::{UpdateKeyspaceStateRequest, UpdateKeyspaceStateResponse};
use yadkv_proto::limits::check_keyspace_name;
use yadkv_proto::pdpb::{ErrorType, SplitRegionsResponse};
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{KeyspaceRecord, MakeKeyspace, SetKeyspaceState};
use yadkv_proto::yadkvpb::{MakeKeyspaceRequest, MakeKeyspaceResponse};

/// Ensures that every keyspace has its own regions.
#[derive(Default)]
pub(crate) struct KeyspaceSplitter {
    /// The number of keyspaces when all were last found split. Their boundaries merge only once they are deleted.
    verified: usize,
}

impl KeyspaceSplitter {
    /// Resumes the splits left unfinished by an earlier leader or an expired request.
    pub(crate) fn tick(
        &mut self,
        ctx: &mut Context<'_>,
        splits: &mut SplitRequests,
        scheduler: &mut Scheduler,
    ) {
        let count = ctx.cluster.keyspaces().count();
        if self.verified == count || !splits.is_empty() {
            return;
        }
        let mut all = ctx.cluster.keyspaces();
        match all.find(|keyspace| !keyspace.deleted && !ctx.cluster.has_own_regions(keyspace)) {
            None => self.verified = count,
            Some(keyspace) => {
                let boundaries = keyspace_boundaries(keyspace).to_vec();
                drop(all);
                splits.start(
                    ctx,
                    scheduler,
                    Split::new(None, boundaries),
                    Box::new(|_| ()),
                );
            }
        }
    }
}

/// Handles `MakeKeyspace`.
pub(crate) fn create(ctx: &mut Context<'_>, request: MakeKeyspaceRequest, reply: Reply) {
    let name = request.name;
    if let Err(reason) = check_keyspace_name(&name) {
        return reply(Err(RequestError::Invalid(reason)));
    }
    if !ctx.cluster.is_bootstrapped() {
        let reason = "there are no regions yet: retry once the stores have joined";
        return reply(Err(RequestError::Unavailable(reason)));
    }
    let make = Operation::MakeKeyspace(MakeKeyspace {
        name: name.clone(),
        now_ms: ctx.now.wall_ms,
    });
    ctx.propose(
        make,
        Completion::Keyspace(KeyspaceReply::Created(name, reply)),
    );
}

/// Handles `UpdateKeyspaceState`.
pub(crate) fn set_state(ctx: &mut Context<'_>, request: &UpdateKeyspaceStateRequest, reply: Reply) {
    let id = match request.keyspace {
        Some(Keyspace::Id(id)) => id,
        Some(Keyspace::KeyspaceIdentity(identity)) => identity.keyspace_id,
        None => {
            let reason = "specify the keyspace by its id";
            return reply(Err(RequestError::Invalid(reason.into())));
        }
    };
    let set = Operation::SetKeyspaceState(SetKeyspaceState {
        id,
        state: request.state,
        now_ms: ctx.now.wall_ms,
    });
    ctx.propose(set, Completion::Keyspace(KeyspaceReply::Changed(id, reply)));
}

/// Responds to a keyspace request with its apply result.
pub(crate) fn on_applied(
    ctx: &mut Context<'_>,
    splits: &mut SplitRequests,
    scheduler: &mut Scheduler,
    reply: KeyspaceReply,
    result: ApplyResult,
) {
    let id = ctx.cluster_id();
    let header = match &result {
        Ok(()) => header(id),
        Err(reject) => {
            let kind = match reject {
                CommandError::KeyspaceExists(_) => ErrorType::DuplicatedEntry,
                CommandError::NoKeyspace(_) => ErrorType::EntryNotFound,
                _ => ErrorType::InvalidValue,
            };
            error(id, kind, reject.to_string())
        }
    };
    match reply {
        KeyspaceReply::Changed(id, reply) => {
            let mut all = ctx.cluster.keyspaces();
            let keyspace = all.find(|keyspace| keyspace.id == id).map(meta);
            let response = UpdateKeyspaceStateResponse { header, keyspace };
            reply(Ok(PdResponse::UpdateKeyspaceState(response)));
        }
        KeyspaceReply::Created(name, reply) => {
            let made = ctx.cluster.keyspace(&name).cloned();
            let response = MakeKeyspaceResponse {
                header,
                keyspace: made.as_ref().map(meta),
            };
            match made {
                Some(keyspace) if result.is_ok() => {
                    split_and_respond(ctx, splits, scheduler, &keyspace, reply, response)
                }
                _ => reply(Ok(PdResponse::MakeKeyspace(response))),
            }
        }
    }
}

/// Splits regions at the keyspace's boundaries, and then responds.
fn split_and_respond(
    ctx: &mut Context<'_>,
    splits: &mut SplitRequests,
    scheduler: &mut Scheduler,
    keyspace: &KeyspaceRecord,
    reply: Reply,
    response: MakeKeyspaceResponse,
) {
    let on_split = Box::new(move |result: Result<PdResponse, RequestError>| {
        reply(match result {
            Ok(PdResponse::SplitRegions(SplitRegionsResponse {
                finished_percentage: 100,
                ..
            })) => Ok(PdResponse::MakeKeyspace(response)),
            Ok(_) => Err(RequestError::Unavailable(KEYSPACE_NOT_SPLIT)),
            Err(error) => Err(error),
        });
    });
    splits.start(
        ctx,
        scheduler,
        Split::new(None, keyspace_boundaries(keyspace).to_vec()),
        on_split,
    );
}
