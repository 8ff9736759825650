//! A model cluster for scheduler unit tests.

use super::operator::{Operator, Operators};
use super::projected_load::{ProjectedLoad, ProjectedRegion};
use super::{Inputs, Stores, View};
use crate::cluster::region_map::RegionMap;
use crate::cluster::reports::{Reports, StoreStatus};
use crate::cluster::tuning::Tuning;
use crate::config::ScheduleConfig;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{
    NodeState, Peer, PeerRole, Region, RegionEpoch, Store, StoreLabel, StoreState,
};
use yadkv_proto::pdpb::{PeerStats, RegionHeartbeatRequest, StoreStats};
use yadkv_proto::placementpb::{Tune, tune};
use yadkv_proto::storagepb::{Place, Rule};
use yadkv_proto::time::Moment;
use yadkv_proto::work::Counts;

/// The free space of every store.
pub(crate) const DISK_BYTES: u64 = 1 << 40;

/// Store and region ids start at 1.
pub(crate) struct TestCluster {
    pub(crate) stores: BTreeMap<StoreId, Store>,
    pub(crate) regions: Vec<Region>,
    /// Each region's leader store and its size, if known.
    pub(crate) leaders: Vec<(u64, Option<u64>)>,
    pub(crate) stats: BTreeMap<u64, StoreStats>,
    pub(crate) rules: Vec<Rule>,
    /// Gets per second, by region.
    pub(crate) loads: BTreeMap<u64, u64>,
    /// The stores whose peers are reported as down.
    pub(crate) down: Vec<u64>,
    pub(crate) config: ScheduleConfig,
    pub(crate) operators: Operators,
    pub(crate) next_id: u64,
    map: RegionMap,
    reports: Reports,
    ledger: ProjectedLoad,
    seen: Stores,
    tuning: Tuning,
}

/// Creates `count` stores on separate hosts.
pub(crate) fn stores(count: u64) -> BTreeMap<StoreId, Store> {
    let store = |id| Store {
        id,
        address: format!("h{id}:20160"),
        ..Store::default()
    };
    (1..=count).map(|id| (StoreId(id), store(id))).collect()
}

impl TestCluster {
    /// Creates a cluster of live stores on separate hosts.
    pub(crate) fn new(stores: u64) -> Self {
        let stats = |id| StoreStats {
            store_id: id,
            capacity: DISK_BYTES,
            available: DISK_BYTES,
            ..StoreStats::default()
        };
        Self {
            stores: self::stores(stores),
            regions: Vec::new(),
            leaders: Vec::new(),
            rules: Vec::new(),
            loads: BTreeMap::new(),
            stats: (1..=stores).map(|id| (id, stats(id))).collect(),
            down: Vec::new(),
            config: ScheduleConfig::default(),
            operators: Operators::default(),
            next_id: 100,
            map: RegionMap::default(),
            reports: Reports::new(Moment(0)),
            ledger: ProjectedLoad::default(),
            seen: Stores::default(),
            tuning: Tuning::default(),
        }
    }

    /// Creates a cluster whose rule wants a learner on the last store, and the voters on the others.
    pub(crate) fn with_remote_learner(stores: u64) -> Self {
        let mut cluster = Self::new(stores);
        cluster.label(stores, "zone", "remote");
        cluster.rules.push(Rule {
            name: "far".into(),
            learners: 1,
            learner_stores: vec![Place {
                level: "zone".into(),
                values: vec!["remote".into()],
            }],
            ..Rule::default()
        });
        cluster
    }

    /// Adds a region with voters on `stores`, led by the first.
    pub(crate) fn add_region(&mut self, stores: &[u64], bytes: Option<u64>) {
        let roles: Vec<_> = stores
            .iter()
            .map(|store| (*store, PeerRole::Voter))
            .collect();
        self.add_region_with_roles(&roles, bytes);
    }

    /// Adds a region with the given roles. A peer's id is its store id plus 10.
    pub(crate) fn add_region_with_roles(&mut self, peers: &[(u64, PeerRole)], bytes: Option<u64>) {
        let peer = |(store_id, role): &(u64, PeerRole)| Peer {
            id: store_id + 10,
            store_id: *store_id,
            role: *role as i32,
            ..Peer::default()
        };
        self.regions.push(Region {
            id: self.regions.len() as u64 + 1,
            peers: peers.iter().map(peer).collect(),
            region_epoch: Some(RegionEpoch {
                conf_ver: 1,
                version: 1,
            }),
            ..Region::default()
        });
        self.leaders.push((peers[0].0, bytes));
    }

    pub(crate) fn label(&mut self, store: u64, key: &str, value: &str) {
        let store = self
            .stores
            .get_mut(&StoreId(store))
            .expect("invariant: it exists");
        store.labels.push(StoreLabel {
            key: key.into(),
            value: value.into(),
        });
    }

    pub(crate) fn set_status(&mut self, store: u64, status: StoreStatus) {
        let known = self
            .stores
            .get_mut(&StoreId(store))
            .expect("invariant: it exists");
        known.set_state(match status {
            StoreStatus::Offline | StoreStatus::Draining => StoreState::Offline,
            StoreStatus::Tombstone => StoreState::Tombstone,
            _ => StoreState::Up,
        });
        known.set_node_state(match status {
            StoreStatus::Draining => NodeState::Preparing,
            _ => NodeState::Serving,
        });
        if matches!(status, StoreStatus::Disconnected | StoreStatus::Down) {
            self.stats.remove(&store);
            if status == StoreStatus::Down {
                self.config.store_dead_time = Duration::from_secs(60);
            }
        }
    }

    /// Builds the view that the PD leader would have.
    pub(crate) fn view(&mut self) -> View<'_> {
        let now = Moment(0).after(Duration::from_secs(100));
        let count = self.regions.len();
        let boundary = |at: usize| match at {
            0 => Bytes::new(),
            at if at == count => Bytes::new(),
            at => Bytes::from(format!("{at:09}")),
        };
        for (at, region) in self.regions.iter_mut().enumerate() {
            region.start_key = boundary(at);
            region.end_key = boundary(at + 1);
        }
        self.map = RegionMap::load(self.regions.clone()).expect("the regions tile");
        self.reports = Reports::new(Moment(0));
        // Slow-store detection needs three heartbeats.
        for stats in self.stats.values().cycle().take(3 * self.stats.len()) {
            self.reports.record_store(stats.clone(), now);
        }
        for (region, (leader, bytes)) in self.regions.iter().zip(&self.leaders) {
            let peers = || region.peers.iter().copied();
            let unresponsive = peers().filter(|peer| self.down.contains(&peer.store_id));
            let mut heartbeat = RegionHeartbeatRequest {
                region: Some(region.clone()),
                leader: peers().find(|peer| peer.store_id == *leader),
                term: 6,
                approximate_kv_size: bytes.map_or(0, |bytes| bytes.max(1)),
                down_peers: unresponsive
                    .map(|peer| PeerStats {
                        peer: Some(peer),
                        down_seconds: 5,
                    })
                    .collect(),
                ..RegionHeartbeatRequest::default()
            };
            let gets = self.loads.get(&region.id).copied().unwrap_or(0);
            let counts = Counts {
                reads: 60 * gets,
                ..Counts::default()
            };
            counts.tell(&mut heartbeat, Duration::from_secs(60), 1_000_000);
            self.reports
                .record_region(&heartbeat, now)
                .expect("the heartbeat is taken");
        }
        self.ledger = ProjectedLoad::default();
        for region in &self.regions {
            self.ledger.mark_dirty(RegionId(region.id));
        }
        let map = &self.map;
        let reports = &self.reports;
        let operators = &self.operators;
        self.ledger.refresh(usize::MAX, |id| {
            let region = map.by_id(id)?;
            Some(ProjectedRegion::of(
                region,
                reports.region(id),
                None,
                operators.of(id),
            ))
        });
        self.seen = Stores::of(
            &self.stores,
            self.rules.iter(),
            &self.reports,
            &self.config,
            crate::config::Timing::default(),
            now,
        )
        .tuned(&self.tuning, 0);
        View::new(Inputs {
            map: &self.map,
            reports: &self.reports,
            projected: &self.ledger,
            operators: &self.operators,
            stores: &self.seen,
            config: &self.config,
        })
    }

    pub(crate) fn tune(&mut self, store_ids: &[u64], change: tune::Change) {
        self.tuning.apply(&Tune {
            store_ids: store_ids.into(),
            now_ms: 0,
            change: Some(change),
        });
    }

    /// Starts an operator.
    pub(crate) fn start(&mut self, operator: Operator) {
        assert!(
            self.operators.add(operator, Moment(0)),
            "the region is free"
        );
    }

    /// Applies the final result of an operator immediately.
    pub(crate) fn execute(&mut self, operator: &Operator) {
        let at = operator.region.0 as usize - 1;
        let region = &mut self.regions[at];
        let projection = ProjectedRegion::of(
            region,
            None,
            Some(StoreId(self.leaders[at].0)),
            Some(operator),
        );
        for step in &operator.steps {
            step.apply(&mut region.peers);
        }
        for peer in &mut region.peers {
            peer.id = peer.store_id + 10;
        }
        self.leaders[at].0 = projection.leader.expect("the region has a leader").0;
    }
}
