//! Drives prepared merge sources, and cleans up sources that have missed their merge.
//!
//! After every tick and descriptor change, a prepared source checks the local target:
//!
//! | local target | action |
//! |---|---|
//! | has the expected epoch | ask it to propose `CommitMerge` |
//! | is newer or merged away, and has absorbed the source | destroy the source |
//! | is newer or merged away, and has not | roll back |
//! | is older or missing | wait; the stale peer check eventually asks PD |
//!
//! All replicas of the target apply the same log, so one that moved on without the source proves
//! that all will.
//!
//! A snapshot of a merged region may arrive while a source is still on this store. The source is
//! first *released*: its peer stops, but its data and log stay until the snapshot replaces them. If
//! a different snapshot arrives, the neighbours are checked again. If the target catches up by log
//! instead, it can still absorb the source. If neither happens, a PD lookup leads to its removal.
//!
//! A source's data is given up only in the batch that absorbs it, or when no local replica,
//! including one about to open, may still have to absorb it.

use super::Shared;
use super::worker_core::WorkerCore;
use crate::planted::{self, Planted};
use crate::raftstore::apply::{Change, Progress};
use crate::raftstore::message::{CommitMergeRequest, RegionLookup};
use crate::raftstore::peer::{LEADER_MISSING_TIMEOUT, Peer};
use crate::raftstore::split::size_tracker::SizeTracker;
use crate::region::records::{StoreError, load_regions};
use crate::region::view::{RegionView, ReleasedSource};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use yadkv_proto::id::{Index, RegionId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Region, RegionEpoch};
use yadkv_proto::storagepb::PeerState;
use yadkv_proto::time::{Moment, Now};

/// The state of the local target relative to the epoch in `PrepareMerge`.
enum Target {
    AsExpected,
    /// It has absorbed the source.
    Merged(Arc<RegionView>),
    /// It has moved on without the source.
    Changed,
    Unknown,
}

/// Advances a region's prepared merge, if it has one.
pub(super) fn check_merge(worker: &mut WorkerCore, region: RegionId, now: Now) {
    let Some(peer) = worker.peers.get(&region) else {
        return;
    };
    let Some(pending) = peer.prepared_merge() else {
        return;
    };
    let target = pending.target.clone().unwrap_or_default();
    match target_of(&worker.shared, region, &target) {
        Target::AsExpected => {
            worker.effects.merges.push(CommitMergeRequest {
                target: RegionId(target.id),
                expected: target.region_epoch.unwrap_or_default(),
                source: peer.view().region().clone(),
                commit: Index(pending.commit),
                size: peer.size.clone(),
            });
            if planted::is(Planted::RollbackWithoutProof) {
                roll_back_merge(worker, region, now);
            }
        }
        Target::Merged(target) => {
            // The target may have split since, and this store may lack the part with the source's keys.
            if target.range().covers(peer.view().range())
                || peer.view().lifecycle().is_superseded(now.moment)
            {
                worker.destroy(region, now);
            } else if let Some(peer) = worker.peers.get_mut(&region) {
                peer.contacts
                    .suspect_stale(&peer.core, now.moment, &mut worker.effects);
            }
        }
        Target::Changed => roll_back_merge(worker, region, now),
        Target::Unknown => {}
    }
}

fn roll_back_merge(worker: &mut WorkerCore, region: RegionId, now: Now) {
    if let Some(peer) = worker.peers.get_mut(&region) {
        peer.merge
            .request_rollback(&mut peer.core, now, &mut worker.effects);
        worker.touched.push(region);
    }
}

fn target_of(shared: &Shared, source: RegionId, target: &Region) -> Target {
    let id = RegionId(target.id);
    let store_state = &shared.store_state;
    let successor = || {
        let views = store_state.regions.all();
        views.into_iter().find(|view| view.has_merged(id))
    };
    let has_peer = |view: &Arc<RegionView>| view.released().is_none();
    let Some(view) = store_state
        .regions
        .get(id)
        .filter(has_peer)
        .or_else(successor)
    else {
        return Target::Unknown;
    };
    let same = view.id() == id;
    let known = view.region().region_epoch.unwrap_or_default();
    let expected = target.region_epoch.unwrap_or_default();
    if same && known == expected {
        Target::AsExpected
    } else if same && !is_later(known, expected) {
        Target::Unknown
    } else if view.has_merged(source) {
        Target::Merged(view)
    } else {
        Target::Changed
    }
}

/// Releases a source for an incoming snapshot that covers it.
///
/// If a neighbour that the snapshot does not replace may still have to absorb the source, this
/// queries PD instead. A neighbour that PD reports gone does not block the release, or two such
/// replicas would wait for each other. It can still absorb a released source.
pub(super) fn release_source(
    worker: &mut WorkerCore,
    region: RegionId,
    replaced: Arc<[RegionId]>,
    now: Now,
) -> Result<(), StoreError> {
    let Some(peer) = worker.peers.get(&region) else {
        return Ok(());
    };
    let source = MergedSource::new(peer);
    if peer.core.has_unapplied() || has_unopened_neighbour(&worker.shared, &source.region)? {
        // A replica that is about to open may need the source. The snapshot will be retried.
        return Ok(());
    }
    let needed = may_need(&worker.shared, &source, &replaced);
    if needed
        .iter()
        .any(|view| view.lifecycle().gone_since().is_none())
    {
        let lookup = RegionLookup::of(peer.view(), now.moment);
        worker.effects.lookups.push(lookup);
        return Ok(());
    }
    let Some(peer) = worker.peers.shift_remove(&region) else {
        return Ok(());
    };
    tracing::info!(
        region = region.0,
        peer = peer.view().peer().id,
        "releasing the replica of a merged region"
    );
    let view = peer.view().clone();
    peer.stop();
    view.release(ReleasedSource {
        target: source.target,
        replaced,
        gone_since: source.since.0.into(),
    });
    Ok(())
}

/// Returns the local sources that a snapshot of `region` replaces, once all are released and no
/// other replica may need them. Otherwise starts the releases or PD lookups and returns `None`.
pub(super) fn prepare_replaced_sources(
    worker: &mut WorkerCore,
    region: RegionId,
    merged: &[u64],
    now: Now,
) -> Result<Option<Vec<RegionId>>, StoreError> {
    let ids = merged.iter().map(|id| RegionId(*id));
    let all: Vec<_> = ids
        .filter_map(|id| worker.shared.store_state.regions.get(id))
        .collect();
    let replaced = all.iter().map(|view| view.id()).chain([region]);
    let replaced: Arc<[RegionId]> = replaced.collect();
    let mut free = true;
    for view in &all {
        let Some(released) = view.released() else {
            worker.effects.releases.push((view.id(), replaced.clone()));
            free = false;
            continue;
        };
        let source = MergedSource::from_released(view, released);
        if has_unopened_neighbour(&worker.shared, &source.region)? {
            free = false;
        } else if !may_need(&worker.shared, &source, &replaced).is_empty() {
            worker
                .effects
                .lookups
                .push(RegionLookup::of(view, now.moment));
            free = false;
        }
    }
    Ok(free.then(|| all.iter().map(|view| view.id()).collect()))
}

/// Unregisters released sources that a snapshot has replaced.
pub(super) fn forget_replaced(worker: &mut WorkerCore) -> Result<(), StoreError> {
    for view in worker.shared.store_state.regions.all() {
        if view.released().is_some() && worker.shared.active_record(view.id())?.is_none() {
            worker.effects.forget.push(view.id());
        }
    }
    Ok(())
}

/// Handles apply results for a replica without a peer. Its split children must still start, and
/// a released source may have been absorbed from its log.
pub(super) fn on_applied_without_peer(worker: &mut WorkerCore, progress: Progress) {
    for change in progress.changes {
        match change {
            Change::Split(done) => worker
                .effects
                .split_peers
                .extend(done.created(false, SizeTracker::default())),
            Change::Absorbed(region) => worker.schedule_destroy(RegionId(region.id)),
            _ => {}
        }
    }
}

/// Handles a region that PD does not know. If a newer region owns its start key, it has been
/// merged away.
///
/// A lagging local replica of the target may still need its data. That replica would be
/// adjacent and have an outdated version, so the neighbours are looked up first.
pub(super) fn on_region_gone(
    worker: &mut WorkerCore,
    region: RegionId,
    owner: &Region,
    now: Now,
) -> Result<(), StoreError> {
    let own = match worker.peers.get_mut(&region) {
        Some(peer) => {
            peer.contacts.mark_gone(&peer.core, now.moment);
            peer.view().clone()
        }
        None => match worker.shared.store_state.regions.get(region) {
            Some(view) => view,
            None => return Ok(()),
        },
    };
    let later = owner.region_epoch.unwrap_or_default().version > own.version();
    let owns_start = KeyRange::of(owner).contains(&own.region().start_key) && owner.id != region.0;
    if !later || !owns_start {
        return Ok(());
    }
    let source = match (worker.peers.get(&region), own.released()) {
        (Some(peer), _) => MergedSource::new(peer),
        (None, Some(released)) => {
            released
                .gone_since
                .fetch_min(now.moment.0, Ordering::SeqCst);
            MergedSource::from_released(&own, released)
        }
        (None, None) => return Ok(()),
    };
    let all = still_need(&worker.shared, source);
    let lookups = all.iter().map(|view| RegionLookup::of(view, now.moment));
    worker.effects.lookups.extend(lookups);
    let peer = worker.peers.get(&region);
    let pending = peer.is_some_and(|peer| peer.core.has_unapplied());
    if !all.is_empty() || pending || has_unopened_neighbour(&worker.shared, own.region())? {
        return Ok(());
    }
    if !own.lifecycle().is_superseded(now.moment) {
        return Ok(());
    }
    match peer {
        Some(_) => worker.destroy(region, now),
        None => worker.schedule_destroy(region),
    }
    Ok(())
}

/// Returns the neighbours that may still have to absorb a source. It excludes those that
/// already have, that are halted, that are replaced with it, or that PD has confirmed as
/// current since it reported the source gone.
fn may_need(shared: &Shared, source: &MergedSource, replaced: &[RegionId]) -> Vec<Arc<RegionView>> {
    let id = RegionId(source.region.id);
    // A halt persists across restarts. A released neighbour can only absorb regions that its
    // snapshot was to replace.
    let may_absorb = |view: &Arc<RegionView>| {
        let pending = match view.released() {
            Some(released) => released.replaced.contains(&id),
            None => view.lifecycle().confirmed_at() < source.since,
        };
        pending && !view.lifecycle().is_halted() && !view.has_merged(id)
    };
    let mut all = shared.store_state.regions.all();
    all.retain(|view| {
        source.is_adjacent(view.region()) && may_absorb(view) && !replaced.contains(&view.id())
    });
    all
}

/// Applies [`may_need`] transitively. Replicas that are gone do not block each other, but
/// a live replica that needs one of them may also need the sources of that one.
fn still_need(shared: &Shared, source: MergedSource) -> Vec<Arc<RegionView>> {
    let mut seen = BTreeSet::from([source.region.id]);
    let mut sources = vec![source];
    let mut needed = Vec::new();
    while let Some(source) = sources.pop() {
        for view in may_need(shared, &source, &[]) {
            if !seen.insert(view.region().id) {
                continue;
            }
            match view
                .lifecycle()
                .gone_since()
                .filter(|_| view.released().is_none())
            {
                Some(since) => sources.push(MergedSource {
                    region: view.region().clone(),
                    target: None,
                    since,
                }),
                None => needed.push(view),
            }
        }
    }
    needed
}

/// Returns whether an adjacent replica is on disk but not open, after a split or during a
/// lifecycle task.
fn has_unopened_neighbour(shared: &Shared, region: &Region) -> Result<bool, StoreError> {
    let all = load_regions(&*shared.kv)?;
    Ok(all.iter().any(|record| {
        let other = record.region.as_ref().filter(|other| other.id != region.id);
        other.is_some_and(|other| {
            record.state() != PeerState::Tombstone
                && are_neighbours(other, region)
                && shared.store_state.regions.get(RegionId(other.id)).is_none()
        })
    }))
}

/// The timer of the PD lookups for released sources.
pub(super) struct ReleasedLookups {
    last: Moment,
}

impl ReleasedLookups {
    pub(super) fn new(now: Moment) -> Self {
        Self { last: now }
    }

    /// Periodically looks up released sources, because their snapshot may never arrive.
    pub(super) fn tick(&mut self, worker: &mut WorkerCore, now: Moment) {
        if now.since(self.last) < LEADER_MISSING_TIMEOUT {
            return;
        }
        self.last = now;
        let mut views = worker.shared.store_state.regions.all();
        views.retain(|view| worker.shard.owns(view.id()) && view.released().is_some());
        let lookups = views.iter().map(|view| RegionLookup::of(view, now));
        worker.effects.lookups.extend(lookups);
    }
}

/// A local replica of a region that has been merged away.
struct MergedSource {
    region: Region,
    /// The merge target, if known.
    target: Option<Region>,
    /// The time since which PD has reported the region gone, or `u64::MAX`.
    since: Moment,
}

impl MergedSource {
    fn new(peer: &Peer) -> Self {
        Self {
            region: peer.view().region().clone(),
            target: peer
                .prepared_merge()
                .and_then(|pending| pending.target.clone()),
            since: peer.contacts.gone_since().unwrap_or(Moment(u64::MAX)),
        }
    }

    fn from_released(view: &RegionView, released: &ReleasedSource) -> Self {
        Self {
            region: view.region().clone(),
            target: released.target.clone(),
            since: Moment(released.gone_since.load(Ordering::SeqCst)),
        }
    }

    /// Returns whether `other` is adjacent, and on the target's side if that is known.
    fn is_adjacent(&self, other: &Region) -> bool {
        let target = self.target.as_ref();
        let on_the_left = target.is_none_or(|target| target.end_key == self.region.start_key);
        let on_the_right = target.is_none_or(|target| target.start_key == self.region.end_key);
        (on_the_left && is_left_of(other, &self.region))
            || (on_the_right && is_left_of(&self.region, other))
    }
}

fn is_left_of(one: &Region, next: &Region) -> bool {
    one.end_key == next.start_key && !one.end_key.is_empty()
}

fn are_neighbours(one: &Region, other: &Region) -> bool {
    is_left_of(one, other) || is_left_of(other, one)
}

/// Returns whether `epoch` is newer. Both of its components are monotonic.
fn is_later(epoch: RegionEpoch, than: RegionEpoch) -> bool {
    epoch.version > than.version || epoch.conf_ver > than.conf_ver
}
