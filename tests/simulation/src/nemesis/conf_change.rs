//! Random membership changes of regions, sent directly to their leaders, which may reject them.
//!
//! No region drops below three voters, because one store may be down at any time. No change is made
//! while a store with lost disks is being replaced, because a voter that has not caught up could
//! cost the quorum.

use crate::event::StoreEvent;
use crate::fault::{Action, Change};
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
    pub(super) fn strike_members(&mut self) {
        let regions = self.regions();
        if regions.is_empty() {
            return;
        }
        let region = regions[self.below(regions.len() as u64) as usize];
        let mut at = Duration::ZERO;
        let second = [Change::Promote, Change::Exchange][self.below(2) as usize];
        for change in [Change::Learn, second, Change::Drop, Change::Remove] {
            if self.chance(150) {
                let stores = self.stores.len() as u64;
                let to = self.below(stores) as usize;
                self.later(at, Action::Transfer(region, to));
            }
            if !self.chance(150) {
                self.later(at, Action::Members(region, change));
            }
            at += match self.chance(300) {
                true => self.millis(1, 30),
                false => self.millis(30, 1500),
            };
        }
        if self.chance(300) {
            self.later(at, Action::Members(region, Change::Leave));
        }
        if self.chance(300) {
            let (store, dark) = (self.any_server(), self.millis(10, 400));
            let when = self.millis(0, at.as_millis() as u64 + 1);
            self.later(when, Action::PowerLoss(store, dark));
        }
    }

    pub(super) fn shorten_logs(&mut self) {
        for store in 0..self.stores.len() {
            let machine = Machine::Store(store);
            let mut scheduler = self.scheduler.lock();
            let life = scheduler.life(machine);
            schedule(
                &mut scheduler,
                machine,
                life,
                Duration::ZERO,
                StoreEvent::ShortenLogs,
            );
        }
    }

    pub(super) fn change_members(&mut self, region: u64, change: Change) {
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
        let life = scheduler.life(machine);
        let event = StoreEvent::ChangePeers(region, Box::new(task));
        schedule(&mut scheduler, machine, life, Duration::ZERO, event);
    }

    /// Returns the leader's store, its region descriptor and its peer id.
    fn led(&self, region: u64) -> Option<(usize, Region, u64)> {
        let store = self.leader(region)?;
        let view = self.stores[store].runs()?.directory.get(RegionId(region))?;
        Some((store, view.region().clone(), view.peer().id))
    }

    fn changes(&self, region: &Region, leader: u64, change: Change) -> Option<Vec<ChangePeer>> {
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
            Change::Learn => vec![one(AddLearnerNode, self.new_peer(region)?)],
            Change::Promote => vec![one(AddNode, of_role(PeerRole::Learner)?)],
            Change::Exchange => vec![
                one(AddNode, of_role(PeerRole::Learner)?),
                one(AddLearnerNode, of_role(PeerRole::Voter)?),
            ],
            Change::Drop => vec![one(RemoveNode, of_role(PeerRole::Learner)?)],
            Change::Remove if voters <= VOTERS_MIN => return None,
            Change::Remove => vec![one(RemoveNode, of_role(PeerRole::Voter)?)],
            Change::Leave => Vec::new(),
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
        let store_id = scheduler.dice.pick(&free);
        Some(Peer {
            store_id,
            ..Peer::default()
        })
    }
}
