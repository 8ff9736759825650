//! A model cluster for scheduler unit tests.

use super::operator::{Operator, Operators};
use super::projected_load::{Footprint, Ledger};
use super::{Known, Stores, View};
use crate::cluster::region_map::RegionMap;
use crate::cluster::reports::{Condition, Reports};
use crate::config::ScheduleConfig;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{
    NodeState, Peer, PeerRole, Region, RegionEpoch, Store, StoreLabel, StoreState,
};
use yadkv_proto::pdpb::{PeerStats, RegionHeartbeatRequest, StoreStats};
use yadkv_proto::storagepb::Rule;
use yadkv_proto::time::Moment;
use yadkv_proto::work::Counts;

/// The free space of every store.
pub(crate) const DISK_BYTES: u64 = 1 << 40;

/// Store and region ids start at 1.
pub(crate) struct Trial {
    pub(crate) stores: BTreeMap<StoreId, Store>,
    pub(crate) regions: Vec<Region>,
    /// Each region's leader store and its size, if known.
    pub(crate) led: Vec<(u64, Option<u64>)>,
    pub(crate) stats: BTreeMap<u64, StoreStats>,
    pub(crate) rules: Vec<Rule>,
    /// Gets per second, by region.
    pub(crate) busy: BTreeMap<u64, u64>,
    /// The stores whose peers are reported as down.
    pub(crate) silent: Vec<u64>,
    pub(crate) config: ScheduleConfig,
    pub(crate) operators: Operators,
    pub(crate) next_id: u64,
    map: RegionMap,
    reports: Reports,
    ledger: Ledger,
    seen: Stores,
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

impl Trial {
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
            led: Vec::new(),
            rules: Vec::new(),
            busy: BTreeMap::new(),
            stats: (1..=stores).map(|id| (id, stats(id))).collect(),
            silent: Vec::new(),
            config: ScheduleConfig::default(),
            operators: Operators::default(),
            next_id: 100,
            map: RegionMap::default(),
            reports: Reports::new(Moment(0)),
            ledger: Ledger::default(),
            seen: Stores::default(),
        }
    }

    /// Adds a region with voters on `stores`, led by the first.
    pub(crate) fn region(&mut self, stores: &[u64], bytes: Option<u64>) {
        let roles: Vec<_> = stores
            .iter()
            .map(|store| (*store, PeerRole::Voter))
            .collect();
        self.region_of(&roles, bytes);
    }

    /// Adds a region with the given roles. A peer's id is its store id plus 10.
    pub(crate) fn region_of(&mut self, peers: &[(u64, PeerRole)], bytes: Option<u64>) {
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
        self.led.push((peers[0].0, bytes));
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

    pub(crate) fn be(&mut self, store: u64, condition: Condition) {
        let known = self
            .stores
            .get_mut(&StoreId(store))
            .expect("invariant: it exists");
        known.set_state(match condition {
            Condition::Offline | Condition::Draining => StoreState::Offline,
            Condition::Tombstone => StoreState::Tombstone,
            _ => StoreState::Up,
        });
        known.set_node_state(match condition {
            Condition::Draining => NodeState::Preparing,
            _ => NodeState::Serving,
        });
        if matches!(condition, Condition::Disconnected | Condition::Down) {
            self.stats.remove(&store);
            if condition == Condition::Down {
                self.config.store_dead_time = Duration::from_secs(60);
            }
        }
    }

    /// Builds the view that the PD leader would have.
    pub(crate) fn see(&mut self) -> View<'_> {
        let now = Moment(0).after(Duration::from_secs(100));
        let count = self.regions.len();
        let border = |at: usize| match at {
            0 => Bytes::new(),
            at if at == count => Bytes::new(),
            at => Bytes::from(format!("{at:09}")),
        };
        for (at, region) in self.regions.iter_mut().enumerate() {
            (region.start_key, region.end_key) = (border(at), border(at + 1));
        }
        self.map = RegionMap::load(self.regions.clone()).expect("the regions tile");
        self.reports = Reports::new(Moment(0));
        // Slow-store detection needs three heartbeats.
        for stats in self.stats.values().cycle().take(3 * self.stats.len()) {
            self.reports.store(stats.clone(), now);
        }
        for (region, (leader, bytes)) in self.regions.iter().zip(&self.led) {
            let peers = || region.peers.iter().copied();
            let silent = peers().filter(|peer| self.silent.contains(&peer.store_id));
            let mut heartbeat = RegionHeartbeatRequest {
                region: Some(region.clone()),
                leader: peers().find(|peer| peer.store_id == *leader),
                term: 6,
                approximate_kv_size: bytes.map_or(0, |bytes| bytes.max(1)),
                down_peers: silent
                    .map(|peer| PeerStats {
                        peer: Some(peer),
                        down_seconds: 5,
                    })
                    .collect(),
                ..RegionHeartbeatRequest::default()
            };
            let gets = self.busy.get(&region.id).copied().unwrap_or(0);
            let counts = Counts {
                reads: 60 * gets,
                ..Counts::default()
            };
            counts.tell(&mut heartbeat, Duration::from_secs(60), 1_000_000);
            self.reports
                .region(&heartbeat, now)
                .expect("the heartbeat is taken");
        }
        self.ledger = Ledger::default();
        for region in &self.regions {
            self.ledger.touch(RegionId(region.id));
        }
        let (map, reports, operators) = (&self.map, &self.reports, &self.operators);
        self.ledger.refresh(usize::MAX, |id| {
            let region = map.by_id(id)?;
            Some(Footprint::of(
                region,
                reports.lead(id),
                None,
                operators.of(id),
            ))
        });
        self.seen = Stores::of(
            &self.stores,
            self.rules.iter(),
            &self.reports,
            &self.config,
            now,
        );
        View::new(Known {
            map: &self.map,
            reports: &self.reports,
            ledger: &self.ledger,
            operators: &self.operators,
            stores: &self.seen,
            config: &self.config,
        })
    }

    /// Starts an operator.
    pub(crate) fn run(&mut self, wish: Operator) {
        assert!(self.operators.add(wish, Moment(0)), "the region is free");
    }

    /// Applies the final result of an operator immediately.
    pub(crate) fn carry_out(&mut self, wish: &Operator) {
        let at = wish.region.0 as usize - 1;
        let region = &mut self.regions[at];
        let footprint = Footprint::of(region, None, Some(StoreId(self.led[at].0)), Some(wish));
        let peer = |store: &StoreId| Peer {
            id: store.0 + 10,
            store_id: store.0,
            ..Peer::default()
        };
        region.peers = footprint.stores.iter().map(peer).collect();
        self.led[at].0 = footprint.leader.expect("the region has a leader").0;
    }
}
