//! The scenarios of the scheduling simulator, and the metrics that rate PD's response.

use super::{Counted, Fleet, Report, ZONES, mix};
use std::collections::{BTreeMap, BTreeSet};
use yadkv_placement_core::{ScheduleConfig, StoreCommand};
use yadkv_proto::metapb::PeerRole;

/// A fleet has settled when no operator has run for this long.
const STABLE_MS: u64 = 70_000;
const AFTER_MS: u64 = 300_000;
/// The gets per second of a hot region. One region in [`HOT`] is hot, so hot regions get half of the load.
const HOT_GETS: u64 = 10_000;
const HOT: u64 = 100;
/// The time after which other regions become hot.
const HEAT_MS: u64 = 600_000;
/// A fleet that has not settled after this time fails.
const END_MS: u64 = 4 * 3_600_000;

/// A change to which PD must respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// The number of stores grows by an eighth.
    Join,
    /// A tenth of the stores are decommissioned.
    Drain,
    /// One store fails permanently.
    Loss,
    /// A whole zone fails permanently.
    Zone,
    /// Stores join whose capacities differ by up to a factor of eight.
    Skew,
    /// A store fails and returns every 40 s for ten minutes.
    Flap,
    /// Stores join, and PD restarts during the rebalancing.
    PdRestart,
    /// One region in a hundred gets half of the load, and the hot set changes after ten minutes.
    Hot,
}

impl Scenario {
    pub const ALL: [Self; 8] = [
        Self::Join,
        Self::Drain,
        Self::Loss,
        Self::Zone,
        Self::Skew,
        Self::Flap,
        Self::PdRestart,
        Self::Hot,
    ];

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Drain => "drain",
            Self::Loss => "loss",
            Self::Zone => "zone",
            Self::Skew => "skew",
            Self::Flap => "flap",
            Self::PdRestart => "office",
            Self::Hot => "hot",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.name() == name)
    }

    /// Runs the scenario on a new fleet.
    pub fn run(self, stores: u64, regions: u64) -> Report {
        let mut fleet = Fleet::new(stores, regions, ScheduleConfig::default());
        // The initial placement is not perfectly balanced.
        fleet.run_until_stable(STABLE_MS);
        let started = fleet.now_ms;
        fleet.counted = Counted::default();
        let ids: Vec<u64> = fleet.stores.keys().copied().collect();
        let joining = (stores / 8).max(1);
        match self {
            Self::Join | Self::PdRestart => {
                for number in 0..joining {
                    fleet.join(number % ZONES, 4 << 40);
                }
            }
            Self::Skew => {
                for number in 0..joining {
                    fleet.join(number % ZONES, (1 << 40) << (number % 4));
                }
            }
            Self::Drain => {
                for id in ids.iter().take((stores / 10).max(1) as usize) {
                    fleet.command(*id, StoreCommand::Remove);
                }
            }
            Self::Loss => fleet.kill(ids[0]),
            Self::Zone => {
                let lost = |id: &&u64| fleet.stores[*id].zone == 0;
                for id in ids.iter().filter(lost).copied().collect::<Vec<_>>() {
                    fleet.kill(id);
                }
            }
            Self::Flap => {
                for _ in 0..15 {
                    fleet.kill(ids[0]);
                    fleet.pass(25_000);
                    fleet.revive(ids[0]);
                    fleet.pass(15_000);
                }
            }
            Self::Hot => {
                let load = |seed: u64| {
                    move |id: u64| {
                        let is_hot = mix(id ^ mix(seed)).is_multiple_of(HOT);
                        [if is_hot { HOT_GETS } else { HOT_GETS / HOT }, 0]
                    }
                };
                fleet.set_load(load(1));
                fleet.pass(HEAT_MS);
                fleet.set_load(load(2));
            }
        }
        let least = fleet.minimum_bytes();
        if self == Self::PdRestart {
            fleet.pass(20_000);
            fleet.pd.restart(fleet.now_ms);
        }
        fleet.run_until_stable(STABLE_MS);
        let counted = fleet.counted;
        fleet.pass(AFTER_MS);
        let after =
            fleet.counted.copies + fleet.counted.transfers - counted.copies - counted.transfers;
        Report {
            name: self.name().into(),
            seconds: counted.last_ms.saturating_sub(started) as f64 / 1000.0,
            copies: counted.copies,
            surplus: if counted.copies > 0 {
                counted.bytes as f64 / least.max(1.0)
            } else {
                0.0
            },
            back: counted.back,
            transfers: counted.transfers,
            after,
            data: fleet.deviation(|row| row.bytes as f64, true),
            leaders: fleet.deviation(|_| 1.0, false),
            load: (self == Self::Hot).then(|| fleet.deviation(|row| row.gets as f64, false)),
            faults: fleet.faults(),
            violation: fleet.violation,
        }
    }
}

impl Fleet {
    /// Runs until PD has not scheduled anything for `quiet_ms`.
    pub(super) fn run_until_stable(&mut self, quiet_ms: u64) {
        let started = self.now_ms;
        let mut quiet_since = self.now_ms;
        while self.now_ms - quiet_since < quiet_ms {
            self.pass(1000);
            if !self.pd.running().is_empty() || self.counted.last_ms > quiet_since {
                quiet_since = self.now_ms;
            }
            if self.now_ms - started > END_MS {
                let running = self.pd.running();
                let running = running
                    .first()
                    .map(|one| (one.region.0, &one.reason, one.step()));
                let wrong = format!("scheduling does not settle: {running:?}");
                self.violation.get_or_insert(wrong);
                return;
            }
        }
    }

    /// Returns the zone and capacity of each store that should hold data.
    pub(super) fn sharing(&self) -> BTreeMap<u64, (u64, f64)> {
        let cluster = self.pd.member().cluster();
        let stays = |id: &u64| {
            let store = cluster.stores().get(&yadkv_proto::id::StoreId(*id));
            store.is_some_and(|store| store.state() == yadkv_proto::metapb::StoreState::Up)
        };
        let sharing = self
            .stores
            .iter()
            .filter(|(id, store)| store.is_alive && stays(id));
        sharing
            .map(|(id, store)| (*id, (store.zone, store.capacity as f64)))
            .collect()
    }

    /// Returns each store's fair share of the total in `has`. With `by_zone`, and while all zones
    /// exist, shares are computed within each zone.
    fn shares(
        &self,
        has: &BTreeMap<u64, f64>,
        by_capacity: bool,
        by_zone: bool,
    ) -> BTreeMap<u64, f64> {
        let sharing = self.sharing();
        let zones: BTreeSet<u64> = sharing.values().map(|(zone, _)| *zone).collect();
        let apart = by_zone && zones.len() as u64 == ZONES;
        let weight = |of: &(u64, f64)| if by_capacity { of.1 } else { 1.0 };
        let share = |(id, own): (&u64, &(u64, f64))| {
            let same = |zone: u64| !apart || zone == own.0;
            let weights: f64 = sharing.values().filter(|one| same(one.0)).map(weight).sum();
            let all = has.iter().filter(|(id, _)| same(self.stores[*id].zone));
            let all: f64 = all.map(|(_, has)| has).sum();
            (*id, all * weight(own) / weights)
        };
        sharing.iter().map(share).collect()
    }

    /// Returns the minimum bytes that must be copied to balance the fleet.
    fn minimum_bytes(&self) -> f64 {
        let used = self
            .stores
            .iter()
            .map(|(id, store)| (*id, store.used as f64));
        let used: BTreeMap<u64, f64> = used.collect();
        let shares = self.shares(&used, true, true);
        shares
            .iter()
            .map(|(id, share)| (share - used[id]).max(0.0))
            .sum()
    }

    /// Returns the lowest and highest relative deviation of a store from its share.
    fn deviation(&self, mass: impl Fn(&super::MockRegion) -> f64, data: bool) -> (f64, f64) {
        let mut has: BTreeMap<u64, f64> = self.sharing().keys().map(|id| (*id, 0.0)).collect();
        for row in self.regions.values() {
            let peers = row.region.peers.iter();
            for peer in peers.filter(|peer| data || peer.id == row.leader.id) {
                if let Some(sum) = has.get_mut(&peer.store_id) {
                    *sum += mass(row);
                }
            }
        }
        let shares = self.shares(&has, data, data);
        let off = has.iter().map(|(id, has)| has / shares[id] - 1.0);
        off.fold((f64::MAX, f64::MIN), |(low, high), off| {
            (low.min(off), high.max(off))
        })
    }

    /// Counts regions that lack exactly three live voters, or use fewer zones than they could.
    fn faults(&self) -> usize {
        let sharing = self.sharing();
        let zones: BTreeSet<u64> = sharing.values().map(|(zone, _)| *zone).collect();
        let bad = |row: &&super::MockRegion| {
            let peers = row.region.peers.iter();
            let voters: Vec<_> = peers
                .filter(|peer| peer.role() == PeerRole::Voter)
                .collect();
            let places = voters.iter().filter_map(|peer| sharing.get(&peer.store_id));
            let places: Vec<u64> = places.map(|(zone, _)| *zone).collect();
            let apart = places.iter().collect::<BTreeSet<_>>().len();
            places.len() != 3 || voters.len() != 3 || apart < zones.len().min(3)
        };
        self.regions.values().filter(bad).count()
    }
}
