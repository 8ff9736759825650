//! Metrics of stores, regions and operators, which only the leader exports. Each scrape visits all
//! regions.

use super::backup::Backup;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use yadkv_metrics::{
    Error, IntCounterVec, IntGauge, IntGaugeVec, MetricRegistry, about, gauge_value,
};
use yadkv_placement_core::Overview;
use yadkv_placement_core::cluster::reports::StoreStatus;
use yadkv_placement_core::schedule::operator::{FinishedCounts, Status};
use yadkv_placement_core::service::query::overview::{RegionOverview, StoreOverview};
use yadkv_proto::metapb::PeerRole;

/// The heartbeat age at which a region counts as leaderless. Leaders report every minute.
const REPORT_AGE_MAX: Duration = Duration::from_secs(180);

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

    /// Updates the metrics, or clears them if this member is not the leader.
    pub fn update(&self, overview: Option<&Overview>) {
        self.backup.update(overview);
        let Some(overview) = overview else {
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
            self.stuck.set(0);
            self.safe_point_age.set(0);
            self.garbage.set(0);
            return;
        };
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
        self.update_regions(overview);
        self.update_operators(overview);
    }

    fn update_regions(&self, overview: &Overview) {
        let regions = &overview.regions;
        let count = |state: &str, count: usize| {
            let gauge = self.regions.with_label_values(&[state]);
            gauge.set(gauge_value(count));
        };
        count("all", regions.len());
        let live = live_stores(&overview.stores);
        let unresponsive = regions.iter().filter(|region| !has_leader(region, &live));
        count("without_leader", unresponsive.count());
        let down = regions.iter().filter(|region| !region.down.is_empty());
        count("with_down_peer", down.count());
        let lagging = regions.iter().filter(|region| !region.pending.is_empty());
        count("with_lagging_peer", lagging.count());
        let short = regions.iter();
        let short = short.filter(|region| region.region.peers.len() < overview.replicas as usize);
        count("with_missing_peer", short.count());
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

/// Returns the ids of the stores that are Up or being emptied.
fn live_stores(stores: &[StoreOverview]) -> BTreeSet<u64> {
    let live = |one: &&StoreOverview| one.status == StoreStatus::Up || one.status.is_draining();
    let live = stores.iter().filter(live);
    live.map(|one| one.store.id).collect()
}

/// Returns whether a region has a working leader, by the same test as `yadkv ctl`. A leader that
/// died with its quorum is never superseded by a newer heartbeat.
fn has_leader(region: &RegionOverview, heard: &BTreeSet<u64>) -> bool {
    let reported = region.reported;
    let reported = reported.is_some_and(|(_, age)| age <= REPORT_AGE_MAX);
    let leader = region.leader.as_ref();
    let leads = leader.is_some_and(|leader| heard.contains(&leader.store_id));
    let voters = region
        .region
        .peers
        .iter()
        .filter(|peer| matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter));
    let mut live = 0;
    let mut all = 0;
    for peer in voters {
        all += 1;
        live += usize::from(heard.contains(&peer.store_id));
    }
    reported && leads && 2 * live > all
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use yadkv_proto::id::Term;
    use yadkv_proto::metapb::{Peer, Region};

    fn region(leader: u64, age: u64) -> RegionOverview {
        let peer = |store_id| Peer {
            id: store_id,
            store_id,
            ..Peer::default()
        };
        RegionOverview {
            region: Arc::new(Region {
                peers: vec![peer(1), peer(2), peer(3)],
                ..Region::default()
            }),
            leader: Some(peer(leader)),
            reported: Some((Term(1), Duration::from_secs(age))),
            size_bytes: None,
            load: None,
            reads: None,
            flow: Default::default(),
            keys: None,
            pending: Vec::new(),
            down: Vec::new(),
            weight: 0.0,
            rule: None,
            replicas: None,
        }
    }

    #[test]
    fn an_unresponsive_leader_does_not_count() {
        let led = |leader, age, live: &[u64]| {
            has_leader(&region(leader, age), &live.iter().copied().collect())
        };
        assert!(led(1, 60, &[1, 2, 3]) && led(1, 60, &[1, 2]));
        assert!(!led(3, 60, &[1, 2]), "its store is gone");
        assert!(!led(1, 60, &[1, 4]), "the majority is gone");
        assert!(!led(1, 200, &[1, 2, 3]), "its heartbeat is stale");
        let unknown = RegionOverview {
            reported: None,
            ..region(1, 0)
        };
        assert!(!has_leader(&unknown, &[1, 2, 3].into()));
    }
}
