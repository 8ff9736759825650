//! Runs the periodic tasks of hibernating peers, and wakes those that another store concerns.
//!
//! When another store times out or restarts, the peers that relied on it are woken gradually. A
//! short network outage can affect 100,000 regions at once. Most need no wake-up once it ends, and
//! simultaneous elections could cause the next outage. A region with a request wakes immediately.

use super::worker_core::WorkerCore;
use crate::raftstore::peer::Peer;
use crate::raftstore::peer::hibernate;
use crate::region::store_liveness::{LastHeartbeat, TIMEOUT};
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
    pub(super) fn woken(&self) -> usize {
        self.woken
    }

    /// Stops ticking a peer that has begun to hibernate.
    pub(super) fn track(&mut self, worker: &mut WorkerCore, region: RegionId) {
        let hibernating = worker
            .peers
            .get(&region)
            .filter(|peer| peer.is_hibernating());
        if let Some(peer) = hibernating
            && worker.awake.remove(&region)
        {
            let due = peer.next_hibernated_tick(&worker.shared.config);
            self.due.insert((due, region));
        }
    }

    /// Runs the due tasks of hibernating peers, which send PD heartbeats as often as awake ones.
    pub(super) fn run_due_tasks(&mut self, worker: &mut WorkerCore, now: Now) {
        while let Some((due, region)) = self.due.first().copied()
            && due <= now.moment
        {
            self.due.pop_first();
            let Some(peer) = worker
                .peers
                .get_mut(&region)
                .filter(|peer| peer.is_hibernating())
            else {
                continue;
            };
            if peer.hibernated_tick(now, &worker.shared.config, &mut worker.effects) {
                worker.wake(region, now);
            } else {
                let next = peer.next_hibernated_tick(&worker.shared.config);
                self.due.insert((next, region));
            }
        }
    }

    /// Wakes the peers that a store concerns which has timed out, returned or restarted.
    pub(super) fn watch_stores(&mut self, worker: &mut WorkerCore, now: Now) {
        let mut has_changed = false;
        for (store, LastHeartbeat { boot_id, age }) in
            worker.shared.store_state.liveness.all(now.moment)
        {
            let seen = SeenStore {
                boot_id,
                is_alive: age < TIMEOUT,
            };
            let before = self.stores.insert(store, seen);
            has_changed |= before.is_some_and(|before| before != seen);
        }
        if has_changed {
            let hibernating = worker.peers();
            let hibernating =
                hibernating.filter(|peer| hibernate::must_wake(&peer.core, now.moment));
            self.waking = hibernating.map(Peer::id).collect();
        }
        let budget = WAKE_MIN.max(worker.peers.len() / WAKE_TICKS);
        for _ in 0..budget {
            let Some(region) = self.waking.pop_front() else {
                break;
            };
            let peer = worker.peers.get(&region);
            // The store may have returned while the region waited for its turn.
            if peer.is_some_and(|peer| hibernate::must_wake(&peer.core, now.moment)) {
                self.woken += 1;
                worker.wake(region, now);
            }
        }
    }
}
