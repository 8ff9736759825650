//! Metrics of stores, regions and operators, which only the leader exports. Each scrape visits all
//! regions.

use super::backup::Backup;
use parking_lot::Mutex;
use std::sync::Arc;
use yadkv_doctor::facts::ClusterFacts;
use yadkv_doctor::health::RegionCounts;
use yadkv_metrics::{
    Error, IntCounterVec, IntGauge, IntGaugeVec, MetricRegistry, about, gauge_value,
};
use yadkv_placement_core::Overview;
use yadkv_placement_core::cluster::reports::StoreStatus;
use yadkv_placement_core::schedule::operator::{FinishedCounts, Status};

/// The cluster-wide metrics. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Cluster {
    stores: IntGaugeVec,
    regions: IntGaugeVec,
    replicas: IntGaugeVec,
    leaders: IntGaugeVec,
    imbalance: IntGaugeVec,
    stuck: IntGauge,
    safe_point_age: IntGauge,
    gc_blocked: IntGauge,
    garbage: IntGauge,
    backup: Backup,
    running: IntGaugeVec,
    ended: IntCounterVec,
    /// The operator counts that have already been exported.
    counted: Arc<Mutex<FinishedCounts>>,
}

const STATUSES: [StoreStatus; 6] = [
    StoreStatus::Up,
    StoreStatus::Disconnected,
    StoreStatus::Down,
    StoreStatus::Draining,
    StoreStatus::Offline,
    StoreStatus::Tombstone,
];

impl Cluster {
    pub fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        let gauges =
            |name, what, question, label| meters.gauges(about(name, what, question), label);
        Ok(Self {
            stores: gauges("stores", "Stores, by state.", "Is a store down?", "state")?,
            regions: gauges(
                "regions",
                "Regions, by state: without a live leader or quorum, with a down peer, with a \
                 lagging peer, or under-replicated. A region can be in several.",
                "Is data unavailable, or one failure away from it?",
                "state",
            )?,
            replicas: gauges(
                "store_replicas",
                "Replicas, by store id.",
                "Are replicas spread evenly?",
                "store",
            )?,
            leaders: gauges(
                "store_leaders",
                "Region leaders, by store id.",
                "Are leaders, and with them requests, spread evenly?",
                "store",
            )?,
            imbalance: gauges(
                "uneven_percent",
                "Deviation of the stores from their fair shares of leaders, data and load.",
                "Is the cluster imbalanced?",
                "what",
            )?,
            stuck: meters.gauge(about(
                "stuck_regions",
                "Regions that need a new replica which no store can take.",
                "Does the cluster need another store?",
            ))?,
            safe_point_age: meters.gauge(about(
                "safe_point_age_seconds",
                "Age of the GC safe point. MVCC versions superseded since then are retained.",
                "Is garbage collection blocked?",
            ))?,
            gc_blocked: meters.gauge(about(
                "gc_blocked",
                "1 if a barrier or a transaction holds the GC safe point back beyond gc.life.",
                "Is the safe point older than it should be?",
            ))?,
            garbage: meters.gauge(about(
                "garbage_rows",
                "Approximate number of old MVCC versions and other garbage rows in all regions.",
                "Is garbage accumulating?",
            ))?,
            running: gauges(
                "operators",
                "Running operators: leader transfers, replica moves and merges.",
                "Is the cluster being rebalanced or repaired?",
                "status",
            )?,
            ended: meters.counters(
                about(
                    "operators_ended_total",
                    "Finished operators, by status.",
                    "Do operators succeed?",
                ),
                "status",
            )?,
            backup: Backup::new(meters)?,
            counted: Arc::default(),
        })
    }

    /// Clears the metrics, because this member is not the leader.
    pub fn clear(&self) {
        self.backup.update(None);
        for gauges in [
            &self.stores,
            &self.regions,
            &self.replicas,
            &self.leaders,
            &self.imbalance,
            &self.running,
        ] {
            gauges.reset();
        }
        for gauge in [
            &self.stuck,
            &self.safe_point_age,
            &self.gc_blocked,
            &self.garbage,
        ] {
            gauge.set(0);
        }
    }

    /// Updates the metrics. Those that judge the cluster's health come from `facts`, as the doctor's findings do.
    pub fn update(&self, overview: &Overview, facts: &ClusterFacts) {
        self.backup.update(Some(overview));
        for status in STATUSES {
            let stores = overview.stores.iter();
            let count = stores.filter(|store| store.status == status).count();
            let gauge = self.stores.with_label_values(&[status.name()]);
            gauge.set(gauge_value(count));
        }
        self.replicas.reset();
        self.leaders.reset();
        let gone = |status| status == StoreStatus::Tombstone;
        for store in overview.stores.iter().filter(|one| !gone(one.status)) {
            let id = [store.store.id.to_string()];
            self.replicas
                .with_label_values(&id)
                .set(gauge_value(store.regions));
            self.leaders
                .with_label_values(&id)
                .set(gauge_value(store.leaders));
        }
        let percent = |part: f64| (100.0 * part).round() as i64;
        let imbalance = &overview.imbalance;
        let parts = [
            ("leaders", imbalance.leaders),
            ("data", imbalance.data),
            ("load", imbalance.load),
        ];
        for (what, part) in parts {
            self.imbalance.with_label_values(&[what]).set(percent(part));
        }
        self.stuck.set(gauge_value(overview.stuck.len()));
        let age = i64::try_from(overview.gc.age.as_secs());
        self.safe_point_age.set(age.unwrap_or(i64::MAX));
        let garbage = i64::try_from(overview.gc.garbage);
        self.garbage.set(garbage.unwrap_or(i64::MAX));
        let is_held = facts.gc.as_ref().is_some_and(|gc| gc.held_by.is_some());
        self.gc_blocked.set(is_held.into());
        self.update_regions(facts.regions);
        self.update_operators(overview);
    }

    fn update_regions(&self, regions: RegionCounts) {
        for (state, count) in [
            ("all", regions.all),
            ("without_leader", regions.no_leader),
            ("with_down_peer", regions.down),
            ("with_lagging_peer", regions.pending),
            ("with_missing_peer", regions.undersized),
        ] {
            self.regions
                .with_label_values(&[state])
                .set(gauge_value(count));
        }
    }

    fn update_operators(&self, overview: &Overview) {
        let running = overview.operators.iter();
        let running = running.filter(|operator| operator.status == Status::Running);
        let gauge = self.running.with_label_values(&["running"]);
        gauge.set(gauge_value(running.count()));
        let before = std::mem::replace(&mut *self.counted.lock(), overview.finished);
        let counts = [
            ("success", overview.finished.success, before.success),
            ("cancel", overview.finished.cancel, before.cancel),
            ("timeout", overview.finished.timeout, before.timeout),
        ];
        for (status, now, before) in counts {
            // The counts restart at zero in every leader term.
            let new = now.checked_sub(before).unwrap_or(now);
            self.ended.with_label_values(&[status]).inc_by(new);
        }
    }
}
