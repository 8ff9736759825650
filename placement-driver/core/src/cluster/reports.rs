//! The latest store and region heartbeats, which only the PD leader keeps, in memory.
//!
//! A new leader starts empty and relies on the persisted leader hints for up to one heartbeat
//! interval. There is at most one entry per store and region of the replicated state. A region's
//! term never decreases, and it has one leader per term.

use super::capacity::Capacity;
use super::region_load::RegionLoad;
use super::region_map::RegionMap;
use super::slow_store::SlowStoreDetector;
use crate::cluster::{Cluster, is_drained};
use crate::config::ScheduleConfig;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::api::{LOG_HANG, LOG_SYNC};
use yadkv_proto::extensionpb::LogSequence;
use yadkv_proto::id::{PeerId, RegionId, StoreId, Term};
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::metapb::{Peer, Region, Store, StoreState};
use yadkv_proto::pdpb::{PeerStats, RegionHeartbeatRequest, StoreStats};
use yadkv_proto::time::Moment;

/// A store's liveness and lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreStatus {
    /// A heartbeat arrived within `schedule.store_disconnect_time`.
    Up,
    /// Heartbeats are overdue, so the store gets no new leaders or replicas.
    Disconnected,
    /// No heartbeat arrived within `schedule.store_dead_time`, so its replicas count as lost.
    Down,
    /// The store is being emptied and remains in the cluster.
    Draining,
    /// The store is being emptied and will then be removed.
    Offline,
    /// The store was permanently removed.
    Tombstone,
}

impl StoreStatus {
    /// Returns whether the store's replicas must be replaced.
    pub fn is_lost(self) -> bool {
        !matches!(self, Self::Up | Self::Disconnected)
    }

    /// Returns the name used by the HTTP API and the CLI.
    pub fn name(self) -> &'static str {
        match self {
            Self::Up => "Up",
            Self::Disconnected => "Disconnected",
            Self::Down => "Down",
            Self::Draining => "Draining",
            Self::Offline => "Offline",
            Self::Tombstone => "Tombstone",
        }
    }

    /// Returns whether the store is being emptied while it still serves its replicas.
    pub fn is_draining(self) -> bool {
        matches!(self, Self::Draining | Self::Offline)
    }
}

/// A store's last heartbeat.
#[derive(Clone, Debug)]
pub struct StoreReport {
    pub stats: StoreStats,
    pub at: Moment,
    /// The time of its last reconnect or restart, if there was one.
    pub reconnected_at: Option<Moment>,
    pub capacity: Capacity,
}

impl StoreReport {
    fn new(stats: StoreStats, capacity: Capacity, known: Option<&Self>, now: Moment) -> Self {
        let returned = known.is_some_and(|known| {
            now.since(known.at) >= RECONNECT_GAP || known.stats.start_time != stats.start_time
        });
        Self {
            capacity,
            reconnected_at: returned
                .then_some(now)
                .or(known.and_then(|known| known.reconnected_at)),
            stats,
            at: now,
        }
    }
}

/// The gap, a few heartbeats long, after which a heartbeat counts as a reconnect.
const RECONNECT_GAP: Duration = Duration::from_secs(15);
/// The time within which a region's leader reports a change of its fence.
const FENCE_REPORT_DELAY: Duration = Duration::from_secs(5);

/// A region's last heartbeat.
#[derive(Clone, Debug)]
pub struct RegionReport {
    /// The region's leader.
    pub leader: Peer,
    pub term: Term,
    pub at: Moment,
    /// The version in the region's epoch.
    pub version: u64,
    /// The approximate size.
    pub size_bytes: u64,
    /// The size, if it is complete rather than a count of recent writes. Stores of the first
    /// release never report it.
    pub known_bytes: Option<u64>,
    /// The approximate number of keys.
    pub keys: u64,
    pub load: RegionLoad,
    /// Boxed because it is rare and there may be a million regions.
    unhealthy: Option<Box<UnhealthyPeers>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct UnhealthyPeers {
    /// The lagging peers.
    pending: Vec<PeerId>,
    /// The unresponsive peers, with their downtime at the time of the heartbeat.
    down: Vec<(PeerId, Duration)>,
}

impl UnhealthyPeers {
    fn of(heartbeat: &RegionHeartbeatRequest) -> Option<Box<Self>> {
        let unresponsive = |down: &PeerStats| {
            let downtime = Duration::from_secs(down.down_seconds);
            Some((PeerId(down.peer?.id), downtime))
        };
        let pending = heartbeat.pending_peers.iter();
        let unhealthy = Self {
            pending: pending.map(|peer| PeerId(peer.id)).collect(),
            down: heartbeat
                .down_peers
                .iter()
                .filter_map(unresponsive)
                .collect(),
        };
        (unhealthy != Self::default()).then(|| Box::new(unhealthy))
    }
}

impl RegionReport {
    /// Returns the peers that are lagging or down.
    fn unhealthy(&self) -> impl Iterator<Item = PeerId> {
        let unhealthy = self.unhealthy.iter();
        unhealthy.flat_map(|unhealthy| {
            let down = unhealthy.down.iter().map(|(peer, _)| peer);
            unhealthy.pending.iter().chain(down).copied()
        })
    }

    pub fn is_pending(&self, peer: PeerId) -> bool {
        let unhealthy = self.unhealthy.as_ref();
        unhealthy.is_some_and(|unhealthy| unhealthy.pending.contains(&peer))
    }

    pub fn has_down_peer(&self) -> bool {
        let unhealthy = self.unhealthy.as_ref();
        unhealthy.is_some_and(|unhealthy| !unhealthy.down.is_empty())
    }

    /// Returns a peer's downtime, or `None` if it is up. The time grows between heartbeats, because
    /// the leader reports a recovery immediately.
    pub fn downtime(&self, peer: PeerId, now: Moment) -> Option<Duration> {
        let mut down = self.unhealthy.as_ref()?.down.iter();
        let (_, downtime) = down.find(|(down, _)| *down == peer)?;
        Some(downtime.saturating_add(now.since(self.at)))
    }
}

/// The heartbeats received in this leader's term.
#[derive(Debug)]
pub struct Reports {
    since: Moment,
    stores: BTreeMap<StoreId, StoreReport>,
    /// The log sequences that stores have reported in this term.
    sequences: BTreeMap<StoreId, LogSequence>,
    slow_stores: SlowStoreDetector,
    /// Boxed because up to half of a B-tree's slots are empty.
    regions: BTreeMap<RegionId, Box<RegionReport>>,
    /// The regions that report a fence, and the last time at which it was expected to change.
    fenced: BTreeMap<RegionId, Moment>,
}

impl Reports {
    /// Creates an empty set, in which every store counts as last seen at `now`.
    pub fn new(now: Moment) -> Self {
        Self {
            since: now,
            stores: BTreeMap::new(),
            sequences: BTreeMap::new(),
            slow_stores: SlowStoreDetector::default(),
            regions: BTreeMap::new(),
            fenced: BTreeMap::new(),
        }
    }

    /// Returns a store's newest log sequence, which may come from an earlier term.
    pub(crate) fn sequence(&self, cluster: &Cluster, store: StoreId) -> Option<LogSequence> {
        let reported = self.sequences.get(&store).copied();
        reported.or_else(|| cluster.sequence(store))
    }

    pub(crate) fn record_sequence(&mut self, cluster: &Cluster, reported: LogSequence) {
        let store = StoreId(reported.store_id);
        if reported.follows(&self.sequence(cluster, store).unwrap_or_default()) {
            self.sequences.insert(store, reported);
        }
    }

    pub fn record_store(&mut self, stats: StoreStats, now: Moment) {
        let id = StoreId(stats.store_id);
        let syncs = stats.op_latencies.iter().find(|pair| pair.key == LOG_SYNC);
        if let Some(sync) = syncs {
            self.slow_stores
                .report(id, Duration::from_micros(sync.value), now);
        }
        let known = self.stores.get(&id);
        let capacities = self.stores.values().map(|report| report.capacity);
        let capacity = Capacity::new(&stats, known.map(|known| known.capacity), capacities, now);
        let report = StoreReport::new(stats, capacity, known, now);
        self.stores.insert(id, report);
    }

    pub fn store(&self, store: StoreId) -> Option<&StoreReport> {
        self.stores.get(&store)
    }

    /// Returns the last heartbeat of each store that has sent one.
    pub fn stores(&self) -> impl Iterator<Item = &StoreReport> {
        self.stores.values()
    }

    /// Returns whether a store's disk is much slower than the others.
    pub fn is_slow(&self, store: StoreId) -> bool {
        self.slow_stores.is_slow(store)
    }

    /// Returns whether a store last reported a stalled disk.
    pub fn is_hung(&self, store: StoreId) -> bool {
        let report = self.stores.get(&store);
        let mut reported = report.iter().flat_map(|report| &report.stats.op_latencies);
        reported.any(|pair| pair.key == LOG_HANG)
    }

    pub fn is_corrupt(&self, store: StoreId, region: RegionId) -> bool {
        let report = self.stores.get(&store);
        report.is_some_and(|report| report.stats.damaged_regions_id.contains(&region.0))
    }

    /// Returns the peers that must not lead or be promoted, because they are lagging, down or
    /// corrupt.
    pub fn unhealthy_peers(&self, region: &Region) -> Vec<PeerId> {
        let id = RegionId(region.id);
        let unreported = self
            .region(id)
            .into_iter()
            .flat_map(RegionReport::unhealthy);
        unreported.chain(self.corrupt_peers(region)).collect()
    }

    pub fn corrupt_regions(&self, store: StoreId) -> Vec<RegionId> {
        let report = self.store(store);
        let corrupt = report.map(|report| &report.stats.damaged_regions_id);
        corrupt
            .into_iter()
            .flatten()
            .copied()
            .map(RegionId)
            .collect()
    }

    pub fn corrupt_peers(&self, region: &Region) -> Vec<PeerId> {
        let id = RegionId(region.id);
        let is_corrupt = |peer: &&Peer| self.is_corrupt(StoreId(peer.store_id), id);
        let corrupt = region.peers.iter().filter(is_corrupt);
        corrupt.map(|peer| PeerId(peer.id)).collect()
    }

    /// Returns the time since a store's last heartbeat, or since this leader's term began.
    pub fn heartbeat_age(&self, store: StoreId, now: Moment) -> Duration {
        let live = self
            .stores
            .get(&store)
            .map_or(self.since, |report| report.at);
        now.since(live.max(self.since))
    }

    pub fn status(&self, store: &Store, config: &ScheduleConfig, now: Moment) -> StoreStatus {
        match store.state() {
            StoreState::Tombstone => return StoreStatus::Tombstone,
            StoreState::Offline if is_drained(store) => return StoreStatus::Draining,
            StoreState::Offline => return StoreStatus::Offline,
            StoreState::Up => {}
        }
        match self.heartbeat_age(StoreId(store.id), now) {
            downtime if downtime > config.store_dead_time => StoreStatus::Down,
            downtime if downtime > config.store_disconnect_time => StoreStatus::Disconnected,
            _ => StoreStatus::Up,
        }
    }

    /// Records a region heartbeat unless it is stale or invalid. Returns whether the leader or term
    /// changed.
    pub fn record_region(
        &mut self,
        heartbeat: &RegionHeartbeatRequest,
        now: Moment,
    ) -> Result<bool, &'static str> {
        let region = heartbeat
            .region
            .as_ref()
            .ok_or("the heartbeat has no region")?;
        let leader = heartbeat.leader.ok_or("the heartbeat has no leader")?;
        let term = Term(heartbeat.term);
        let is_member = |peer: &Peer| (peer.id, peer.store_id) == (leader.id, leader.store_id);
        if !region.peers.iter().any(is_member) {
            return Err("the leader is not a peer of the region");
        }
        let id = RegionId(region.id);
        let known = self.regions.get(&id);
        match known {
            Some(known) if term < known.term => return Err("the term is stale"),
            Some(known) if term == known.term && known.leader.id != leader.id => {
                return Err("another peer leads in this term");
            }
            _ => {}
        }
        let changed = known.is_none_or(|known| known.leader.id != leader.id || known.term != term);
        let version = region.region_epoch.unwrap_or_default().version;
        // A new region leader may not know the size that its predecessor reported.
        let reported = (heartbeat.approximate_kv_size > 0).then_some(heartbeat.approximate_kv_size);
        let before = known.filter(|known| known.version == version);
        let report = RegionReport {
            leader,
            term,
            at: now,
            version,
            size_bytes: heartbeat.approximate_size,
            known_bytes: reported.or(before.and_then(|known| known.known_bytes)),
            keys: heartbeat.approximate_keys,
            load: known.map(|known| known.load).unwrap_or_default().updated(
                heartbeat,
                before.is_some(),
                now,
            ),
            unhealthy: UnhealthyPeers::of(heartbeat),
        };
        self.regions.insert(id, Box::new(report));
        if heartbeat.is_fenced {
            self.fenced.entry(id).or_insert(now);
        } else {
            self.fenced.remove(&id);
        }
        Ok(changed)
    }

    pub fn region(&self, region: RegionId) -> Option<&RegionReport> {
        self.regions.get(&region).map(Box::as_ref)
    }

    /// Drops the report of a region that has left the map.
    pub fn remove_region(&mut self, region: RegionId) {
        self.regions.remove(&region);
        self.fenced.remove(&region);
    }

    /// Notes that a job gives up its ranges. Their regions may not have reported the lifted fence yet.
    pub fn expect_lifted_fences(&mut self, map: &RegionMap, ranges: &RangeSet, now: Moment) {
        for (id, since) in &mut self.fenced {
            if map
                .by_id(*id)
                .is_some_and(|region| ranges.overlaps(&KeyRange::of(region)))
            {
                *since = now;
            }
        }
    }

    /// Returns the regions whose fence is not about to be reported as lifted.
    pub fn fenced_regions(&self, now: Moment) -> impl Iterator<Item = RegionId> {
        let fenced = self.fenced.iter();
        let settled = fenced.filter(move |(_, since)| now.since(**since) >= FENCE_REPORT_DELAY);
        settled.map(|(id, _)| *id)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn heartbeat(term: u64, leader: u64) -> RegionHeartbeatRequest {
        let peer = |id| Peer {
            id,
            store_id: id,
            ..Peer::default()
        };
        RegionHeartbeatRequest {
            region: Some(Region {
                id: 1,
                peers: vec![peer(1), peer(2)],
                ..Region::default()
            }),
            leader: Some(peer(leader)),
            term,
            ..RegionHeartbeatRequest::default()
        }
    }

    /// Reports the sizes of two stores in GiB, round after round, and returns their rounded capacities.
    fn capacities_after(rounds: &[[f64; 2]]) -> [f64; 2] {
        const GIB: f64 = (1 << 30) as f64;
        let mut reports = Reports::new(Moment(0));
        for (number, size) in (0..).zip(rounds.as_flattened()) {
            let stats = StoreStats {
                store_id: 1 + number % 2,
                available: (size * GIB) as u64,
                ..StoreStats::default()
            };
            reports.record_store(stats, Moment(number));
        }
        [1, 2].map(|id| (reports.store(StoreId(id)).unwrap().capacity.bytes() / GIB).round())
    }

    #[test]
    fn equal_disks_get_the_same_capacity_whatever_their_history() {
        let around_a_boundary = [[72.0, 71.7]; 2];
        assert_eq!(capacities_after(&around_a_boundary), [64.0, 64.0]);
        let one_dips = [[73.0, 73.0], [60.0, 73.0], [73.0, 73.0]];
        assert_eq!(capacities_after(&one_dips), [64.0, 64.0]);
        let one_peaks = [[70.0, 70.0], [76.2, 76.0], [76.0, 76.0]];
        assert_eq!(capacities_after(&one_peaks), [81.0, 81.0]);
    }

    #[test]
    fn a_capacity_follows_its_disk_but_not_noise() {
        assert_eq!(
            capacities_after(&[[64.0, 80.0], [70.0, 75.0]]),
            [64.0, 81.0]
        );
        assert_eq!(
            capacities_after(&[[64.0, 64.0], [75.0, 55.0]]),
            [64.0, 64.0]
        );
        assert_eq!(
            capacities_after(&[[64.0, 64.0], [128.0, 64.0]]),
            [128.0, 64.0]
        );
    }

    #[test]
    fn a_term_has_one_leader_and_never_falls() {
        let mut reports = Reports::new(Moment(0));
        assert_eq!(reports.record_region(&heartbeat(6, 1), Moment(0)), Ok(true));
        assert_eq!(
            reports.record_region(&heartbeat(6, 1), Moment(0)),
            Ok(false)
        );
        assert!(reports.record_region(&heartbeat(6, 2), Moment(0)).is_err());
        assert_eq!(reports.record_region(&heartbeat(7, 2), Moment(0)), Ok(true));
        assert!(reports.record_region(&heartbeat(6, 1), Moment(0)).is_err());
        assert!(reports.record_region(&heartbeat(8, 3), Moment(0)).is_err());
        assert_eq!(reports.region(RegionId(1)).unwrap().leader.id, 2);
    }

    #[test]
    fn downtime_grows_until_the_peer_recovers() {
        let at = |seconds| Moment::default().after(Duration::from_secs(seconds));
        let mut reports = Reports::new(at(0));
        let mut report = heartbeat(6, 1);
        report.down_peers = vec![
            PeerStats::default(),
            PeerStats {
                peer: Some(report.region.as_ref().unwrap().peers[1]),
                down_seconds: 5,
            },
        ];
        reports.record_region(&report, at(10)).unwrap();
        let downtime = |reports: &Reports, peer, seconds| {
            let region_report = reports.region(RegionId(1)).unwrap();
            region_report.downtime(PeerId(peer), at(seconds))
        };
        assert_eq!(downtime(&reports, 1, 20), None);
        let known = downtime(&reports, 2, 20);
        assert_eq!(known, Some(Duration::from_secs(15)));
        reports.record_region(&heartbeat(6, 1), at(21)).unwrap();
        assert_eq!(downtime(&reports, 2, 22), None);
    }

    #[test]
    fn down_and_corrupt_peers_are_unhealthy() {
        let mut reports = Reports::new(Moment(0));
        let mut report = heartbeat(6, 1);
        let region = report.region.clone().unwrap();
        reports.record_region(&report, Moment(0)).unwrap();
        assert_eq!(reports.unhealthy_peers(&region), []);
        let corrupt = StoreStats {
            store_id: 1,
            damaged_regions_id: vec![1],
            ..StoreStats::default()
        };
        reports.record_store(corrupt, Moment(0));
        report.down_peers = vec![PeerStats {
            peer: Some(region.peers[1]),
            down_seconds: 5,
        }];
        reports.record_region(&report, Moment(0)).unwrap();
        assert_eq!(reports.unhealthy_peers(&region), [PeerId(2), PeerId(1)]);
    }

    #[test]
    fn store_status_follows_heartbeat_age() {
        let config = ScheduleConfig::default();
        let mut reports = Reports::new(Moment(0));
        let store = Store {
            id: 1,
            ..Store::default()
        };
        let at = |seconds| Moment::default().after(Duration::from_secs(seconds));
        reports.record_store(
            StoreStats {
                store_id: 1,
                ..StoreStats::default()
            },
            at(10),
        );
        for (seconds, status) in [
            (30, StoreStatus::Up),
            (31, StoreStatus::Disconnected),
            (1811, StoreStatus::Down),
        ] {
            assert_eq!(reports.status(&store, &config, at(seconds)), status);
        }
        let other = Store {
            id: 2,
            state: StoreState::Tombstone as i32,
            ..Store::default()
        };
        assert_eq!(
            reports.status(&other, &config, at(0)),
            StoreStatus::Tombstone
        );
    }
}
