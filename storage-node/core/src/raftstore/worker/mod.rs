//! A Raft worker: drives a shard of the store's peers, with one log write for all of them (Raft
//! thesis, section 10.2).
//!
//! Each region belongs to exactly one worker, and only that worker touches its [`Peer`]. The
//! driver, a server thread or the simulation, repeats this round:
//!
//! 1. Call [`Worker::handle`] for a batch of inputs.
//! 2. Call [`Worker::round`], and send its `send_now` messages.
//! 3. Write and sync its batch, and execute its effects.
//! 4. Call [`Worker::persisted`], and send the messages that had to wait for the sync.
//!
//! The driver may also run further rounds during the sync ([`unsynced`]). An engine error is fatal.
//! An invalid message is dropped and counted.

mod catch_up;
mod closed_ts;
mod configure;
mod hibernate;
mod inspect;
mod liveness;
mod lost_stores;
mod merge;
mod peer_lifecycle;
mod receive;
mod recover;
mod split;
mod uninitialized;
mod unsynced;

pub use unsynced::SYNC_STALL_TIMEOUT;

use super::apply::Progress;
use super::apply::SplitPeer;
use super::inspect::PendingRequests;
use super::message::{Effects, Input, Round};
use super::peer::Peer;
use super::peer::hibernate::{must_wake_for, wake};
use super::shard::Shard;
use super::snapshot::install::Engines;
use super::split::size_check::SizeCheckResult;
use super::task::AllocatedSplit;
use crate::config::Config;
use crate::health::disk_space::DiskSpace;
use crate::region::records::StoreError;
use crate::region::store_state::StoreState;
use crate::request::describe;
use crate::request::region_error;
use bytes::Bytes;
use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use yadkv_consensus::LogStore;
use yadkv_engine::{Engine, Ingest, WriteBatch};
use yadkv_proto::id::{Index, RegionId, StoreId};
use yadkv_proto::time::{Moment, Now};

/// The state that all workers of a store share.
#[derive(Clone)]
pub struct Shared {
    pub store: StoreId,
    /// Unique per process start, so that ReadIndex contexts of different runs cannot collide.
    pub boot_id: u64,
    /// Seed of the election timeouts.
    pub seed: u64,
    pub config: Config,
    pub kv: Arc<dyn Engine>,
    /// The data engine's SST ingestion interface.
    pub ingester: Arc<dyn Ingest>,
    pub log: LogStore,
    pub store_state: Arc<StoreState>,
}

impl Shared {
    pub fn engines(&self) -> Engines {
        Engines {
            kv: self.kv.clone(),
            ingester: self.ingester.clone(),
            log: self.log.clone(),
        }
    }
}

/// One Raft worker of a store.
pub struct Worker {
    shared: Shared,
    shard: Shard,
    /// Sorted by id, and hashed because a put looks its region up a dozen times. A peer takes about
    /// 3 KiB, so it is boxed.
    peers: IndexMap<RegionId, Box<Peer>, FxBuildHasher>,
    /// The regions for the next round, with duplicates.
    touched: Vec<RegionId>,
    unsynced: unsynced::Unsynced,
    effects: Effects,
    pending_votes: split::PendingVotes,
    lost_stores: lost_stores::LostStores,
    closing: closed_ts::OpenRounds,
    hibernation: hibernate::HibernationTracker,
    beats: liveness::Beats,
    /// The time of the last PD lookup for released merge sources.
    released_lookup_at: Moment,
    /// Regions with a lifecycle task in progress. They have no peer.
    in_transition: BTreeSet<RegionId>,
    disk_space: DiskSpace,
    disk_stalled: bool,
    shutting_down: bool,
    dropped: BTreeMap<&'static str, u64>,
}

impl Worker {
    /// Recovers the regions of this shard from the engines.
    pub fn open(shared: Shared, shard: Shard, now: Now) -> Result<Self, StoreError> {
        shared.store_state.stamps.restore(&shared.log)?;
        let mut worker = Self {
            lost_stores: lost_stores::LostStores::load(&shared)?,
            closing: closed_ts::OpenRounds::default(),
            shared,
            shard,
            peers: IndexMap::default(),
            touched: Vec::new(),
            unsynced: unsynced::Unsynced::default(),
            effects: Effects::default(),
            pending_votes: split::PendingVotes::default(),
            hibernation: hibernate::HibernationTracker::default(),
            beats: liveness::Beats::default(),
            released_lookup_at: now.moment,
            in_transition: BTreeSet::new(),
            disk_space: DiskSpace::default(),
            disk_stalled: false,
            shutting_down: false,
            dropped: BTreeMap::new(),
        };
        worker.recover(now)?;
        Ok(worker)
    }

    /// The peers, for inspection.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values().map(Box::as_ref)
    }

    /// The peer of a region, for inspection.
    pub fn peer(&self, region: RegionId) -> Option<&Peer> {
        self.peers.get(&region).map(Box::as_ref)
    }

    /// Returns the pending requests of all peers.
    pub fn pending_requests(&self) -> PendingRequests {
        let peers = self.awake();
        peers.fold(PendingRequests::default(), |all, peer| {
            all + peer.pending_requests()
        })
    }

    /// Returns the counts of dropped messages by reason.
    pub fn dropped(&self) -> &BTreeMap<&'static str, u64> {
        &self.dropped
    }

    /// Returns whether the next round has work.
    pub fn wants_round(&self) -> bool {
        !self.touched.is_empty()
    }

    /// Handles one input. Its effects are emitted by the next [`Worker::round`].
    pub fn handle(&mut self, input: Input, now: Now) -> Result<(), StoreError> {
        self.unsynced.assert_written();
        let is_cleared = || self.shared.store_state.clearance.is_valid(now.moment);
        match input {
            // Both let the only voter of a region confirm its leadership.
            Input::Tick | Input::Close(_) if !is_cleared() => {}
            Input::Tick => self.tick(now)?,
            Input::Raft(envelope) => self.receive(envelope, now)?,
            Input::Write(_) | Input::Read(_) | Input::Split(_) | Input::CheckConsistency(_) => {
                self.on_request(input, now);
            }
            Input::Applied(results) => self.on_applied(results, now)?,
            Input::Durable(indexes) => self.on_durable(indexes),
            Input::SizeChecked(region, version, found) => {
                self.on_size_checked(region, version, found, now)
            }
            Input::StartSplitPeers(peers) => self.start_split_peers(peers, now)?,
            Input::Digested(task, reply) => {
                if let Some(peer) = self.peers.get_mut(&RegionId(task.snapshot.region.id)) {
                    self.touched.push(peer.id());
                    peer.checks.on_digested(
                        &peer.core,
                        &task,
                        reply,
                        now.moment,
                        &mut self.effects,
                    );
                }
            }
            Input::SplitIds(task) => self.on_split_ids(task, now),
            Input::SplitReported(region, version) => {
                if let Some(peer) = self.peers.get_mut(&region) {
                    peer.splitting.on_reported(version);
                }
            }
            Input::Bootstrap(regions) => self.bootstrap(regions, now)?,
            Input::ChangePeers(..)
            | Input::LoadSplit(..)
            | Input::Merge(..)
            | Input::CommitMerge(_)
            | Input::Expired(_)
            | Input::SnapshotSent { .. }
            | Input::TransferLeader { .. } => {
                self.on_admin(input, now);
            }
            Input::ReleaseSource { region, replaced } => {
                self.release_source(region, replaced, now)?
            }
            Input::Snapshot(received) => self.on_snapshot(received, now)?,
            Input::LifecycleDone(done) => self.on_lifecycle_done(done, now)?,
            Input::Located(region, asked) => self.on_located(&region, asked, now),
            Input::Superseded(lookup) => self.on_superseded(&lookup),
            Input::RegionGone(region, owner) => self.on_region_gone(region, &owner, now)?,
            Input::ReportAll => self
                .peers
                .values_mut()
                .for_each(|peer| peer.heartbeat_pd(&mut self.effects)),
            Input::Corrupt(regions) => self.on_corruption(&regions, now),
            Input::Close(round) => self.start_closing(&round, now),
            Input::DiskSpace(space) => self.disk_space = space,
            Input::DiskStalled(stalled) => self.disk_stalled = stalled,
            Input::EvictLeaders => self.shutting_down = true,
            Input::Configure(wanted) => self.configure(&wanted, now),
            Input::Inspect(inspection) => self.inspect(inspection, now.moment),
            Input::CompactLogs => {
                self.peers
                    .values_mut()
                    .for_each(|peer| peer.compaction.force());
                self.wake_all(|peer| peer.compaction.has_log_to_compact(&peer.core), now);
            }
            Input::Unreachable(store) => self
                .peers
                .values_mut()
                .for_each(|peer| peer.unreachable(store)),
        }
        Ok(())
    }

    /// Passes a client request to its peer, or rejects it with `RegionNotFound`.
    fn on_request(&mut self, input: Input, now: Now) {
        let described = |request| describe(request).map(|(_, context)| context);
        let region = match &input {
            Input::Write(task) => task.context.region_id,
            Input::Read(task) => described(&task.request).map_or(0, |context| context.region_id),
            Input::Split(task) => task.context.region_id,
            Input::CheckConsistency(task) => task.context.region_id,
            _ => return,
        };
        if !self.shared.store_state.clearance.is_valid(now.moment) {
            // The client tries the other replicas, and then asks PD.
            return input.reject(region_error::not_leader(RegionId(region), None));
        }
        let Some(peer) = self.peers.get_mut(&RegionId(region)) else {
            return input.reject(region_error::region_not_found(region));
        };
        if must_wake_for(&peer.core, &input, now.moment)
            && wake(&mut peer.core, &mut peer.contacts, now.moment)
        {
            self.hibernation.wake(peer.id());
        }
        self.touched.push(peer.id());
        match input {
            Input::Write(task) => peer.write(task, self.shared.store, &self.shared.config),
            Input::Read(task) => peer.read(task, self.shared.store, &self.shared.config),
            Input::Split(task) => peer.request_split(task, self.shared.store, &mut self.effects),
            Input::CheckConsistency(task) => peer.check_replicas(task, self.shared.store, now),
            _ => {}
        }
    }

    fn on_corruption(&mut self, regions: &BTreeSet<RegionId>, now: Now) {
        // This includes intact replicas that a merge has halted.
        let halted = self.shared.store_state.regions.halted();
        for (region, peer) in &mut self.peers {
            let own = peer.view().range();
            let adjoins = |one: &Bytes, next: &Bytes| one == next && !one.is_empty();
            let neighbour_halted = halted.iter().any(|view| {
                let other = view.range();
                adjoins(&own.end, &other.start) || adjoins(&other.end, &own.start)
            });
            peer.eviction
                .set_corrupt(&peer.core, regions.contains(region));
            peer.eviction.set_neighbour_halted(neighbour_halted);
        }
        self.wake_all(|peer| peer.eviction.should_evict_leader(&peer.core), now);
    }

    fn on_size_checked(
        &mut self,
        region: RegionId,
        version: u64,
        found: SizeCheckResult,
        now: Now,
    ) {
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.on_size_checked(version, found, now.moment, &mut self.effects);
        }
    }

    /// Wakes a peer and passes an admin input to it.
    fn on_admin(&mut self, input: Input, now: Now) {
        let region = match &input {
            Input::CommitMerge(request) => request.target,
            Input::ChangePeers(region, _)
            | Input::LoadSplit(region, _)
            | Input::Merge(region, _)
            | Input::Expired(region)
            | Input::SnapshotSent { region, .. }
            | Input::TransferLeader { region, .. } => *region,
            _ => return,
        };
        self.wake(region, now);
        let Some(peer) = self.peers.get_mut(&region) else {
            return;
        };
        self.touched.push(region);
        match input {
            Input::ChangePeers(_, task) => peer.change_peers(&task, now),
            Input::LoadSplit(_, task) => peer.load.start_sampling(&peer.core, task, now.moment),
            Input::Expired(_) => peer.size.on_values_expired(),
            Input::Merge(_, task) => peer.merge(task, now),
            Input::CommitMerge(request) => {
                peer.commit_merge(*request, &self.shared.log, now, &self.shared.config);
            }
            Input::SnapshotSent { to, arrived, .. } => {
                peer.snapshots
                    .on_sent(&mut peer.core, &mut peer.contacts, to, arrived)
            }
            Input::TransferLeader { to, .. } => peer.transfer_leader(&to, now.moment),
            _ => {}
        }
    }

    fn on_applied(&mut self, results: Vec<Progress>, now: Now) -> Result<(), StoreError> {
        for progress in results {
            self.applied_in_region(progress, now);
        }
        let owned = |new: &mut SplitPeer| self.shard.owns(RegionId(new.region.id));
        let owned: Vec<_> = self.effects.split_peers.extract_if(.., owned).collect();
        self.start_split_peers(owned, now)
    }

    fn applied_in_region(&mut self, progress: Progress, now: Now) {
        let region = progress.applied.region;
        let Some(peer) = self.peers.get_mut(&region) else {
            return self.on_applied_without_peer(progress);
        };
        let changed = !progress.changes.is_empty();
        peer.entries_applied(progress, now.moment, &mut self.effects);
        if changed || peer.wants_round(&self.shared.config) {
            self.touched.push(region);
        }
        if peer.is_removed() {
            self.destroy(region, now);
        } else if changed {
            self.shared.store_state.regions.publish(peer.view().clone());
            self.check_merge(region, now);
        }
    }

    fn on_durable(&mut self, indexes: Vec<(RegionId, Index)>) {
        for (region, index) in indexes {
            if let Some(peer) = self.peers.get_mut(&region) {
                self.touched.push(region);
                peer.compaction.on_durable(index);
            }
        }
    }

    fn on_split_ids(&mut self, task: AllocatedSplit, now: Now) {
        let region = RegionId(task.region.id);
        self.wake(region, now);
        if let Some(peer) = self.peers.get_mut(&region) {
            self.touched.push(region);
            peer.on_split_ids(task, now, &self.shared.config);
        }
    }

    /// Collects the log writes, messages and effects of all touched regions.
    pub fn round(&mut self, now: Now) -> Round {
        self.unsynced.round_begins();
        self.touched.sort_unstable();
        self.touched.dedup();
        let mut round = Round {
            batch: WriteBatch::with_capacity(self.touched.len()),
            effects: std::mem::take(&mut self.effects),
            send_now: Vec::with_capacity(self.touched.len()),
            ..Default::default()
        };
        let Shared { store, config, .. } = &self.shared;
        self.touched.retain(|region| {
            let peer = self.peers.get_mut(region);
            peer.is_some_and(|peer| peer.round(now, *store, config, &mut round))
        });
        for check in &round.effects.checks {
            let differences = &self.shared.store_state.differences;
            match &check.difference {
                Some(difference) => differences.record(check.region, difference.groups.clone()),
                None if check.unresponsive.is_empty() => differences.clear(check.region),
                None => {}
            }
        }
        if round.must_sync {
            self.shared.store_state.sequences.on_log_written();
        }
        round
    }
}
