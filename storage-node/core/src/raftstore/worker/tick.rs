//! The worker's tick: ticks the awake peers, and runs everything else that is periodic.

use super::hibernate::HibernationTracker;
use super::liveness::Beats;
use super::merge::ReleasedLookups;
use super::worker_core::WorkerCore;
use super::{catch_up, merge};
use crate::health::disk_space::DiskSpace;
use crate::planted::{self, Planted};
use crate::raftstore::peer::{Peer, hibernate};
use crate::region::records::StoreError;
use crate::region::store_liveness::PdContact;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::{Moment, Now};

/// The state that only ticks act on.
pub(super) struct Ticker {
    hibernation: HibernationTracker,
    beats: Beats,
    released_lookups: ReleasedLookups,
    disk_stalled: bool,
    shutting_down: bool,
}

impl Ticker {
    pub(super) fn new(now: Moment) -> Self {
        Self {
            hibernation: HibernationTracker::default(),
            beats: Beats::default(),
            released_lookups: ReleasedLookups::new(now),
            disk_stalled: false,
            shutting_down: false,
        }
    }

    pub(super) fn set_disk_stalled(&mut self, stalled: bool) {
        self.disk_stalled = stalled;
    }

    pub(super) fn announce_large_logs(&mut self, share: u64, now: Moment) {
        self.beats.announce_large_logs(share, now);
    }

    pub(super) fn begin_shutdown(&mut self) {
        self.shutting_down = true;
    }

    pub(super) fn liveness_wake_ups(&self) -> usize {
        self.hibernation.woken()
    }

    /// One tick of Raft time.
    pub(super) fn tick(&mut self, worker: &mut WorkerCore, now: Now) -> Result<(), StoreError> {
        self.beats.tick(worker, self.disk_stalled, now);
        let disk_unhealthy = self.disk_stalled || worker.disk_space != DiskSpace::Normal;
        // Leadership is handed over in a tick, which a hibernating leader would never get.
        if disk_unhealthy || self.shutting_down {
            worker.wake_all(Peer::is_leader, now);
        }
        let lacks_pd = worker.shared.store_state.liveness.pd_contact() == PdContact::Lost;
        if lacks_pd {
            worker.wake_all(
                |peer| peer.contacts.can_hand_over_for_pd(&peer.core, now.moment),
                now,
            );
        }
        self.hibernation.watch_stores(worker, now);
        catch_up::track(worker, now.moment);
        self.released_lookups.tick(worker, now.moment);
        let awake: Vec<RegionId> = worker.awake.iter().copied().collect();
        for region in awake {
            let Some(peer) = worker.peers.get_mut(&region) else {
                worker.awake.remove(&region);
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
            peer.tick(now, &worker.shared.config, &mut worker.effects);
            if peer.wants_round(&worker.shared.config) {
                worker.touched.push(region);
            }
            if peer.prepared_merge().is_some() {
                merge::check_merge(worker, region, now);
            }
            self.hibernation.track(worker, region);
        }
        self.hibernation.run_due_tasks(worker, now);
        expire_lock_waits(worker, now.moment);
        if planted::is(Planted::LivenessRenewsLease) {
            let hibernating = worker.peers.values().filter(|peer| peer.is_hibernating());
            hibernating.for_each(|peer| hibernate::renew_lease_by_liveness(&peer.core, now.moment));
        }
        Ok(())
    }
}

/// A command joins a lock's wait queue without passing through the worker, so its region may be
/// hibernating.
fn expire_lock_waits(worker: &WorkerCore, now: Moment) {
    let is_skipped =
        |region| planted::is(Planted::WaitOutlivesHibernation) && !worker.awake.contains(&region);
    for view in worker.shared.store_state.regions.contended() {
        if worker.shard.owns(view.id()) && !is_skipped(view.id()) {
            view.latches().expire(now);
        }
    }
}
