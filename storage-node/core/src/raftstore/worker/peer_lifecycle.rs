//! Starts and completes the lifecycle tasks of [`crate::raftstore::snapshot::install`].
//!
//! The worker stops the peer, submits the task, and afterwards opens whatever the engines hold.
//! Meanwhile it drops the region's messages and rejects its requests.
//!
//! A snapshot is installed only if it is beyond the commit index and the log lacks its entry, so
//! acknowledged entries are never discarded. Keys that the store gets no newer state of are deleted only once their
//! replica is [superseded](crate::region::view::RegionView::is_superseded).

use super::worker_core::WorkerCore;
use super::{merge, recover};
use crate::health::disk_space::DiskSpace;
use crate::raftstore::message::RegionLookup;
use crate::raftstore::snapshot::install::LifecycleTask;
use crate::raftstore::snapshot::receive::{LAST_COPY, StagedSnapshot};
use crate::region::records::StoreError;
use yadkv_consensus::Role;
use yadkv_proto::id::{Index, RegionId, Term};
use yadkv_proto::metapb::Region;
use yadkv_proto::time::{Moment, Now};

enum SnapshotDecision {
    /// Install it, replacing these released merge sources.
    Install(Vec<RegionId>),
    /// The local log already covers it.
    Skip,
    Reject(String),
}

/// Installs, skips or rejects a staged snapshot.
pub(super) fn on_snapshot(
    worker: &mut WorkerCore,
    mut received: Box<StagedSnapshot>,
    now: Now,
) -> Result<(), StoreError> {
    let region = RegionId(received.header.region.id);
    match check_snapshot(worker, &received, now)? {
        SnapshotDecision::Install(replaced) => {
            received.replaced = replaced;
            if let Some(peer) = worker.peers.shift_remove(&region) {
                peer.stop();
            }
            worker.in_transition.insert(region);
            worker
                .effects
                .lifecycle_tasks
                .push(LifecycleTask::Install(received));
        }
        SnapshotDecision::Skip => received.done(),
        SnapshotDecision::Reject(reason) => {
            tracing::info!(region = region.0, reason, "snapshot rejected");
            received.reject(reason);
        }
    }
    Ok(())
}

fn check_snapshot(
    worker: &mut WorkerCore,
    received: &StagedSnapshot,
    now: Now,
) -> Result<SnapshotDecision, StoreError> {
    let header = &received.header;
    let region = RegionId(header.region.id);
    let reject = |reason: &str| Ok(SnapshotDecision::Reject(reason.into()));
    if worker.disk_space != DiskSpace::Normal {
        return reject("the disk is almost full");
    }
    if worker.in_transition.contains(&region) {
        return reject("the replica is being installed or destroyed");
    }
    if let Some(peer) = worker.peers.get(&region) {
        if peer.view().peer().id != header.to.id {
            return reject("this store has another peer of the region");
        }
        let node = peer.node();
        let index = Index(header.applied.index);
        let term = Term(header.applied.term);
        if node.role() == Role::Leader || header.term < node.term().0 {
            return reject("the sender is no longer the leader");
        }
        if index <= node.commit() || node.term_at(index) == Some(term) {
            return Ok(SnapshotDecision::Skip);
        }
    } else if worker.shared.active_record(region)?.is_some()
        || worker.shared.log_owner(region)?.is_some()
    {
        // A replica that exists on disk may have voted or acknowledged entries.
        return reject("the replica is not open yet");
    }
    let endangered = header.endangered_replicas(&worker.shared.store_state.regions, now.moment);
    if !endangered.is_empty() {
        let lookups = endangered
            .iter()
            .map(|view| RegionLookup::of(view, now.moment));
        worker.effects.lookups.extend(lookups);
        return reject(LAST_COPY);
    }
    Ok(
        match merge::prepare_replaced_sources(worker, region, &header.merged, now)? {
            Some(replaced) => SnapshotDecision::Install(replaced),
            None => SnapshotDecision::Reject("local merge sources must be released first".into()),
        },
    )
}

/// Reopens a region whose lifecycle task has finished.
pub(super) fn finish(
    worker: &mut WorkerCore,
    region: RegionId,
    now: Now,
) -> Result<(), StoreError> {
    worker.in_transition.remove(&region);
    worker.effects.lifecycle_acks.push(region);
    recover::reopen(worker, region, now)?;
    worker.touched.push(region);
    Ok(())
}

/// Records the result of a lookup, unless the replica has changed since.
pub(super) fn on_superseded(worker: &WorkerCore, lookup: &RegionLookup) {
    let view = worker.shared.store_state.regions.get(lookup.region);
    if let Some(view) = view.filter(|view| *view.range() == lookup.range) {
        view.lifecycle().set_superseded(lookup.asked);
    }
}

/// Handles PD's descriptor from a lookup that started at `asked`.
pub(super) fn on_located(worker: &mut WorkerCore, region: &Region, asked: Moment, now: Now) {
    let id = RegionId(region.id);
    let Some(peer) = worker.peers.get(&id) else {
        return;
    };
    if peer.core.is_removed_by(region) {
        if peer.view().lifecycle().is_superseded(now.moment) {
            worker.destroy(id, now);
        }
        return;
    }
    let version = region.region_epoch.unwrap_or_default().version;
    if version == peer.view().version() {
        peer.view().lifecycle().confirm(asked);
    }
}
