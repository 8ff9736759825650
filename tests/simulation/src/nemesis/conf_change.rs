//! Random membership changes of regions, sent directly to their leaders, which may reject them.
//!
//! No region drops below three voters, because one store may be down at any time. No change is made
//! while a store with lost disks is being replaced, because a voter that has not caught up could
//! cost the quorum.

use crate::event::StoreEvent;
use crate::fault::{Action, PeerChange};
use crate::machine::Machine;
use crate::store::schedule;
use crate::world::World;
use std::time::Duration;
use yadkv_proto::eraftpb::ConfChangeType;
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::{Peer, PeerRole, Region};
use yadkv_proto::pdpb::ChangePeer;
use yadkv_storage_core::raftstore::message::ConfChangeTask;

const VOTERS_MIN: usize = 3;

impl World {
    /// Moves a replica step by step, sometimes skipping steps or adding a leader transfer or power
    /// loss.
    pub(super) fn inject_conf_changes(&mut self) {
        let regions = self.regions();
        if regions.is_empty() {
            return;
        }
        let region = regions[self.below(regions.len() as u64) as usize];
        let mut at = Duration::ZERO;
        let second = [PeerChange::Promote, PeerChange::Exchange][self.below(2) as usize];
        for change in [
            PeerChange::AddLearner,
            second,
            PeerChange::RemoveLearner,
            PeerChange::RemoveVoter,
        ] {
            if self.chance(150) {
                let stores = self.stores.len() as u64;
                let to = self.below(stores) as usize;
                self.later(at, Action::Transfer(region, to));
            }
            if !self.chance(150) {
                self.later(at, Action::ConfChange(region, change));
            }
            at += if self.chance(300) {
                self.millis(1, 30)
            } else {
                self.millis(30, 1500)
            };
        }
        if self.chance(300) {
            self.later(at, Action::ConfChange(region, PeerChange::LeaveJoint));
        }
        if self.chance(300) {
            let (store, downtime) = (self.any_server(), self.millis(10, 400));
            let when = self.millis(0, at.as_millis() as u64 + 1);
            self.later(when, Action::PowerLoss(store, downtime));
        }
    }

    pub(super) fn compact_logs(&mut self) {
        for store in 0..self.stores.len() {
            let machine = Machine::Store(store);
            let mut scheduler = self.scheduler.lock();
            let boot_id = scheduler.boot_id(machine);
            schedule(
                &mut scheduler,
                machine,
                boot_id,
                Duration::ZERO,
                StoreEvent::CompactLogs,
            );
        }
    }

    pub(super) fn change_members(&mut self, region: u64, change: PeerChange) {
        if self.is_replacing() {
            return;
        }
        let Some((store, descriptor, leader)) = self.led(region) else {
            return;
        };
        let Some(changes) = self.changes(&descriptor, leader, change) else {
            return;
        };
        let task = ConfChangeTask {
            epoch: descriptor.region_epoch.unwrap_or_default(),
            changes,
        };
        let machine = Machine::Store(store);
        let mut scheduler = self.scheduler.lock();
        let boot_id = scheduler.boot_id(machine);
        let event = StoreEvent::ChangePeers(region, Box::new(task));
        schedule(&mut scheduler, machine, boot_id, Duration::ZERO, event);
    }

    /// Returns the leader's store, its region descriptor and its peer id.
    fn led(&self, region: u64) -> Option<(usize, Region, u64)> {
        let store = self.leader(region)?;
        let view = self.stores[store]
            .runs()?
            .store_state
            .regions
            .get(RegionId(region))?;
        Some((store, view.region().clone(), view.peer().id))
    }

    fn changes(&self, region: &Region, leader: u64, change: PeerChange) -> Option<Vec<ChangePeer>> {
        let of_role = |role: PeerRole| {
            let peers = region.peers.iter();
            let fits = peers.filter(|peer| peer.role() == role && peer.id != leader);
            let fits: Vec<Peer> = fits.copied().collect();
            (!fits.is_empty()).then(|| fits[self.below(fits.len() as u64) as usize])
        };
        let voters = region.peers.iter();
        let voters = voters.filter(|peer| peer.role() == PeerRole::Voter).count();
        let one = |kind: ConfChangeType, peer: Peer| ChangePeer {
            peer: Some(peer),
            change_type: kind as i32,
        };
        use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        Some(match change {
            PeerChange::AddLearner => vec![one(AddLearnerNode, self.new_peer(region)?)],
            PeerChange::Promote => vec![one(AddNode, of_role(PeerRole::Learner)?)],
            PeerChange::Exchange => vec![
                one(AddNode, of_role(PeerRole::Learner)?),
                one(AddLearnerNode, of_role(PeerRole::Voter)?),
            ],
            PeerChange::RemoveLearner => vec![one(RemoveNode, of_role(PeerRole::Learner)?)],
            PeerChange::RemoveVoter if voters <= VOTERS_MIN => return None,
            PeerChange::RemoveVoter => vec![one(RemoveNode, of_role(PeerRole::Voter)?)],
            PeerChange::LeaveJoint => Vec::new(),
        })
    }

    /// Returns a peer without an id on a random store that has no replica.
    fn new_peer(&self, region: &Region) -> Option<Peer> {
        let mut scheduler = self.scheduler.lock();
        let has = |store: &u64| region.peers.iter().any(|peer| peer.store_id == *store);
        let free: Vec<u64> = scheduler
            .stores
            .keys()
            .copied()
            .filter(|store| !has(store) && !scheduler.lost_stores.contains(store))
            .collect();
        if free.is_empty() {
            return None;
        }
        let store_id = scheduler.fault_rng.pick(&free);
        Some(Peer {
            store_id,
            ..Peer::default()
        })
    }
}
