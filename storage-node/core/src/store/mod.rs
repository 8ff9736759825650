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

mod adopt;
mod configure;
mod inspect;
mod merges;
mod moves;
mod prefetch;
mod receive;
mod recover;
mod sleep;
mod uninitialized;
mod unsynced;

pub use prefetch::PREFETCHED;
pub use unsynced::SYNC_PATIENCE;

use crate::apply::Adopted;
use crate::apply::Progress;
use crate::config::Config;
use crate::disk_space::DiskSpace;
use crate::inspect::Waiting;
use crate::message::{Effects, Input, Round};
use crate::peer::Peer;
use crate::records::StoreError;
use crate::refusal;
use crate::request::{SplitTask, describe};
use crate::snapshot::install::Places;
use crate::split::look::Found;
use crate::thrift::Thrift;
use crate::view::Directory;
use bytes::Bytes;
use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use yadkv_consensus::LogStore;
use yadkv_engine::{Engine, Intake, WriteBatch};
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
    pub intake: Arc<dyn Intake>,
    pub log: LogStore,
    pub directory: Arc<Directory>,
}

impl Shared {
    pub fn places(&self) -> Places {
        Places {
            kv: self.kv.clone(),
            intake: self.intake.clone(),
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
    early: adopt::Early,
    sleepers: sleep::Sleepers,
    thrift: Thrift,
    /// The time of the last PD lookup for released merge sources.
    remains_asked: Moment,
    /// Regions with a lifecycle task in progress. They have no peer.
    moving: BTreeSet<RegionId>,
    disk_space: DiskSpace,
    hangs: bool,
    leaves: bool,
    dropped: BTreeMap<&'static str, u64>,
}

/// The subset of regions that one worker owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shard {
    /// This worker, from 0.
    pub number: u64,
    /// Workers of the store, at least 1.
    pub of: u64,
}

impl Shard {
    /// The number of the worker that owns a region.
    pub fn owner(region: RegionId, of: u64) -> u64 {
        // Fibonacci hashing: neighbouring ids spread over the workers.
        (region.0.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) % of
    }

    fn owns(self, region: RegionId) -> bool {
        Self::owner(region, self.of) == self.number
    }
}

impl Worker {
    /// Recovers the regions of this shard from the engines.
    pub fn open(shared: Shared, shard: Shard, now: Now) -> Result<Self, StoreError> {
        let mut worker = Self {
            shared,
            shard,
            peers: IndexMap::default(),
            touched: Vec::new(),
            unsynced: unsynced::Unsynced::default(),
            effects: Effects::default(),
            early: adopt::Early::default(),
            sleepers: sleep::Sleepers::default(),
            thrift: Thrift::default(),
            remains_asked: now.moment,
            moving: BTreeSet::new(),
            disk_space: DiskSpace::default(),
            hangs: false,
            leaves: false,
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
    pub fn waiting(&self) -> Waiting {
        let peers = self.awake();
        peers.fold(Waiting::default(), |all, peer| all + peer.waiting())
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
        match input {
            Input::Tick => self.tick(now)?,
            Input::Raft(envelope) => self.receive(envelope, now)?,
            Input::Write(_) | Input::Read(_) | Input::Cut(_) | Input::Check(_) => {
                self.request(input, now);
            }
            Input::Applied(results) => self.applied(results, now)?,
            Input::Durable(positions) => self.durable(positions),
            Input::Looked(region, version, found) => self.looked(region, version, found, now),
            Input::Adopt(adopted) => self.adopt(adopted, now)?,
            Input::Digested(task, answer) => {
                if let Some(peer) = self.peers.get_mut(&RegionId(task.point.region.id)) {
                    self.touched.push(peer.id());
                    peer.digested(&task, answer, now.moment, &mut self.effects);
                }
            }
            Input::Split(task) => self.split(task, now),
            Input::SplitReported(region, version) => {
                if let Some(peer) = self.peers.get_mut(&region) {
                    peer.split_announced(version);
                }
            }
            Input::Create(regions) => self.create(regions, now)?,
            Input::ChangePeers(..)
            | Input::Part(..)
            | Input::Merge(..)
            | Input::CommitMerge(_)
            | Input::SnapshotSent { .. }
            | Input::TransferLeader { .. } => {
                self.order(input, now);
            }
            Input::Yield { region, replaced } => self.give_way(region, replaced, now)?,
            Input::Snapshot(received) => self.consider(received, now)?,
            Input::Moved(moved) => self.moved(moved, now)?,
            Input::Located(region, asked) => self.located(&region, asked, now),
            Input::Vanished(region, owner) => self.vanished(region, &owner, now)?,
            Input::ReportAll => self
                .peers
                .values_mut()
                .for_each(|peer| peer.report(&mut self.effects)),
            Input::Damaged(regions) => self.damaged(&regions, now),
            Input::Rouse(region) => self.rouse(region, now),
            Input::DiskSpace(room) => self.disk_space = room,
            Input::Hangs(hangs) => self.hangs = hangs,
            Input::Leave => self.leaves = true,
            Input::Configure(wanted) => self.configure(&wanted, now),
            Input::Inspect(inspection) => self.inspect(inspection, now.moment),
            Input::ShortenLogs => {
                self.peers.values_mut().for_each(|peer| peer.shorten_log());
                self.rouse_all(Peer::has_log_to_shorten, now);
            }
            Input::Unreachable(store) => self
                .peers
                .values_mut()
                .for_each(|peer| peer.unreachable(store)),
        }
        Ok(())
    }

    /// Passes a client request to its peer, or rejects it with `RegionNotFound`.
    fn request(&mut self, input: Input, now: Now) {
        let described = |request| describe(request).map(|(_, context)| context);
        let region = match &input {
            Input::Write(task) => task.context.region_id,
            Input::Read(task) => described(&task.request).map_or(0, |context| context.region_id),
            Input::Cut(task) => task.context.region_id,
            Input::Check(task) => task.context.region_id,
            _ => return,
        };
        let Some(peer) = self.peers.get_mut(&RegionId(region)) else {
            return input.refuse(refusal::region_not_found(region));
        };
        if peer.is_wanted(&input, now.moment) && peer.wake(now.moment) {
            self.sleepers.wake(peer.id());
        }
        self.touched.push(peer.id());
        match input {
            Input::Write(task) => {
                self.thrift.write();
                peer.write(task, self.shared.store, &self.shared.config);
            }
            Input::Read(task) => peer.read(task, self.shared.store, &self.shared.config),
            Input::Cut(task) => peer.cut(task, self.shared.store, &mut self.effects),
            Input::Check(task) => peer.check_replicas(task, self.shared.store, now),
            _ => {}
        }
    }

    fn damaged(&mut self, regions: &BTreeSet<RegionId>, now: Now) {
        // This includes intact replicas that a merge has halted.
        let halted = self.shared.directory.halted();
        for (region, peer) in &mut self.peers {
            let own = peer.view().range();
            let borders = |one: &Bytes, next: &Bytes| one == next && !one.is_empty();
            let beside = halted.iter().any(|view| {
                let other = view.range();
                borders(&own.end, &other.start) || borders(&other.end, &own.start)
            });
            peer.set_damaged(regions.contains(region));
            peer.set_beside_halted(beside);
        }
        self.rouse_all(Peer::should_hand_over, now);
    }

    fn looked(&mut self, region: RegionId, version: u64, found: Found, now: Now) {
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.looked(version, found, now.moment, &mut self.effects);
        }
    }

    /// Wakes a peer and passes an admin input to it.
    fn order(&mut self, input: Input, now: Now) {
        let region = match &input {
            Input::CommitMerge(call) => call.target,
            Input::ChangePeers(region, _)
            | Input::Part(region, _)
            | Input::Merge(region, _)
            | Input::SnapshotSent { region, .. }
            | Input::TransferLeader { region, .. } => *region,
            _ => return,
        };
        self.rouse(region, now);
        let Some(peer) = self.peers.get_mut(&region) else {
            return;
        };
        self.touched.push(region);
        match input {
            Input::ChangePeers(_, task) => peer.change_peers(&task, now),
            Input::Part(_, task) => peer.find_busy_parts(task, now.moment),
            Input::Merge(_, task) => peer.merge(task, now),
            Input::CommitMerge(call) => {
                peer.commit_merge(*call, &self.shared.log, now, &self.shared.config);
            }
            Input::SnapshotSent { to, arrived, .. } => peer.snapshot_sent(to, arrived),
            Input::TransferLeader { to, .. } => peer.transfer_leader(&to, now.moment),
            _ => {}
        }
    }

    fn applied(&mut self, results: Vec<Progress>, now: Now) -> Result<(), StoreError> {
        for progress in results {
            self.applied_in_region(progress, now);
        }
        let owned = |new: &mut Adopted| self.shard.owns(RegionId(new.region.id));
        let owned: Vec<_> = self.effects.adopt.extract_if(.., owned).collect();
        self.adopt(owned, now)
    }

    fn applied_in_region(&mut self, progress: Progress, now: Now) {
        let region = progress.applied.region;
        let Some(peer) = self.peers.get_mut(&region) else {
            return self.applied_unanswered(progress);
        };
        let changed = !progress.changes.is_empty();
        peer.entries_applied(progress, now.moment, &mut self.effects);
        if changed || peer.wants_round(&self.shared.config) {
            self.touched.push(region);
        }
        if peer.is_over() {
            self.destroy(region, now);
        } else if changed {
            self.shared.directory.publish(peer.view().clone());
            self.watch_merge(region, now);
        }
    }

    fn durable(&mut self, positions: Vec<(RegionId, Index)>) {
        for (region, index) in positions {
            if let Some(peer) = self.peers.get_mut(&region) {
                self.touched.push(region);
                peer.durable(index);
            }
        }
    }

    fn split(&mut self, task: SplitTask, now: Now) {
        let region = RegionId(task.region.id);
        self.rouse(region, now);
        if let Some(peer) = self.peers.get_mut(&region) {
            self.touched.push(region);
            peer.split(task, now, &self.shared.config);
        }
    }

    /// Collects what the touched regions want written and sent.
    pub fn round(&mut self, now: Now) -> Round {
        self.unsynced.round_begins();
        self.touched.sort_unstable();
        self.touched.dedup();
        let mut round = Round {
            batch: WriteBatch::with_capacity(self.touched.len()),
            effects: std::mem::take(&mut self.effects),
            send_now: Vec::with_capacity(self.touched.len()),
            unsynced: Vec::with_capacity(self.touched.len()),
            ..Default::default()
        };
        let Shared { store, config, .. } = &self.shared;
        self.thrift.round(self.touched.len(), config);
        self.touched.retain(|region| {
            let peer = self.peers.get_mut(region);
            peer.is_some_and(|peer| peer.round(now, *store, config, &self.thrift, &mut round))
        });
        round
    }
}
