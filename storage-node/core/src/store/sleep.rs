//! The worker's tick: ticks awake peers, exchanges store liveness heartbeats and wakes hibernating
//! peers.
//!
//! When another store times out or restarts, the peers that relied on it are woken gradually. A
//! short network outage can affect 100,000 regions at once. Most need no wake-up once it ends, and
//! simultaneous elections could cause the next outage. A region with a request wakes immediately.

use super::{PREFETCHED, Worker};
use crate::beats::{Beat, SILENT_MAX, TICKS};
use crate::disk_space::DiskSpace;
use crate::peer::Peer;
use crate::planted::{self, Planted};
use crate::records::StoreError;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{self, Envelope};

/// Lower bound on the wake-up budget per tick.
const WAKE_MIN: usize = 100;
/// The budget is large enough to wake all peers within this many ticks.
const WAKE_TICKS: usize = 50;
/// A saturated worker fully ticks followers that hear their leader only this often. That delays
/// their periodic work, but not elections.
const CROWDED_TICKS: u64 = 4;
/// Ticks between refreshes of the stores that share a region with this one.
const NEIGHBOUR_TICKS: u64 = 50;

/// A worker's bookkeeping for hibernation.
#[derive(Debug, Default)]
pub(super) struct Sleepers {
    /// The regions that get ticks.
    awake: BTreeSet<RegionId>,
    /// The next periodic task of each hibernating region.
    due: BTreeSet<(Moment, RegionId)>,
    /// Regions to wake, if that is still necessary on their turn.
    waking: VecDeque<RegionId>,
    /// The last seen boot id and liveness of each store.
    stores: BTreeMap<StoreId, (u64, bool)>,
    /// Stores with replicas of the same regions.
    neighbours: BTreeSet<StoreId>,
    /// The number of wake-ups caused by store liveness.
    woken: usize,
    ticks: u64,
}

impl Sleepers {
    pub(super) fn wake(&mut self, region: RegionId) {
        self.awake.insert(region);
    }

    /// Returns the number of awake peers. A removed one counts until the next tick.
    pub(super) fn count_awake(&self) -> usize {
        self.awake.len()
    }
}

impl Worker {
    /// Returns the awake peers. Only they can have pending requests.
    pub(super) fn awake(&self) -> impl Iterator<Item = &Peer> {
        let awake = self.sleepers.awake.iter();
        awake.filter_map(|region| self.peer(*region))
    }

    /// Returns the number of hibernating peers.
    pub fn resting(&self) -> usize {
        self.peers.len() - self.awake().count()
    }

    /// Returns the number of peers woken because another store timed out or restarted.
    pub fn woken_for_others(&self) -> usize {
        self.sleepers.woken
    }

    pub(super) fn rouse(&mut self, region: RegionId, now: Now) {
        if let Some(peer) = self.peers.get_mut(&region)
            && peer.wake(now.moment)
        {
            self.sleepers.wake(region);
            self.touched.push(region);
        }
    }

    /// Wakes the hibernating peers that satisfy `wanted`.
    pub(super) fn rouse_all(&mut self, wanted: impl Fn(&Peer) -> bool, now: Now) {
        let peers = self.peers();
        let resting = peers.filter(|peer| peer.rests() && wanted(peer));
        let resting: Vec<RegionId> = resting.map(Peer::id).collect();
        resting
            .into_iter()
            .for_each(|region| self.rouse(region, now));
    }

    /// One tick of Raft time.
    pub(super) fn tick(&mut self, now: Now) -> Result<(), StoreError> {
        self.sleepers.ticks += 1;
        self.thrift.tick();
        self.beat(now.moment);
        let cramped = self.hangs || self.disk_space != DiskSpace::Plenty;
        if cramped || self.leaves {
            self.rouse_all(Peer::is_leader, now);
        }
        self.watch_stores(now);
        self.ask_for_remains(now.moment);
        let mut awake: Vec<RegionId> = self.sleepers.awake.iter().copied().collect();
        if self.thrift.is_crowded() && !self.sleepers.ticks.is_multiple_of(CROWDED_TICKS) {
            awake.retain(|region| {
                let peer = self.peers.get_mut(region);
                !peer.is_some_and(|peer| peer.count_tick())
            });
        }
        for (at, &region) in awake.iter().enumerate() {
            if at.is_multiple_of(PREFETCHED) {
                self.prefetch(awake[at..].iter().copied());
            }
            let Some(peer) = self.peers.get_mut(&region) else {
                self.sleepers.awake.remove(&region);
                continue;
            };
            if let Some(reason) = peer.node().damage() {
                return Err(StoreError::Region { region, reason });
            }
            peer.set_cramped(cramped);
            peer.set_leaving(self.leaves);
            peer.tick(now, &self.shared.config, &mut self.effects);
            if peer.wants_round(&self.shared.config) {
                self.touched.push(region);
            }
            if peer.waits_for().is_some() {
                self.watch_merge(region, now);
            }
            self.note_rest(region);
        }
        self.look_after_sleepers(now);
        self.expire_lock_waits(now.moment);
        if planted::is(Planted::BeatsRenewLeases) {
            let resting = self.peers.values().filter(|peer| peer.rests());
            resting.for_each(|peer| peer.renew_by_beats(now.moment));
        }
        Ok(())
    }

    /// A command joins a lock's wait queue without passing through the worker, so its region may be hibernating.
    fn expire_lock_waits(&self, now: Moment) {
        let is_skipped = |region| {
            planted::is(Planted::WaitOutlivesHibernation) && !self.sleepers.awake.contains(&region)
        };
        for view in self.shared.directory.contended() {
            if self.shard.owns(view.id()) && !is_skipped(view.id()) {
                view.latches().expire(now);
            }
        }
    }

    /// Stops ticking a peer that has begun to hibernate.
    pub(super) fn note_rest(&mut self, region: RegionId) {
        let resting = self.peers.get(&region).filter(|peer| peer.rests());
        if let Some(peer) = resting
            && self.sleepers.awake.remove(&region)
        {
            let due = peer.looked_after_at(&self.shared.config);
            self.sleepers.due.insert((due, region));
        }
    }

    /// Runs the due tasks of hibernating peers, which send PD heartbeats as often as awake ones.
    fn look_after_sleepers(&mut self, now: Now) {
        while let Some((due, region)) = self.sleepers.due.first().copied()
            && due <= now.moment
        {
            self.sleepers.due.pop_first();
            let Some(peer) = self.peers.get_mut(&region).filter(|peer| peer.rests()) else {
                continue;
            };
            if peer.look_after(now, &self.shared.config, &mut self.effects) {
                self.rouse(region, now);
            } else {
                let next = peer.looked_after_at(&self.shared.config);
                self.sleepers.due.insert((next, region));
            }
        }
    }

    /// Sends liveness heartbeats, except during a disk stall, when other stores should take over.
    fn beat(&mut self, now: Moment) {
        let ticks = self.sleepers.ticks;
        if self.shard.number != 0 || self.hangs {
            return;
        }
        if ticks % NEIGHBOUR_TICKS == 1 {
            let views = self.shared.directory.all();
            let peers = views.iter().flat_map(|view| &view.region().peers);
            let stores = peers.map(|peer| StoreId(peer.store_id));
            let own = self.shared.store;
            self.sleepers.neighbours = stores.filter(|store| *store != own).collect();
        }
        if ticks % TICKS != 1 {
            return;
        }
        let at = |store: StoreId| metapb::Peer {
            store_id: store.0,
            ..metapb::Peer::default()
        };
        for store in &self.sleepers.neighbours {
            self.effects.send.push(Envelope {
                from: Some(at(self.shared.store)),
                to: Some(at(*store)),
                beat: Some(yadkvpb::Beat {
                    boot_id: self.shared.boot_id,
                }),
                ..Envelope::default()
            });
        }
        // This store counts towards its own regions' quorums.
        let (store, boot_id) = (self.shared.store, self.shared.boot_id);
        self.shared.directory.beats().heard(store, boot_id, now);
    }

    /// Wakes the peers that relied on a store that has timed out or restarted.
    fn watch_stores(&mut self, now: Now) {
        let mut lost = false;
        for (store, Beat { boot_id, silence }) in self.shared.directory.beats().all(now.moment) {
            let lives = silence < SILENT_MAX;
            let before = self.sleepers.stores.insert(store, (boot_id, lives));
            lost |= before.is_some_and(|(life, lived)| (lived && !lives) || life != boot_id);
        }
        if lost {
            let resting = self.peers();
            let resting = resting.filter(|peer| peer.has_to_wake(now.moment));
            self.sleepers.waking = resting.map(Peer::id).collect();
        }
        let most = WAKE_MIN.max(self.peers.len() / WAKE_TICKS);
        for _ in 0..most {
            let Some(region) = self.sleepers.waking.pop_front() else {
                break;
            };
            let peer = self.peers.get(&region);
            if peer.is_some_and(|peer| peer.has_to_wake(now.moment)) {
                self.sleepers.woken += 1;
                self.rouse(region, now);
            }
        }
    }
}
