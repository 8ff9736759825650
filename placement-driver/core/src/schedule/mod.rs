//! Schedulers: pure functions from what the leader knows to what should change.
//!
//! *Place*: [`crate::member`] builds a [`View`] for each decision, every `schedule.interval`, and gives the wish to
//! [`operator::Operators`]; a region's leader hears of its operator in the answer to its next heartbeat.
//!
//! ```text
//! heartbeats ─▶ reports ─▶ ledger ─▶ replica_checker ─▶ operators ─▶ heartbeat answer
//!                            ▲   ├──▶ merge, busy ─────▶   │
//!                            │   └──▶ balance, relieve ▶   │
//!                            └─────────── counts ──────────┘
//! ```
//!
//! *Types to know*: [`View`], [`ledger::Ledger`], [`operator::Operator`].
//!
//! *Invariants*: the same view gives the same wish; a scheduler changes nothing itself. Right comes before even: repairs
//! may make stores uneven, balancing never puts replicas where fewer would be lost together before.
//!
//! *Next stop*: [`replica_checker`], then [`balance`].

pub mod balance;
pub mod budget;
pub mod busy;
pub mod hinder;
pub mod ledger;
pub mod merge;
pub mod operator;
pub mod place;
pub mod relieve;
pub mod replica_checker;
pub mod rules;
pub mod score;
pub mod step;
#[cfg(test)]
pub(crate) mod trial;
pub mod why;

use crate::config::ScheduleConfig;
use crate::region_map::RegionMap;
use crate::reports::{Condition, Reports, StoreReport};
use budget::Traffic;
use ledger::Ledger;
use operator::Operators;
use place::Places;
use rules::{Ruled, Rules};
use score::{Spread, Worth};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole, Region, Store};
use yadkv_proto::pdpb::StoreStats;
use yadkv_proto::storagepb::Rule;
use yadkv_proto::time::Moment;

/// How long a store that was silent, or has started anew, is sent no leaders: it may fall silent again, and has to catch up.
const SETTLE_TIME: Duration = Duration::from_secs(30);

/// What a slow store is to lead, as a part of what others do: so little that its last leader goes as well.
const SLOW_WEIGHT: f64 = 0.01;

/// Work of a store in a second, in gets, below which it does not matter who does it.
const LOAD_MIN: f64 = 1000.0;

/// What counts for the price of moved work: loads come and go, so stores may be a tenth apart, and more by what is moved.
pub const LOAD_COST: f64 = 4.0;

/// A store as schedulers see it.
#[derive(Clone, Debug, PartialEq)]
pub struct StoreView {
    /// How alive it is.
    pub condition: Condition,
    /// Whether its heartbeats arrive, which `condition` does not show for a store that is being emptied.
    pub is_responsive: bool,
    /// Bytes that new replicas may take; none if it is busy or data on it is damaged.
    pub room: u64,
    /// Whether its disk is nearly full.
    pub is_cramped: bool,
    /// Whether it refuses writes, or is behind with its work.
    pub is_busy: bool,
    /// Whether its disk is much slower than those of others: it leads nothing.
    pub is_slow: bool,
    /// Whether it was heard without a gap for long enough to be sent leaders.
    pub is_settled: bool,
    /// Bytes that it has for data, free or used: its weight.
    pub capacity: f64,
}

impl StoreView {
    /// As it reports itself.
    pub fn of(store: &Store, reports: &Reports, config: &ScheduleConfig, now: Moment) -> Self {
        let report = reports.of_store(StoreId(store.id));
        Self {
            condition: reports.condition(store, config, now),
            is_responsive: reports.silence(StoreId(store.id), now) <= config.store_disconnect_time,
            room: report.map_or(0, room),
            is_cramped: report.is_some_and(|report| is_cramped(&report.stats)),
            is_busy: report
                .is_some_and(|report| report.stats.is_busy || report.stats.is_apply_busy),
            is_slow: reports.is_slow(StoreId(store.id)),
            is_settled: report.is_none_or(|report| {
                report
                    .back
                    .is_none_or(|back| now.since(back) >= SETTLE_TIME)
            }),
            capacity: report.map_or(0.0, |report| report.capacity),
        }
    }

    /// Whether a new replica may come there.
    pub fn takes_replicas(&self) -> bool {
        self.condition == Condition::Up && self.room > 0
    }

    /// Whether it may be sent leaders.
    pub fn takes_leaders(&self) -> bool {
        self.condition == Condition::Up && !self.is_busy && !self.is_slow && self.is_settled
    }

    /// Whether its replicas are to be elsewhere.
    pub fn is_lost(&self) -> bool {
        !matches!(self.condition, Condition::Up | Condition::Disconnected)
    }
}

/// Free bytes that are left on the largest disk: what a store keeps back, and four snapshots of regions that are about to
/// be cut.
const ROOM_BYTES: u64 = 2 << 30;

/// Most free bytes of a disk that is nearly full; of smaller ones a tenth.
const CRAMPED_BYTES: u64 = 32 << 30;

fn is_cramped(stats: &StoreStats) -> bool {
    stats.available < CRAMPED_BYTES.min(stats.capacity / 10)
}

/// Bytes for new replicas: a twentieth of a small disk stays free.
fn room(report: &StoreReport) -> u64 {
    let stats = &report.stats;
    let healthy = !stats.is_busy && stats.damaged_regions_id.is_empty();
    let kept = ROOM_BYTES.min(stats.capacity / 20);
    if healthy {
        stats.available.saturating_sub(kept)
    } else {
        0
    }
}

/// A region as schedulers see it.
#[derive(Clone, Debug)]
pub struct RegionView {
    /// The descriptor.
    pub region: Arc<Region>,
    /// Its leader's store.
    pub leader: StoreId,
    /// Peers that should not lead: lagging, not heard, or with damaged data.
    pub unfit: Vec<PeerId>,
    /// Stores that say that their data of it is damaged.
    pub damaged: Vec<StoreId>,
}

impl RegionView {
    /// The peer on a store that may lead at once.
    pub fn heir(&self, store: StoreId) -> Option<Peer> {
        let fit = |peer: &&Peer| {
            peer.store_id == store.0
                && peer.role() == PeerRole::Voter
                && !self.unfit.contains(&PeerId(peer.id))
        };
        self.region.peers.iter().find(fit).copied()
    }

    /// The peer on a store, or what is wrong.
    pub fn peer_on(&self, store: StoreId) -> Result<Peer, String> {
        let mut peers = self.region.peers.iter();
        let found = peers.find(|peer| peer.store_id == store.0).copied();
        found.ok_or_else(|| format!("region {} has no peer on store {}", self.region.id, store.0))
    }

    /// The stores with a replica.
    pub fn stores(&self) -> Vec<StoreId> {
        let peers = self.region.peers.iter();
        peers.map(|peer| StoreId(peer.store_id)).collect()
    }
}

/// The stores as they are in this round.
#[derive(Clone, Debug, Default)]
pub struct Stores {
    /// All of them.
    pub by_id: BTreeMap<StoreId, StoreView>,
    /// Where they stand.
    pub places: Places,
    /// What people want of them.
    pub rules: Rules,
}

impl Stores {
    /// As they report themselves.
    pub fn of<'a>(
        stores: &BTreeMap<StoreId, Store>,
        rules: impl Iterator<Item = &'a Rule>,
        reports: &Reports,
        config: &ScheduleConfig,
        now: Moment,
    ) -> Self {
        let view =
            |(id, store): (&StoreId, &Store)| (*id, StoreView::of(store, reports, config, now));
        Self {
            by_id: stores.iter().map(view).collect(),
            places: Places::new(stores.values(), &config.levels),
            rules: Rules::new(rules, stores, config),
        }
    }
}

/// All that decisions are made by.
#[derive(Clone, Copy, Debug)]
pub struct Known<'a> {
    /// The regions.
    pub map: &'a RegionMap,
    /// What was heard of them.
    pub reports: &'a Reports,
    /// Where they will be.
    pub ledger: &'a Ledger,
    /// What they are asked to do.
    pub operators: &'a Operators,
    /// The stores.
    pub stores: &'a Stores,
    /// The settings.
    pub config: &'a ScheduleConfig,
}

/// What follows from what is known, for all decisions: true until an operator begins or ends.
#[derive(Debug)]
pub struct Sums {
    /// Leaders over the stores.
    pub leaders: Spread,
    /// Data over the stores.
    pub data: Spread,
    /// Work over the stores.
    pub load: Spread,
    /// What is under way.
    pub traffic: Traffic,
}

impl Sums {
    /// Sums up what is known.
    pub fn of(known: &Known<'_>) -> Self {
        let stores = known.stores.by_id.iter();
        let sharing = stores.filter(|(_, store)| !store.is_lost());
        let leaders = sharing.clone().map(|(id, store)| {
            let leaders = known.ledger.account(*id).led.len();
            let weight = if store.is_slow { SLOW_WEIGHT } else { 1.0 };
            (*id, leaders as f64, weight)
        });
        let load = sharing.clone().map(|(id, _)| {
            let load = known.ledger.account(*id).load;
            (*id, load as f64, 1.0)
        });
        let least = LOAD_MIN * sharing.clone().count() as f64;
        let data = sharing.filter(|(_, store)| store.capacity > 0.0);
        let data = data.map(|(id, store)| (*id, known.ledger.data(*id), store.capacity));
        Self {
            leaders: Spread::new(leaders),
            data: Spread::new(data),
            load: Spread::new(load).at_least(least),
            traffic: Traffic::of(known.operators, known.ledger),
        }
    }
}

/// What is known, and what follows from it.
#[derive(Clone, Debug)]
pub struct View<'a> {
    /// What it is made of.
    pub known: Known<'a>,
    sums: Arc<Sums>,
}

impl Deref for View<'_> {
    type Target = Sums;

    fn deref(&self) -> &Sums {
        &self.sums
    }
}

impl<'a> View<'a> {
    /// Sums up what is known.
    pub fn new(known: Known<'a>) -> Self {
        Self::with(known, Arc::new(Sums::of(&known)))
    }

    /// Of what was summed up before.
    pub fn with(known: Known<'a>, sums: Arc<Sums>) -> Self {
        Self { known, sums }
    }

    /// A store.
    pub fn store(&self, id: StoreId) -> Option<&'a StoreView> {
        self.known.stores.by_id.get(&id)
    }

    /// What it is worth that work goes from one store to another.
    pub fn relief(&self, from: StoreId, to: StoreId, work: f64) -> Worth {
        let worth = self.load.worth(from, to, work, LOAD_COST * work);
        worth.filter(|_| work > 0.0).unwrap_or_default()
    }

    /// A region whose leader has reported.
    pub fn region(&self, id: RegionId) -> Option<RegionView> {
        let region = self.known.map.by_id(id)?;
        let lead = self.known.reports.lead(id)?;
        let reports = self.known.reports;
        let is_damaged = |store: &StoreId| reports.is_damaged(*store, id);
        let stores = region.peers.iter().map(|peer| StoreId(peer.store_id));
        Some(RegionView {
            region: region.clone(),
            leader: StoreId(lead.peer.store_id),
            unfit: reports.unfit(region),
            damaged: stores.filter(is_damaged).collect(),
        })
    }

    /// What people want of a region, if they do.
    pub fn rule(&self, region: &Region) -> Option<&'a Ruled> {
        self.known.stores.rules.of(region)
    }

    /// Voters that a region is to have.
    pub fn replicas(&self, region: &Region) -> usize {
        let rule = self.rule(region);
        rule.map_or(self.known.config.replicas, |rule| rule.replicas) as usize
    }

    /// Learners that a region is to have.
    pub fn learners(&self, region: &Region) -> usize {
        self.rule(region).map_or(0, |rule| rule.learners) as usize
    }

    /// The rule that keeps voters of a region off a store.
    pub fn forbids(&self, region: &Region, store: StoreId) -> Option<&'a Ruled> {
        self.rule(region).filter(|rule| !rule.allows(store))
    }

    /// Where a region is to be led, of its replicas that can lead at once.
    pub fn preferred(&self, region: &RegionView) -> Option<(&'a Ruled, Vec<StoreId>)> {
        let rule = self.rule(&region.region)?;
        let leads = |store: &StoreId| {
            let takes = self.store(*store).is_some_and(StoreView::takes_leaders);
            takes && rule.prefers(*store) && region.heir(*store).is_some()
        };
        let stores: Vec<_> = region.stores().into_iter().filter(leads).collect();
        (!stores.is_empty()).then_some((rule, stores))
    }

    /// The rule that wants a region led by another replica than the one on a store.
    pub fn led_elsewhere(&self, region: &RegionView, store: StoreId) -> Option<&'a Ruled> {
        let (rule, stores) = self.preferred(region)?;
        (!stores.contains(&store)).then_some(rule)
    }

    /// Whether a new replica of a region may come to a store; if not, why.
    pub fn may_take(&self, region: &RegionView, store: StoreId) -> Result<(), String> {
        let Some(target) = self.store(store) else {
            return Err(format!("store {} does not exist: list the stores", store.0));
        };
        if region.peer_on(store).is_ok() {
            let id = region.region.id;
            return Err(format!("region {id} has a peer on store {}", store.0));
        }
        if target.condition != Condition::Up {
            let name = target.condition.name();
            return Err(format!(
                "store {} is {name}: choose one that is Up",
                store.0
            ));
        }
        if let Some(rule) = self.forbids(&region.region, store) {
            let (id, name) = (region.region.id, &rule.name);
            return Err(format!(
                "rule {name} keeps region {id} off store {}: change it first",
                store.0
            ));
        }
        match target.takes_replicas() {
            true => Ok(()),
            false => Err(format!(
                "store {} has no room left, is busy, or its data is damaged: choose another",
                store.0
            )),
        }
    }

    /// Those of these stores that live: replicas that are lost keep no place from others.
    pub fn living(&self, stores: &[StoreId]) -> Vec<StoreId> {
        let lives = |id: &&StoreId| self.store(**id).is_some_and(|store| !store.is_lost());
        stores.iter().filter(lives).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::pdpb::StoreStats;

    #[test]
    fn room_is_a_share_of_small_disks_and_bytes_on_large_ones() {
        const GIB: u64 = 1 << 30;
        let cases = [
            (10 * GIB, GIB, GIB / 2),
            (10 * GIB, GIB / 2, 0),
            (1000 * GIB, 3 * GIB, GIB),
            (1000 * GIB, 2 * GIB, 0),
            (0, 0, 0),
        ];
        for (capacity, available, expected) in cases {
            let mut reports = Reports::new(Moment(0));
            let stats = StoreStats {
                store_id: 1,
                capacity,
                available,
                ..Default::default()
            };
            reports.store(stats, Moment(0));
            let report = reports.of_store(StoreId(1)).expect("it has reported");
            assert_eq!(room(report), expected, "{available} of {capacity}");
        }
    }
}
