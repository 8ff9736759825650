//! Scheduling decisions: pure functions from a [`View`] of the cluster to a proposed operator.
//!
//! An *operator* is a sequence of steps for one region, such as adding a learner or transferring
//! leadership. The *checkers* propose operators that repair and merge regions, and the *balancers*
//! propose operators that even out leaders, data and load. The scheduler service calls them every
//! `schedule.interval` and sends the steps to region leaders in heartbeat responses.
//!
//! ```text
//! heartbeats ─▶ projected load ─▶ checkers, balancers ─▶ operators ─▶ heartbeat responses
//!                     ▲                                      │
//!                     └──────────────────────────────────────┘
//! ```
//!
//! The same view always yields the same proposal. Safety takes priority over balance: a repair may
//! cause imbalance, but balancing never reduces the isolation of replicas.

pub mod balance;
pub mod checker;
pub mod dry_run;
pub mod explain;
pub mod layout;
pub mod operator;
pub mod projected_load;
pub mod rules;
pub mod score;
pub mod store_limit;
#[cfg(test)]
pub(crate) mod test_cluster;
pub mod topology;

use crate::cluster::region_map::RegionMap;
use crate::cluster::reports::{Reports, StoreReport, StoreStatus};
use crate::cluster::tuning::Tuning;
use crate::config::{ScheduleConfig, Timing};
use layout::{Layout, Misfit};
use operator::rates::{PeerChange, peer_changes};
use operator::{Operator, Operators};
use projected_load::ProjectedLoad;
use rules::{ResolvedRule, Rules};
use score::{Distribution, Score};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;
use store_limit::InFlight;
use topology::Topology;
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole, Region, Store};
use yadkv_proto::pdpb::StoreStats;
use yadkv_proto::placementpb::Scheduler;
use yadkv_proto::storagepb::Rule;
use yadkv_proto::time::Moment;

/// The leader weight of a slow store, low enough to evict even its last leader.
const SLOW_WEIGHT: f64 = 0.01;

/// Stands in for the weight 0, by which the scores cannot divide.
const WEIGHT_MIN: f64 = 1e-6;

/// The store load, in get-equivalents per second, below which imbalance is ignored.
const LOAD_MIN: f64 = 1000.0;

/// The cost factor for moving load. Load fluctuates, so stores may differ by a tenth plus the
/// amount moved.
pub const LOAD_COST: f64 = 4.0;

/// A store as the schedulers see it.
#[derive(Clone, Debug, PartialEq)]
pub struct StoreView {
    pub status: StoreStatus,
    /// True if its heartbeats arrive, which `status` does not show for a store that is being emptied.
    pub is_responsive: bool,
    /// The bytes available for new replicas; 0 if the store is busy or has corrupt data.
    pub free_bytes: u64,
    pub is_nearly_full: bool,
    /// True if the store rejects writes or has an apply backlog.
    pub is_busy: bool,
    /// True if its disk is much slower than the others, so that it gets no leaders.
    pub is_slow: bool,
    /// True if it has been connected for long enough to receive leaders.
    pub is_stable: bool,
    /// The free plus used bytes, which are its weight in data balancing.
    pub capacity: f64,
    /// True if an operator wants it to have no leaders.
    pub is_evicted: bool,
    /// An operator's factor on its share of leaders.
    pub leader_weight: f64,
    /// An operator's factor on its share of data.
    pub data_weight: f64,
    /// The limits on its replicas per minute, indexed by [`PeerChange`].
    pub rates: [Option<u32>; 2],
}

impl StoreView {
    pub fn of(
        store: &Store,
        reports: &Reports,
        config: &ScheduleConfig,
        timing: Timing,
        now: Moment,
    ) -> Self {
        let report = reports.store(StoreId(store.id));
        Self {
            status: reports.status(store, config, now),
            is_responsive: reports.heartbeat_age(StoreId(store.id), now)
                <= config.store_disconnect_time,
            free_bytes: report.map_or(0, free_bytes),
            is_nearly_full: report.is_some_and(|report| is_nearly_full(&report.stats)),
            is_busy: report
                .is_some_and(|report| report.stats.is_busy || report.stats.is_apply_busy),
            is_slow: reports.is_slow(StoreId(store.id)),
            is_stable: report.is_none_or(|report| {
                report
                    .reconnected_at
                    .is_none_or(|back| now.since(back) >= timing.stable_after)
            }),
            capacity: report.map_or(0.0, |report| report.capacity.bytes()),
            is_evicted: false,
            leader_weight: 1.0,
            data_weight: 1.0,
            rates: [None; 2],
        }
    }

    pub fn accepts_replicas(&self) -> bool {
        self.status == StoreStatus::Up && self.free_bytes > 0
    }

    pub fn accepts_leaders(&self) -> bool {
        self.status == StoreStatus::Up
            && !self.is_busy
            && !self.is_slow
            && !self.is_evicted
            && self.is_stable
    }

    /// Returns whether its replicas must be replaced on other stores.
    pub fn is_lost(&self) -> bool {
        self.status.is_lost()
    }
}

/// The space kept free on large disks: the store's own reserve plus four snapshots of full-size
/// regions.
const RESERVED_BYTES: u64 = 2 << 30;

/// A disk is nearly full below this many free bytes or a tenth of its capacity, whichever is less.
const NEARLY_FULL_BYTES: u64 = 32 << 30;

pub(crate) fn is_nearly_full(stats: &StoreStats) -> bool {
    stats.available < NEARLY_FULL_BYTES.min(stats.capacity / 10)
}

/// Returns the bytes available for new replicas. A twentieth of a small disk stays free.
fn free_bytes(report: &StoreReport) -> u64 {
    let stats = &report.stats;
    let healthy = !stats.is_busy && stats.damaged_regions_id.is_empty();
    let kept = RESERVED_BYTES.min(stats.capacity / 20);
    if healthy {
        stats.available.saturating_sub(kept)
    } else {
        0
    }
}

/// A region as the schedulers see it.
#[derive(Clone, Debug)]
pub struct RegionView {
    pub region: Arc<Region>,
    pub leader: StoreId,
    /// The peers that are lagging, down or corrupt.
    pub unhealthy: Vec<PeerId>,
    /// The stores that report their replica as corrupt.
    pub corrupt: Vec<StoreId>,
}

impl RegionView {
    /// Returns the peer on `store` if it is a healthy voter.
    pub fn transferee(&self, store: StoreId) -> Option<Peer> {
        let fit = |peer: &&Peer| {
            peer.store_id == store.0
                && peer.role() == PeerRole::Voter
                && !self.unhealthy.contains(&PeerId(peer.id))
        };
        self.region.peers.iter().find(fit).copied()
    }

    pub fn peer_on(&self, store: StoreId) -> Result<Peer, String> {
        let mut peers = self.region.peers.iter();
        let found = peers.find(|peer| peer.store_id == store.0).copied();
        found.ok_or_else(|| format!("region {} has no peer on store {}", self.region.id, store.0))
    }

    pub fn stores(&self) -> Vec<StoreId> {
        let peers = self.region.peers.iter();
        peers.map(|peer| StoreId(peer.store_id)).collect()
    }
}

/// The stores as of the start of a scheduler pass.
#[derive(Clone, Debug, Default)]
pub struct Stores {
    pub by_id: BTreeMap<StoreId, StoreView>,
    pub topology: Topology,
    pub rules: Rules,
    /// The schedulers that an operator has paused.
    pub paused: BTreeSet<Scheduler>,
    /// True if the cluster's total load has just changed, so that some regions have yet to report theirs.
    pub is_load_changing: bool,
    /// True if some repairs have yet to start, so that the projected data of the stores is not final.
    pub has_waiting_repairs: bool,
}

impl Stores {
    pub fn of<'a>(
        stores: &BTreeMap<StoreId, Store>,
        rules: impl Iterator<Item = &'a Rule>,
        reports: &Reports,
        config: &ScheduleConfig,
        timing: Timing,
        now: Moment,
    ) -> Self {
        let view = |(id, store): (&StoreId, &Store)| {
            (*id, StoreView::of(store, reports, config, timing, now))
        };
        Self {
            by_id: stores.iter().map(view).collect(),
            topology: Topology::new(stores.values(), &config.levels),
            rules: Rules::new(rules, stores, config),
            ..Self::default()
        }
    }

    /// Applies an operator's adjustments.
    #[must_use]
    pub fn tuned(mut self, tuning: &Tuning, now_ms: u64) -> Self {
        use Scheduler::{BalanceData, BalanceLeaders, BalanceLoad, EvictLeaders};
        self.paused = [BalanceData, BalanceLeaders, BalanceLoad, EvictLeaders].into();
        self.paused
            .retain(|scheduler| tuning.pause(*scheduler, now_ms).is_some());
        let evicts = !self.paused.contains(&EvictLeaders);
        for (id, store) in &mut self.by_id {
            store.is_evicted = evicts && tuning.evicts_leaders(*id);
            [store.leader_weight, store.data_weight] =
                tuning.weights(*id).map(|weight| weight.max(WEIGHT_MIN));
            store.rates = tuning.rates(*id);
        }
        self
    }
}

/// The inputs of all scheduling decisions.
#[derive(Clone, Copy, Debug)]
pub struct Inputs<'a> {
    pub map: &'a RegionMap,
    pub reports: &'a Reports,
    pub projected: &'a ProjectedLoad,
    pub operators: &'a Operators,
    pub stores: &'a Stores,
    pub config: &'a ScheduleConfig,
}

/// Aggregates of the inputs, valid until an operator starts or finishes.
#[derive(Clone, Debug)]
pub struct Totals {
    pub leaders: Distribution,
    pub data: Distribution,
    pub load: Distribution,
    pub in_flight: InFlight,
}

impl Totals {
    pub fn of(inputs: &Inputs<'_>) -> Self {
        let stores = inputs.stores.by_id.iter();
        let sharing = stores.filter(|(_, store)| !store.is_lost());
        let leaders = sharing.clone().map(|(id, store)| {
            let leaders = inputs.projected.store(*id).leaders.len();
            let weight = if store.is_evicted {
                WEIGHT_MIN
            } else if store.is_slow {
                SLOW_WEIGHT * store.leader_weight
            } else {
                store.leader_weight
            };
            (*id, leaders as f64, weight)
        });
        let load = sharing.clone().map(|(id, _)| {
            let load = inputs.projected.store(*id).load;
            (*id, load as f64, 1.0)
        });
        let least = LOAD_MIN * sharing.clone().count() as f64;
        let data = sharing.filter(|(_, store)| store.capacity > 0.0);
        let data = data.map(|(id, store)| {
            (
                *id,
                inputs.projected.data(*id),
                store.capacity * store.data_weight,
            )
        });
        Self {
            leaders: Distribution::new(leaders),
            data: Distribution::new(data),
            load: Distribution::new(load).at_least(least),
            in_flight: InFlight::of(inputs.operators, inputs.projected),
        }
    }
}

/// The scheduling inputs with their aggregates.
#[derive(Clone, Debug)]
pub struct View<'a> {
    pub inputs: Inputs<'a>,
    totals: Arc<Totals>,
}

impl Deref for View<'_> {
    type Target = Totals;

    fn deref(&self) -> &Totals {
        &self.totals
    }
}

impl<'a> View<'a> {
    pub fn new(inputs: Inputs<'a>) -> Self {
        Self::with(inputs, Arc::new(Totals::of(&inputs)))
    }

    /// Creates a view with cached aggregates.
    pub fn with(inputs: Inputs<'a>, totals: Arc<Totals>) -> Self {
        Self { inputs, totals }
    }

    pub fn store(&self, id: StoreId) -> Option<&'a StoreView> {
        self.inputs.stores.by_id.get(&id)
    }

    /// Returns whether a scheduler is enabled and not paused.
    pub fn is_running(&self, scheduler: Scheduler) -> bool {
        self.inputs.config.enables(scheduler) && !self.inputs.stores.paused.contains(&scheduler)
    }

    /// Rates a layout for a region.
    pub fn misfit(&self, region: &Region, layout: &Layout) -> Misfit {
        layout.misfit(self.rule(region), &self.inputs.stores.topology)
    }

    /// Returns whether a store's rate limit allows one more change. Nothing delays the removal of replicas
    /// from a store that is down or being emptied.
    pub fn is_within_rate(&self, id: StoreId, change: PeerChange) -> bool {
        let store = self.store(id).filter(|store| !store.is_lost());
        let rate = store.and_then(|store| store.rates[change as usize]);
        rate.is_none_or(|rate| self.inputs.operators.recent().count(id, change) < rate as usize)
    }

    /// Returns whether the rate limits of all its stores allow an operator.
    pub fn is_within_rates(&self, operator: &Operator) -> bool {
        peer_changes(&operator.steps).all(|(store, change)| self.is_within_rate(store, change))
    }

    /// Scores moving the load `work` between two stores.
    pub fn score_load(&self, from: StoreId, to: StoreId, work: f64) -> Score {
        let score = self.load.score(from, to, work, LOAD_COST * work);
        score.filter(|_| work > 0.0).unwrap_or_default()
    }

    /// Returns a region if its leader has reported.
    pub fn region(&self, id: RegionId) -> Option<RegionView> {
        let region = self.inputs.map.by_id(id)?;
        let report = self.inputs.reports.region(id)?;
        let reports = self.inputs.reports;
        let is_corrupt = |store: &StoreId| reports.is_corrupt(*store, id);
        let stores = region.peers.iter().map(|peer| StoreId(peer.store_id));
        Some(RegionView {
            region: region.clone(),
            leader: StoreId(report.leader.store_id),
            unhealthy: reports.unhealthy_peers(region),
            corrupt: stores.filter(is_corrupt).collect(),
        })
    }

    /// Returns the placement rule that covers a region.
    pub fn rule(&self, region: &Region) -> Option<&'a ResolvedRule> {
        self.inputs.stores.rules.of(region)
    }

    /// Returns the required number of voters.
    pub fn replicas(&self, region: &Region) -> usize {
        let rule = self.rule(region);
        rule.map_or(self.inputs.config.replicas, |rule| rule.replicas) as usize
    }

    /// Returns the required number of learners.
    pub fn learners(&self, region: &Region) -> usize {
        self.rule(region).map_or(0, |rule| rule.learners) as usize
    }

    /// Returns the rule that forbids a voter of the region on `store`.
    pub fn forbids(&self, region: &Region, store: StoreId) -> Option<&'a ResolvedRule> {
        self.rule(region).filter(|rule| !rule.allows_voter(store))
    }

    /// Returns the region's rule and those of its preferred leader stores that can lead now.
    pub fn preferred_leaders(
        &self,
        region: &RegionView,
    ) -> Option<(&'a ResolvedRule, Vec<StoreId>)> {
        let rule = self.rule(&region.region)?;
        let leads = |store: &StoreId| {
            let accepts = self.store(*store).is_some_and(StoreView::accepts_leaders);
            accepts && rule.prefers_leader(*store) && region.transferee(*store).is_some()
        };
        let stores: Vec<_> = region.stores().into_iter().filter(leads).collect();
        (!stores.is_empty()).then_some((rule, stores))
    }

    /// Returns the rule that prefers another available leader over `store`.
    pub fn forbids_leader(&self, region: &RegionView, store: StoreId) -> Option<&'a ResolvedRule> {
        let (rule, stores) = self.preferred_leaders(region)?;
        (!stores.contains(&store)).then_some(rule)
    }

    /// Checks that `store` may receive a new voter of the region.
    pub fn check_target(&self, region: &RegionView, store: StoreId) -> Result<(), String> {
        self.check_receiver(region, store)?;
        match self.forbids(&region.region, store) {
            Some(rule) => Err(format!(
                "rule {} does not allow region {} on store {}: change the rule first",
                rule.name, region.region.id, store.0
            )),
            None => Ok(()),
        }
    }

    /// Checks that `store` can take a new replica of the region, whatever its rule says.
    pub fn check_receiver(&self, region: &RegionView, store: StoreId) -> Result<(), String> {
        let Some(target) = self.store(store) else {
            return Err(format!("store {} does not exist: list the stores", store.0));
        };
        if region.peer_on(store).is_ok() {
            let id = region.region.id;
            return Err(format!(
                "region {id} already has a peer on store {}",
                store.0
            ));
        }
        if target.status != StoreStatus::Up {
            let name = target.status.name();
            return Err(format!(
                "store {} is {name}: choose one that is Up",
                store.0
            ));
        }
        if target.accepts_replicas() {
            Ok(())
        } else {
            Err(format!(
                "store {} is full, busy or has corrupt data: choose another",
                store.0
            ))
        }
    }

    /// Returns a region's layout without the lost stores, whose replicas do not count for isolation.
    pub fn live_layout(&self, region: &Region) -> Layout {
        let is_live = |id: &StoreId| self.store(*id).is_some_and(|store| !store.is_lost());
        let mut layout = Layout::of(region);
        layout.voters.retain(is_live);
        layout.learners.retain(is_live);
        layout
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::pdpb::StoreStats;

    #[test]
    fn reserved_space_is_a_capped_fraction_of_the_disk() {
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
            reports.record_store(stats, Moment(0));
            let report = reports.store(StoreId(1)).expect("it has reported");
            assert_eq!(free_bytes(report), expected, "{available} of {capacity}");
        }
    }
}
