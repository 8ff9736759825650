//! Random region merges combined with faults. They are sent directly to the source's leader, which
//! may reject them.
//!
//! Only boundaries that the simulation splits at are merged away. Keyspace boundaries stay, as PD
//! would ensure.

use super::SPLIT_KEYS;
use crate::event::StoreEvent;
use crate::fault::Action;
use crate::fault::DirectOperation;
use crate::fault::PeerChange;
use crate::machine::Machine;
use crate::store::schedule;
use crate::workload::self_conflict;
use crate::world::World;
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::Region;
use yadkv_storage_core::raftstore::message::MergeTask;

impl World {
    /// Runs one to four merges, each possibly after a split and with a concurrent fault.
    pub(super) fn inject_merge(&mut self) {
        let mut at = Duration::ZERO;
        for _ in 0..=self.below(4) {
            let boundary = self.any_split_key();
            if self.chance(500) {
                self.later(at, Action::Split(boundary));
                at += self.millis(20, 900);
            }
            let left = self.chance(500);
            // The merge proceeds if both learners happen to be on the same store.
            if self.chance(200)
                && let Some((source, target)) = self.sides(boundary, left)
            {
                for id in [source.id, target.id] {
                    self.later(at, Action::ConfChange(id, PeerChange::AddLearner));
                }
                at += self.millis(100, 600);
            }
            self.later(at, Action::Merge(boundary, left));
            let soon = at + self.millis(0, 12);
            self.disturb_merge((boundary, left), at, soon);
            at += self.millis(0, 800);
        }
        if self.chance(300) {
            let at = at + self.millis(0, 2000);
            self.later(at, Action::CompactLogs);
        }
    }

    /// Usually injects a fault at about the time of a merge.
    fn disturb_merge(
        &mut self,
        (boundary, left): (&'static [u8], bool),
        at: Duration,
        soon: Duration,
    ) {
        let sides = self.sides(boundary, left);
        let (source, target) = sides.map_or((0, 0), |(source, target)| (source.id, target.id));
        match self.below(24) {
            // A change to the target makes the merge fail.
            0 => self.later(soon, Action::Split(self.any_split_key())),
            1..=3 => self.later(soon, Action::ConfChange(target, PeerChange::AddLearner)),
            4 => {
                let stores = self.stores.len() as u64;
                let to = self.below(stores) as usize;
                let moved = [source, target][self.below(2) as usize];
                self.later(soon, Action::Transfer(moved, to));
            }
            // A store with the source's log loses its applied state, and restarts after the source
            // is gone.
            5 | 15 | 16 => {
                let ([store, ..], downtime) = (self.pick_three_stores(), self.millis(50, 2000));
                let at = match self.below(2) {
                    0 => soon,
                    _ => at + self.millis(5, 90),
                };
                self.later(at, Action::PowerLoss(Machine::Store(store), downtime));
            }
            // A replica receives the source's last entries, but neither their commit nor anything
            // later.
            18..=23 => {
                let noise = Action::Noise(450, 0, 0, Duration::from_millis(40));
                for key in ["a", "b", "h", "i", "p"] {
                    let before = at.saturating_sub(self.millis(1, 4));
                    self.later(
                        before,
                        Action::DirectRequest(key, DirectOperation::Put, false),
                    );
                }
                self.later(at + self.millis(0, 3), noise);
            }
            6 => {
                let [store, ..] = self.pick_three_stores();
                let time = self.millis(500, 3000);
                self.later(soon, Action::IsolateFully(Machine::Store(store), time));
            }
            7 => {
                let downtime = self.millis(10, 400);
                for store in 0..self.stores.len() {
                    let at = soon + self.millis(0, 90);
                    self.later(at, Action::PowerLoss(Machine::Store(store), downtime));
                }
            }
            // A store loses contact with the source's leader but still follows the target.
            10..=14 => {
                let leader = self.leader(source).unwrap_or_default();
                let other = self
                    .pick_three_stores()
                    .into_iter()
                    .find(|other| *other != leader);
                let (one, other) = (Machine::Store(leader), other.map(Machine::Store));
                let time = self.millis(800, 4000);
                if let Some(other) = other {
                    self.later(soon, Action::Partition(one, other, time));
                }
            }
            8..=9 => {
                let [store, ..] = self.pick_three_stores();
                let time = self.millis(500, 3000);
                self.later(soon, Action::StallApply(Machine::Store(store), time));
            }
            _ => {}
        }
    }

    /// Stalls the source leader's apply during a merge. Clients write to the merged region's leader
    /// while others still use the old one.
    pub(super) fn compound_unapplied_merge(&mut self) {
        let (boundary, keys) = [
            (&b"c"[..], ["b", "h"]),
            (b"h", ["b", "h"]),
            (b"k", ["i", "p"]),
        ][self.below(3) as usize];
        let left = self.chance(500);
        let key = keys[usize::from(!left)];
        self.at_once(Action::Split(boundary));
        let Some((store, _)) = self.leading(key.as_bytes()) else {
            return;
        };
        let mut others = self
            .pick_three_stores()
            .into_iter()
            .filter(|other| *other != store);
        let [start, time] = [self.millis(300, 900), self.millis(1200, 3500)];
        if let (Some(other), Some((_, target))) = (others.next_back(), self.sides(boundary, left)) {
            self.later(start / 2, Action::Transfer(target.id, other));
        }
        self.later(start, Action::StallApply(Machine::Store(store), time));
        self.later(
            start + Duration::from_millis(1),
            Action::Merge(boundary, left),
        );
        let mut at = start + self.millis(5, 60);
        while at < start + time {
            let (operation, late) = match self.below(5) {
                0..=1 => (DirectOperation::Put, false),
                2 => (DirectOperation::Swap, true),
                _ => (DirectOperation::Get, true),
            };
            self.later(at, Action::DirectRequest(key, operation, late));
            at += self.millis(5, 60);
        }
    }

    /// Merges a region that has one reader into a region that has none.
    pub(super) fn compound_quiet_merge(&mut self) {
        let [start, end] = self_conflict::SPLIT_KEYS;
        self.at_once(Action::Split(start));
        let cut = self.millis(200, 600);
        self.later(cut, Action::Split(end));
        self.later(cut + self.millis(500, 1200), Action::Merge(end, true));
    }

    /// Asks the leader on one side of a boundary to merge its region into the other side.
    pub(crate) fn merge(&mut self, boundary: &[u8], left: bool) {
        let Some((source, target)) = self.sides(boundary, left) else {
            return;
        };
        let Some(store) = self.leader(source.id) else {
            return;
        };
        let id = RegionId(source.id);
        let task = MergeTask {
            epoch: source.region_epoch.unwrap_or_default(),
            target,
        };
        let machine = Machine::Store(store);
        let mut scheduler = self.scheduler.lock();
        let boot_id = scheduler.boot_id(machine);
        let event = StoreEvent::Merge(id, Box::new(task));
        schedule(&mut scheduler, machine, boot_id, Duration::ZERO, event);
    }

    /// Returns the source and target at a boundary, as their leaders know them. The source is the
    /// left region if `left` is set.
    fn sides(&self, boundary: &[u8], left: bool) -> Option<(Region, Region)> {
        let led = self.regions().into_iter().filter_map(|region| {
            let directory = &self.stores[self.leader(region)?].runs()?.store_state;
            Some(directory.regions.get(RegionId(region))?.region().clone())
        });
        let led: Vec<Region> = led.collect();
        let ends = led
            .iter()
            .find(|region| region.end_key == boundary)?
            .clone();
        let begins = led
            .iter()
            .find(|region| region.start_key == boundary)?
            .clone();
        Some(if left { (ends, begins) } else { (begins, ends) })
    }

    fn any_split_key(&self) -> &'static [u8] {
        SPLIT_KEYS[self.below(SPLIT_KEYS.len() as u64) as usize]
    }
}
