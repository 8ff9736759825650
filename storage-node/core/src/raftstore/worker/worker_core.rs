//! The state that every part of a worker borrows: its peers, and the work for the next round.

use super::Shared;
use crate::health::disk_space::DiskSpace;
use crate::raftstore::message::Effects;
use crate::raftstore::peer::{Peer, hibernate};
use crate::raftstore::shard::Shard;
use crate::raftstore::snapshot::install::LifecycleTask;
use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;
use std::collections::BTreeSet;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Now;

pub(super) struct WorkerCore {
    pub(super) shared: Shared,
    pub(super) shard: Shard,
    /// Sorted by id, and hashed because a put looks its region up a dozen times. A peer takes about
    /// 3 KiB, so it is boxed.
    pub(super) peers: IndexMap<RegionId, Box<Peer>, FxBuildHasher>,
    /// The regions that get ticks.
    pub(super) awake: BTreeSet<RegionId>,
    /// Regions with a lifecycle task in progress. They have no peer.
    pub(super) in_transition: BTreeSet<RegionId>,
    /// The regions for the next round, with duplicates.
    pub(super) touched: Vec<RegionId>,
    pub(super) effects: Effects,
    pub(super) disk_space: DiskSpace,
}

impl WorkerCore {
    pub(super) fn new(shared: Shared, shard: Shard) -> Self {
        Self {
            shared,
            shard,
            peers: IndexMap::default(),
            awake: BTreeSet::new(),
            in_transition: BTreeSet::new(),
            touched: Vec::new(),
            effects: Effects::default(),
            disk_space: DiskSpace::default(),
        }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values().map(Box::as_ref)
    }

    pub(super) fn peer(&self, region: RegionId) -> Option<&Peer> {
        self.peers.get(&region).map(Box::as_ref)
    }

    /// Returns the awake peers. Only they can have pending requests.
    pub(super) fn awake(&self) -> impl Iterator<Item = &Peer> {
        let awake = self.awake.iter();
        awake.filter_map(|region| self.peer(*region))
    }

    pub(super) fn wake(&mut self, region: RegionId, now: Now) {
        if let Some(peer) = self.peers.get_mut(&region)
            && hibernate::wake(&mut peer.core, &mut peer.contacts, now.moment)
        {
            self.awake.insert(region);
            self.touched.push(region);
        }
    }

    /// Wakes the hibernating peers that satisfy `wanted`.
    pub(super) fn wake_all(&mut self, wanted: impl Fn(&Peer) -> bool, now: Now) {
        let peers = self.peers();
        let hibernating = peers.filter(|peer| peer.is_hibernating() && wanted(peer));
        let hibernating: Vec<RegionId> = hibernating.map(Peer::id).collect();
        hibernating
            .into_iter()
            .for_each(|region| self.wake(region, now));
    }

    /// Forces the log compaction of the regions for which `share` returns the bytes that their log may keep.
    pub(super) fn compact_logs(&mut self, share: impl Fn(&Peer) -> Option<u64>, now: Now) {
        for peer in self.peers.values_mut() {
            if let Some(bytes) = share(peer) {
                peer.compaction.force(bytes, now.moment);
            }
        }
        let has_work =
            |peer: &Peer| share(peer).is_some() && peer.compaction.has_log_to_compact(&peer.core);
        self.wake_all(has_work, now);
    }

    /// Stops and destroys a removed peer.
    pub(super) fn destroy(&mut self, region: RegionId, now: Now) {
        let Some(peer) = self.peers.shift_remove(&region) else {
            return;
        };
        tracing::info!(
            region = region.0,
            peer = peer.view().peer().id,
            moment = now.moment.0,
            "destroying removed replica"
        );
        peer.stop();
        self.schedule_destroy(region);
    }

    /// Schedules the destruction of a replica without a peer, after its pending apply tasks.
    pub(super) fn schedule_destroy(&mut self, region: RegionId) {
        if self.in_transition.insert(region) {
            self.effects
                .lifecycle_tasks
                .push(LifecycleTask::Destroy(region));
        }
    }
}
