//! Compound faults: timed sequences of [`Action`]s that each aim at one race.

use super::SPLIT_KEYS;
use crate::fault::Action;
use crate::fault::DirectOperation;
use crate::machine::Machine;
use crate::world::World;
use std::time::Duration;

impl World {
    /// Partitions two stores from each other while the third, which reaches both, restarts
    /// repeatedly.
    pub(super) fn compound_restarted_voter(&mut self) {
        let [one, other, voter] = self.pick_three_stores();
        let time = self.millis(2500, 4500);
        self.at_once(Action::Partition(
            Machine::Store(one),
            Machine::Store(other),
            time,
        ));
        let mut at = self.millis(900, 1200);
        for _ in 0..4 {
            let down = self.millis(5, 120);
            self.later(at, Action::Crash(Machine::Store(voter), down));
            at += self.millis(350, 900);
        }
    }

    /// Partitions two stores while the third is down. That store loses power when it returns and
    /// votes.
    pub(super) fn compound_vote(&mut self) {
        let [one, other, voter] = self.pick_three_stores();
        let time = self.millis(5000, 7000);
        self.at_once(Action::Partition(
            Machine::Store(one),
            Machine::Store(other),
            time,
        ));
        let down = self.millis(1700, 2400);
        self.at_once(Action::Crash(Machine::Store(voter), down));
        self.later(down + Duration::from_millis(50), Action::TrapVote(voter));
    }

    /// Starts leader transfers, delays their `MsgTimeoutNow`, and isolates the old leader.
    pub(super) fn compound_transfer(&mut self) {
        let [from, to, _] = self.pick_three_stores();
        self.at_once(Action::HoldTransfers(Duration::from_millis(30)));
        self.transfer_all(from, to);
        let (start, time) = (self.millis(850, 1500), self.millis(400, 1500));
        self.later(start, Action::Isolate(Machine::Store(from), time));
    }

    /// Transfers leadership away from a store that receives nothing, so that it remains a stale
    /// leader for about a second.
    pub(super) fn compound_deaf_leader(&mut self) {
        let [from, to, _] = self.pick_three_stores();
        let (deaf, time) = (Machine::Store(from), self.millis(800, 1500));
        for other in (0..self.stores.len()).filter(|other| *other != from) {
            self.at_once(Action::PartitionOneWay(Machine::Store(other), deaf, time));
        }
        self.transfer_all(from, to);
    }

    /// Transfers all leaders of one store to another.
    fn transfer_all(&mut self, from: usize, to: usize) {
        for region in self.regions() {
            if self.leader(region) == Some(from) {
                self.at_once(Action::Transfer(region, to));
            }
        }
    }

    /// Delays a leader's evaluated transaction commands while leadership moves away and back.
    pub(super) fn compound_delayed_commands(&mut self) {
        let [store, other, _] = self.pick_three_stores();
        let time = self.millis(500, 1300);
        self.at_once(Action::DelayCommands(Machine::Store(store), time));
        for region in self.regions() {
            if self.leader(region) == Some(store) {
                let (away, back) = (self.millis(20, 150), self.millis(350, 500));
                self.later(away, Action::Transfer(region, other));
                self.later(back, Action::Transfer(region, store));
            }
        }
    }

    /// Slows all log syncs and duplicates messages, then cuts the power. Anything acknowledged too
    /// early is lost.
    pub(super) fn compound_logs(&mut self) {
        let at = self.millis(200, 2000);
        self.at_once(Action::Noise(20, 500, 100, at));
        for store in 0..self.stores.len() {
            // Keep the delay below the point at which a worker blocks on a stalled sync.
            let stall = self.millis(20, 45);
            self.at_once(Action::SlowDisk(Machine::Store(store), stall, at));
        }
        for store in 0..self.stores.len() {
            let downtime = self.millis(10, 500);
            self.later(at, Action::PowerLoss(Machine::Store(store), downtime));
        }
    }

    /// Stalls a store's log disk and isolates it, so that its read threads keep running while other
    /// stores take over.
    pub(super) fn compound_reader(&mut self) {
        let [store, ..] = self.pick_three_stores();
        let (stall, time) = (self.millis(1500, 4000), self.millis(2500, 4500));
        if self.chance(850) {
            self.at_once(Action::SlowDisk(Machine::Store(store), stall, time));
        }
        if self.chance(300) {
            self.at_once(Action::SlowData(Machine::Store(store), time));
        }
        let start = self.millis(0, 200);
        self.later(start, Action::Isolate(Machine::Store(store), time));
    }

    /// Takes a leader down while the other stores apply slowly, so that clients reach a new leader
    /// that is behind.
    pub(super) fn compound_new_leader(&mut self) {
        let regions = self.regions();
        let region = self.below(regions.len() as u64) as usize;
        let Some(gone) = regions.get(region).and_then(|region| self.leader(*region)) else {
            return;
        };
        let time = self.millis(1800, 3500);
        for other in (0..self.stores.len()).filter(|other| *other != gone) {
            self.at_once(Action::SlowData(Machine::Store(other), time));
        }
        let delay = self.millis(100, 1000);
        let kind = self.below(2);
        self.later(
            delay,
            match kind {
                0 => Action::Crash(Machine::Store(gone), time),
                _ => Action::IsolateFully(Machine::Store(gone), time),
            },
        );
    }

    /// Splits regions while some stores apply slowly, then cuts the power or isolates a store.
    pub(super) fn compound_split(&mut self) {
        let time = self.millis(1800, 4000);
        for store in 0..self.stores.len() {
            if self.chance(400) {
                self.at_once(Action::SlowData(Machine::Store(store), time));
            }
        }
        for _ in 0..3 {
            let boundary = SPLIT_KEYS[self.below(SPLIT_KEYS.len() as u64) as usize];
            let at = self.millis(0, 600);
            self.later(at, Action::Split(boundary));
        }
        let (at, downtime) = (self.millis(20, 1500), self.millis(10, 600));
        match self.below(4) {
            0 => {}
            1 => {
                for store in 0..self.stores.len() {
                    let at = at + self.millis(0, 30);
                    self.later(at, Action::PowerLoss(Machine::Store(store), downtime));
                }
            }
            2 => {
                let [store, ..] = self.pick_three_stores();
                self.later(at, Action::PowerLoss(Machine::Store(store), downtime));
            }
            _ => {
                let [store, ..] = self.pick_three_stores();
                self.later(at, Action::Isolate(Machine::Store(store), time));
            }
        }
    }

    /// Stalls a leader's apply during a split. Clients write to the new region's leader while
    /// others still use the old one.
    pub(super) fn compound_unapplied_split(&mut self) {
        let boundary = [&b"c"[..], b"k", b"q"][self.below(3) as usize];
        let Some((store, _)) = self.leading(boundary) else {
            return;
        };
        let time = self.millis(2600, 4500);
        self.at_once(Action::StallApply(Machine::Store(store), time));
        self.at_once(Action::Split(boundary));
        let mut at = self.millis(1000, 1800);
        while at < time {
            let key = ["b", "a", "h", "i", "p"][self.below(5) as usize];
            let (operation, late) = match self.below(5) {
                0..=1 => (DirectOperation::Put, false),
                2 => (DirectOperation::Swap, true),
                3 => (DirectOperation::Get, true),
                _ => (DirectOperation::Get, false),
            };
            self.later(at, Action::DirectRequest(key, operation, late));
            at += self.millis(10, 120);
        }
    }

    /// Moves the PD leader's clock ahead and takes it down shortly afterwards.
    pub(super) fn compound_timestamps(&mut self) {
        let Some(leader) = self.pd_leader().map(Machine::Pd) else {
            return;
        };
        let (by, delay) = (2000 + self.below(4000) as i64, self.millis(5, 250));
        self.at_once(Action::StepClock(leader, by));
        self.later(Duration::from_secs(5), Action::StepClock(leader, -by));
        let (kind, time) = (self.below(3), self.millis(1500, 4000));
        self.later(
            delay,
            match kind {
                0 => Action::Crash(leader, time),
                1 => Action::PowerLoss(leader, time),
                _ => Action::IsolateFully(leader, time),
            },
        );
    }

    /// Keeps a store down until it needs snapshots, then crashes it or a sender during the
    /// transfer.
    pub(super) fn compound_laggard(&mut self) {
        let [store, other, _] = self.pick_three_stores();
        let away = self.millis(2500, 5000);
        let action = match self.below(3) {
            0 => Action::Crash(Machine::Store(store), away),
            1 => Action::PowerLoss(Machine::Store(store), away),
            _ => Action::IsolateFully(Machine::Store(store), away),
        };
        self.at_once(action);
        self.later(
            away.saturating_sub(Duration::from_millis(600)),
            Action::CompactLogs,
        );
        for _ in 0..self.below(3) {
            let at = away + self.millis(10, 1500);
            let downtime = self.millis(10, 500);
            let action = match self.below(4) {
                0 => Action::PowerLoss(Machine::Store(other), downtime),
                1 => Action::Crash(Machine::Store(store), downtime),
                _ => Action::PowerLoss(Machine::Store(store), downtime),
            };
            self.later(at, action);
        }
    }

    /// Keeps a PD member down until it needs a snapshot, then crashes it or another member during
    /// the transfer.
    pub(super) fn compound_member(&mut self) {
        let pds = self.pds.len() as u64;
        let (pd, other) = (self.below(pds) as usize, self.below(pds) as usize);
        let (machine, away) = (Machine::Pd(pd), self.millis(2000, 4500));
        let action = match self.below(3) {
            0 => Action::Crash(machine, away),
            1 => Action::PowerLoss(machine, away),
            _ => Action::IsolateFully(machine, away),
        };
        self.at_once(action);
        if self.chance(700) {
            let power_loss = self.chance(700);
            self.at_once(Action::TrapInstall(pd, power_loss));
        }
        if self.chance(500) {
            let (at, downtime) = (away + self.millis(10, 1000), self.millis(10, 1500));
            self.later(at, Action::PowerLoss(Machine::Pd(other), downtime));
        }
    }
}
