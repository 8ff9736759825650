//! Responds for uninitialised peers: a learner that awaits its snapshot, or a child of a split that
//! this store missed.
//!
//! A store misses a split when it receives a later snapshot of the parent. The child may need this
//! store's vote to elect a leader, which then sends a snapshot.
//!
//! The store responds only if the peer never existed here, no local region overlaps it, and the
//! sender's descriptor lists it. A vote is synced before it is sent, which costs one log sync per
//! election.

use super::worker_core::WorkerCore;
use super::{DropReason, Shared};
use crate::closed_ts::round::floor_for;
use crate::region::layout;
use crate::region::records::{StoreError, inconsistent};
use crate::region::view::RegionView;
use std::sync::Arc;
use yadkv_consensus::{is_vote_request, uninitialized_response};
use yadkv_engine::{Durability, WriteBatch};
use yadkv_proto::epoch;
use yadkv_proto::id::{PeerId, RegionId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::storagepb::{PeerState, RegionRecord};
use yadkv_proto::yadkvpb::{Envelope, RaftMessage};

/// Responds on behalf of a peer that may still be created, or returns the reason for dropping
/// the message.
pub(super) fn respond(
    worker: &mut WorkerCore,
    envelope: &Envelope,
) -> Result<Result<(), DropReason>, StoreError> {
    let (Some(from), Some(to), Some(region), Some(message)) = (
        envelope.from,
        envelope.to,
        &envelope.region,
        &envelope.message,
    ) else {
        return Ok(Err("unknown region"));
    };
    let is_misaddressed = to.store_id != worker.shared.store.0 || message.to != to.id;
    if is_misaddressed || region.id != envelope.region_id || message.from != from.id {
        return Ok(Err("unknown region"));
    }
    let response = match can_create(&worker.shared, region, to, &envelope.merged)? {
        Err(reason) => return Ok(Err(reason)),
        Ok(()) if is_vote_request(message) => vote(&worker.shared, region, message)?,
        Ok(()) if worker.shared.kv.corrupt_files()?.is_empty() => uninitialized_response(message),
        Ok(()) => return Ok(Err("data files are damaged here")),
    };
    let Some(response) = response else {
        return Ok(Err("unknown region"));
    };
    worker.effects.send.push(Envelope {
        region_id: region.id,
        from: Some(to),
        to: Some(from),
        epoch: envelope.epoch,
        floor: floor_for(&response, &worker.shared.store_state.stamps).0,
        message: Some(response),
        ..Envelope::default()
    });
    Ok(Ok(()))
}

/// Checks that the peer could be created here, replacing the regions in `merged`.
fn can_create(
    shared: &Shared,
    region: &Region,
    own: Peer,
    merged: &[u64],
) -> Result<Result<(), DropReason>, StoreError> {
    let id = RegionId(region.id);
    if region.region_epoch == Some(epoch::FIRST) {
        return Ok(Err(
            "the placement driver has assigned it, it is not created yet",
        ));
    }
    if !region.peers.contains(&own) {
        return Ok(Err("unknown region"));
    }
    if has_existed(shared, id, own)? {
        return Ok(Err("the replica was destroyed"));
    }
    let range = KeyRange::of(region);
    let overlaps = |view: &Arc<RegionView>| {
        !merged.contains(&view.region().id) && view.range().overlaps(&range)
    };
    if shared.store_state.regions.all().iter().any(overlaps) {
        Ok(Err("another region has part of the range"))
    } else {
        Ok(Ok(()))
    }
}

/// Returns whether the peer, or a later one of its region, has been on this store.
pub(super) fn has_existed(shared: &Shared, id: RegionId, own: Peer) -> Result<bool, StoreError> {
    let record: Option<RegionRecord> = layout::load(&*shared.kv, &layout::region_key(id))?;
    let was_here = record.is_some_and(|record| {
        let previous = record.peer.unwrap_or_default().id;
        record.state() != PeerState::Tombstone || previous >= own.id
    });
    Ok(was_here
        || shared
            .log_owner(id)?
            .is_some_and(|owner| owner >= PeerId(own.id)))
}

/// Handles a vote request and persists any vote.
fn vote(
    shared: &Shared,
    region: &Region,
    request: &RaftMessage,
) -> Result<Option<RaftMessage>, StoreError> {
    let id = RegionId(region.id);
    let mut batch = WriteBatch::new();
    let log = &shared.log;
    let response = log
        .vote_uninitialized(id, request, &mut batch)
        .map_err(|error| inconsistent(id, error))?;
    if !batch.is_empty() {
        log.engine().write(batch, Durability::Synced)?;
        shared.store_state.sequences.on_log_written();
        tracing::info!(
            region = id.0,
            candidate = request.from,
            term = request.term,
            "uninitialised peer voted"
        );
    }
    Ok(response)
}
