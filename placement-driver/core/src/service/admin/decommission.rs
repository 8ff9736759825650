//! Drains and decommissions stores.
//!
//! An admin command sets a store Offline. It gets no new replicas, and the replica checker replaces
//! those it has. Once no region in the map has a peer on it, it permanently becomes a Tombstone;
//! until then the command can be reverted. A drained store is emptied in the same way, but stays
//! until it is recommissioned.

use crate::cluster::is_drained;
use crate::cluster::reports::StoreStatus;
use crate::error::RequestError;
use crate::schedule::projected_load::ProjectedLoad;
use crate::schedule::rules::Rules;
use crate::service::call::{AdminReply, Reply, StoreCommand};
use crate::service::completion::Completion;
use crate::service::context::Context;
use crate::service::query::header;
use crate::service::regions::RegionService;
use std::collections::BTreeSet;
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::StoreState;
use yadkv_proto::placementpb::SetStoreState;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::recoverypb::RemoveLostStoreResponse;

/// Turns empty decommissioned stores into tombstones, one at a time.
#[derive(Default)]
pub(crate) struct Decommissioner {
    in_flight: bool,
}

impl Decommissioner {
    /// Proposes a tombstone for one decommissioned store that no region uses.
    pub(crate) fn remove_empty_store(
        &mut self,
        ctx: &mut Context<'_>,
        regions: &RegionService,
        projected: &ProjectedLoad,
    ) {
        let stores = ctx.cluster.stores().iter();
        let mut leaving: BTreeSet<StoreId> = stores
            .filter(|(_, store)| store.state() == StoreState::Offline && !is_drained(store))
            .map(|(id, _)| *id)
            .collect();
        // The map is authoritative but may have a million regions, so filter by the projection
        // first.
        leaving.retain(|id| projected.store(*id).regions.is_empty());
        // A change in flight may add a peer on the store, and a tombstone cannot be undone.
        if leaving.is_empty() || self.in_flight || regions.has_changes_in_flight() {
            return;
        }
        for peer in ctx
            .cluster
            .regions()
            .iter()
            .flat_map(|region| &region.peers)
        {
            leaving.remove(&StoreId(peer.store_id));
        }
        if let Some(empty) = leaving.first() {
            self.in_flight = true;
            let tombstone = set_state(*empty, StoreState::Tombstone, false);
            ctx.propose(tombstone, Completion::Tombstone);
        }
    }

    /// Records that the proposal was applied or dropped.
    pub(crate) fn on_finished(&mut self) {
        self.in_flight = false;
    }
}

/// Validates a store command and proposes the new state.
pub(crate) fn execute(
    ctx: &mut Context<'_>,
    store: StoreId,
    command: StoreCommand,
    reply: AdminReply,
) {
    match validate(ctx, store, command) {
        Ok(true) => {}
        Ok(false) => return reply(Ok(())),
        Err(reason) => return reply(Err(RequestError::Invalid(reason))),
    }
    tracing::info!(store = store.0, ?command, "store state change requested");
    let state = match command {
        StoreCommand::Recommission => StoreState::Up,
        StoreCommand::Drain | StoreCommand::Remove => StoreState::Offline,
    };
    let stays = command == StoreCommand::Drain;
    ctx.propose(
        set_state(store, state, stays),
        Completion::StoreState(reply),
    );
}

/// Handles `RemoveLostStore`, with which a disaster recovery skips the drain.
pub(crate) fn remove_lost(ctx: &mut Context<'_>, id: StoreId, reply: Reply) {
    let header = header(ctx.cluster_id());
    let response = PdResponse::RemoveLostStore(RemoveLostStoreResponse { header });
    if ctx
        .cluster
        .stores()
        .get(&id)
        .is_none_or(|store| store.state() == StoreState::Tombstone)
    {
        return reply(Ok(response));
    }
    tracing::warn!(store = id.0, "a recovery has declared the store lost");
    let done = move |result: Result<(), RequestError>| {
        reply(match result {
            Err(RequestError::Invalid(_)) => Err(RequestError::Unavailable(
                "the store's state has just changed",
            )),
            result => result.map(|()| response),
        })
    };
    // Apply accepts a tombstone only for an Offline store. The first command fails harmlessly if it is one already.
    ctx.propose(
        set_state(id, StoreState::Offline, false),
        Completion::Nothing,
    );
    ctx.propose(
        set_state(id, StoreState::Tombstone, false),
        Completion::StoreState(Box::new(done)),
    );
}

/// Returns whether the command changes the store's state, or why it is not allowed.
pub(crate) fn validate(
    ctx: &Context<'_>,
    id: StoreId,
    command: StoreCommand,
) -> Result<bool, String> {
    let config = &ctx.config.schedule;
    let status = |id: &StoreId| {
        let store = ctx.cluster.stores().get(id)?;
        Some(ctx.reports.status(store, config, ctx.now.moment))
    };
    let Some(current) = status(&id) else {
        return Err(format!("store {} does not exist: list the stores", id.0));
    };
    if current == StoreStatus::Tombstone {
        let advice = "its machine can rejoin only as a new store";
        return Err(format!("store {} was removed: {advice}", id.0));
    }
    let wanted = match command {
        StoreCommand::Recommission => return Ok(current.is_draining()),
        StoreCommand::Drain => StoreStatus::Draining,
        StoreCommand::Remove => StoreStatus::Offline,
    };
    if current == StoreStatus::Up {
        check_remaining_stores(ctx, id, status)?;
    }
    Ok(current != wanted)
}

/// Checks that the other live stores satisfy the replica count and every placement rule. An unresponsive store can always be
/// removed, because its replicas are lost anyway.
fn check_remaining_stores(
    ctx: &Context<'_>,
    id: StoreId,
    status: impl Fn(&StoreId) -> Option<StoreStatus>,
) -> Result<(), String> {
    let others = ctx.cluster.stores().keys().filter(|other| **other != id);
    let up = others.filter(|other| status(other) == Some(StoreStatus::Up));
    let up: Vec<StoreId> = up.copied().collect();
    let left = up.len();
    let wanted = ctx.config.schedule.replicas as usize;
    if left < wanted {
        return Err(format!(
            "{left} stores would be left and every region has {wanted} replicas: add a \
                 store first"
        ));
    }
    let rules = ctx.cluster.rules().values();
    let stores = ctx.cluster.stores();
    for rule in Rules::new(rules, stores, &ctx.config.schedule).iter() {
        if let Some(reason) = rule.needs(id, &up) {
            return Err(format!(
                "placement rule {} needs store {}: {reason}. Add a matching store, or \
                     change the rule first",
                rule.name, id.0
            ));
        }
    }
    Ok(())
}

fn set_state(store: StoreId, state: StoreState, stays: bool) -> Operation {
    Operation::SetStoreState(SetStoreState {
        store_id: store.0,
        state: state as i32,
        stays,
    })
}
