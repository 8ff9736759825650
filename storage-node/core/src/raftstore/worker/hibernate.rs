//! The worker's tick: ticks awake peers and wakes hibernating ones.
//!
//! When another store times out or restarts, the peers that relied on it are woken gradually. A
//! short network outage can affect 100,000 regions at once. Most need no wake-up once it ends, and
//! simultaneous elections could cause the next outage. A region with a request wakes immediately.

use super::Worker;
use crate::health::disk_space::DiskSpace;
use crate::planted::{self, Planted};
use crate::raftstore::peer::Peer;
use crate::raftstore::peer::hibernate;
use crate::region::records::StoreError;
use crate::region::store_liveness::{LastHeartbeat, PdContact, TIMEOUT};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::time::{Moment, Now};

/// Lower bound on the wake-up budget per tick.
const WAKE_MIN: usize = 100;
/// The budget is large enough to wake all peers within this many ticks.
const WAKE_TICKS: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SeenStore {
    boot_id: u64,
    is_alive: bool,
}

/// A worker's bookkeeping for hibernation.
#[derive(Debug, Default)]
pub(super) struct HibernationTracker {
    /// The regions that get ticks.
    awake: BTreeSet<RegionId>,
    /// The next periodic task of each hibernating region.
    due: BTreeSet<(Moment, RegionId)>,
    /// Regions to wake, if that is still necessary on their turn.
    waking: VecDeque<RegionId>,
    /// The last seen boot id and liveness of each store.
    stores: BTreeMap<StoreId, SeenStore>,
    /// The number of wake-ups caused by store liveness.
    woken: usize,
}

impl HibernationTracker {
    pub(super) fn wake(&mut self, region: RegionId) {
        self.awake.insert(region);
    }
}

impl Worker {
    /// Returns the awake peers. Only they can have pending requests.
    pub(super) fn awake(&self) -> impl Iterator<Item = &Peer> {
        let awake = self.hibernation.awake.iter();
        awake.filter_map(|region| self.peer(*region))
    }

    /// Returns the number of hibernating peers.
    pub fn hibernating(&self) -> usize {
        self.peers.len() - self.awake().count()
    }

    /// Returns the number of peers woken because another store timed out or restarted.
    pub fn liveness_wake_ups(&self) -> usize {
        self.hibernation.woken
    }

    pub(super) fn wake(&mut self, region: RegionId, now: Now) {
        if let Some(peer) = self.peers.get_mut(&region)
            && hibernate::wake(&mut peer.core, &mut peer.contacts, now.moment)
        {
            self.hibernation.wake(region);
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

    /// One tick of Raft time.
    pub(super) fn tick(&mut self, now: Now) -> Result<(), StoreError> {
        self.send_liveness(now.moment);
        let disk_unhealthy = self.disk_stalled || self.disk_space != DiskSpace::Normal;
        // Leadership is handed over in a tick, which a hibernating leader would never get.
        if disk_unhealthy || self.shutting_down {
            self.wake_all(Peer::is_leader, now);
        }
        let lacks_pd = self.shared.store_state.liveness.pd_contact() == PdContact::Lost;
        if lacks_pd {
            self.wake_all(
                |peer| peer.contacts.can_hand_over_for_pd(&peer.core, now.moment),
                now,
            );
        }
        self.watch_stores(now);
        self.track_catch_up(now.moment);
        self.look_up_released(now.moment);
        let awake: Vec<RegionId> = self.hibernation.awake.iter().copied().collect();
        for region in awake {
            let Some(peer) = self.peers.get_mut(&region) else {
                self.hibernation.awake.remove(&region);
                continue;
            };
            if let Some(reason) = peer.node().corruption() {
                return Err(StoreError::Region { region, reason });
            }
            peer.eviction.set_disk_unhealthy(disk_unhealthy);
            peer.eviction.set_shutting_down(self.shutting_down);
            peer.eviction.set_lacks_pd(
                lacks_pd && peer.contacts.can_hand_over_for_pd(&peer.core, now.moment),
            );
            peer.tick(now, &self.shared.config, &mut self.effects);
            if peer.wants_round(&self.shared.config) {
                self.touched.push(region);
            }
            if peer.prepared_merge().is_some() {
                self.check_merge(region, now);
            }
            self.track_hibernation(region);
        }
        self.tick_hibernating(now);
        self.expire_lock_waits(now.moment);
        if planted::is(Planted::LivenessRenewsLease) {
            let hibernating = self.peers.values().filter(|peer| peer.is_hibernating());
            hibernating.for_each(|peer| hibernate::renew_lease_by_liveness(&peer.core, now.moment));
        }
        Ok(())
    }

    /// A command joins a lock's wait queue without passing through the worker, so its region may be
    /// hibernating.
    fn expire_lock_waits(&self, now: Moment) {
        let is_skipped = |region| {
            planted::is(Planted::WaitOutlivesHibernation)
                && !self.hibernation.awake.contains(&region)
        };
        for view in self.shared.store_state.regions.contended() {
            if self.shard.owns(view.id()) && !is_skipped(view.id()) {
                view.latches().expire(now);
            }
        }
    }

    /// Stops ticking a peer that has begun to hibernate.
    pub(super) fn track_hibernation(&mut self, region: RegionId) {
        let hibernating = self.peers.get(&region).filter(|peer| peer.is_hibernating());
        if let Some(peer) = hibernating
            && self.hibernation.awake.remove(&region)
        {
            let due = peer.next_hibernated_tick(&self.shared.config);
            self.hibernation.due.insert((due, region));
        }
    }

    /// Runs the due tasks of hibernating peers, which send PD heartbeats as often as awake ones.
    fn tick_hibernating(&mut self, now: Now) {
        while let Some((due, region)) = self.hibernation.due.first().copied()
            && due <= now.moment
        {
            self.hibernation.due.pop_first();
            let Some(peer) = self
                .peers
                .get_mut(&region)
                .filter(|peer| peer.is_hibernating())
            else {
                continue;
            };
            if peer.hibernated_tick(now, &self.shared.config, &mut self.effects) {
                self.wake(region, now);
            } else {
                let next = peer.next_hibernated_tick(&self.shared.config);
                self.hibernation.due.insert((next, region));
            }
        }
    }

    /// Wakes the peers that a store concerns which has timed out, returned or restarted.
    fn watch_stores(&mut self, now: Now) {
        let mut has_changed = false;
        for (store, LastHeartbeat { boot_id, age }) in
            self.shared.store_state.liveness.all(now.moment)
        {
            let seen = SeenStore {
                boot_id,
                is_alive: age < TIMEOUT,
            };
            let before = self.hibernation.stores.insert(store, seen);
            has_changed |= before.is_some_and(|before| before != seen);
        }
        if has_changed {
            let hibernating = self.peers();
            let hibernating =
                hibernating.filter(|peer| hibernate::must_wake(&peer.core, now.moment));
            self.hibernation.waking = hibernating.map(Peer::id).collect();
        }
        let budget = WAKE_MIN.max(self.peers.len() / WAKE_TICKS);
        for _ in 0..budget {
            let Some(region) = self.hibernation.waking.pop_front() else {
                break;
            };
            let peer = self.peers.get(&region);
            // The store may have returned while the region waited for its turn.
            if peer.is_some_and(|peer| hibernate::must_wake(&peer.core, now.moment)) {
                self.hibernation.woken += 1;
                self.wake(region, now);
            }
        }
    }
}
