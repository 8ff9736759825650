//! The latest store and region heartbeats, which only the PD leader keeps, in memory.
//!
//! A new leader starts empty and relies on the persisted leader hints for up to one heartbeat
//! interval. There is at most one entry per store and region of the replicated state. A region's
//! term never decreases, and it has one leader per term.

use super::region_load::Load;
use super::slow_store::Disks;
use crate::cluster::is_drained;
use crate::config::ScheduleConfig;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::api::{LOG_HANG, LOG_SYNC};
use yadkv_proto::id::{PeerId, RegionId, StoreId, Term};
use yadkv_proto::metapb::{Peer, Region, Store, StoreState};
use yadkv_proto::pdpb::{PeerStats, RegionHeartbeatRequest, StoreStats};
use yadkv_proto::time::Moment;

/// A store's liveness and lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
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

impl Condition {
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
    pub fn leaves(self) -> bool {
        matches!(self, Self::Draining | Self::Offline)
    }
}

/// A store's last heartbeat.
#[derive(Clone, Debug)]
pub struct StoreReport {
    pub stats: StoreStats,
    pub at: Moment,
    /// The time of its last reconnect or restart, if there was one.
    pub back: Option<Moment>,
    /// The free plus used bytes, rounded so that other users of the disk do not affect balancing.
    pub capacity: f64,
}

impl StoreReport {
    fn new(stats: StoreStats, known: Option<&Self>, now: Moment) -> Self {
        let returned = known.is_some_and(|known| {
            now.since(known.at) >= SILENCE_MIN || known.stats.start_time != stats.start_time
        });
        let bytes = (stats.available.saturating_add(stats.used_size) as f64).max(1.0);
        let rounded = (bytes.log2() * CAPACITY_STEPS).round() / CAPACITY_STEPS;
        let before = known.map(|known| known.capacity);
        let keeps = |before: &f64| (before / bytes).log2().abs() * CAPACITY_STEPS < 0.75;
        Self {
            capacity: before.filter(keeps).unwrap_or(rounded.exp2()),
            back: returned
                .then_some(now)
                .or(known.and_then(|known| known.back)),
            stats,
            at: now,
        }
    }
}

/// The gap, a few heartbeats long, after which a heartbeat counts as a reconnect.
const SILENCE_MIN: Duration = Duration::from_secs(15);
/// Capacities are rounded to this many steps per doubling, which are 26 % apart.
const CAPACITY_STEPS: f64 = 3.0;

/// A region's last heartbeat.
#[derive(Clone, Debug)]
pub struct Lead {
    /// The region's leader.
    pub peer: Peer,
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
    pub load: Load,
    /// Boxed because it is rare and there may be a million regions.
    unfit: Option<Box<Unfit>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Unfit {
    /// The lagging peers.
    pending: Vec<PeerId>,
    /// The unresponsive peers, with their downtime at the time of the heartbeat.
    down: Vec<(PeerId, Duration)>,
}

impl Unfit {
    fn of(heartbeat: &RegionHeartbeatRequest) -> Option<Box<Self>> {
        let silent = |down: &PeerStats| {
            let silence = Duration::from_secs(down.down_seconds);
            Some((PeerId(down.peer?.id), silence))
        };
        let pending = heartbeat.pending_peers.iter();
        let unfit = Self {
            pending: pending.map(|peer| PeerId(peer.id)).collect(),
            down: heartbeat.down_peers.iter().filter_map(silent).collect(),
        };
        (unfit != Self::default()).then(|| Box::new(unfit))
    }
}

impl Lead {
    /// Returns the peers that are lagging or down.
    fn unfit(&self) -> impl Iterator<Item = PeerId> {
        let unfit = self.unfit.iter();
        unfit.flat_map(|unfit| {
            let down = unfit.down.iter().map(|(peer, _)| peer);
            unfit.pending.iter().chain(down).copied()
        })
    }

    pub fn lags(&self, peer: PeerId) -> bool {
        let unfit = self.unfit.as_ref();
        unfit.is_some_and(|unfit| unfit.pending.contains(&peer))
    }

    /// Returns a peer's downtime, or `None` if it is up. The time grows between heartbeats, because
    /// the leader reports a recovery immediately.
    pub fn silence_of(&self, peer: PeerId, now: Moment) -> Option<Duration> {
        let mut down = self.unfit.as_ref()?.down.iter();
        let (_, silence) = down.find(|(down, _)| *down == peer)?;
        Some(silence.saturating_add(now.since(self.at)))
    }
}

/// The heartbeats received in this leader's term.
#[derive(Debug)]
pub struct Reports {
    since: Moment,
    stores: BTreeMap<StoreId, StoreReport>,
    disks: Disks,
    /// Boxed because up to half of a B-tree's slots are empty.
    leads: BTreeMap<RegionId, Box<Lead>>,
}

impl Reports {
    /// Creates an empty set, in which every store counts as last seen at `now`.
    pub fn new(now: Moment) -> Self {
        Self {
            since: now,
            stores: BTreeMap::new(),
            disks: Disks::default(),
            leads: BTreeMap::new(),
        }
    }

    pub fn store(&mut self, stats: StoreStats, now: Moment) {
        let id = StoreId(stats.store_id);
        let syncs = stats.op_latencies.iter().find(|pair| pair.key == LOG_SYNC);
        if let Some(sync) = syncs {
            self.disks
                .report(id, Duration::from_micros(sync.value), now);
        }
        let report = StoreReport::new(stats, self.stores.get(&id), now);
        self.stores.insert(id, report);
    }

    pub fn of_store(&self, store: StoreId) -> Option<&StoreReport> {
        self.stores.get(&store)
    }

    /// Returns whether a store's disk is much slower than the others.
    pub fn is_slow(&self, store: StoreId) -> bool {
        self.disks.is_slow(store)
    }

    /// Returns whether a store last reported a stalled disk.
    pub fn is_hung(&self, store: StoreId) -> bool {
        let report = self.stores.get(&store);
        let mut told = report.iter().flat_map(|report| &report.stats.op_latencies);
        told.any(|pair| pair.key == LOG_HANG)
    }

    pub fn is_damaged(&self, store: StoreId, region: RegionId) -> bool {
        let report = self.stores.get(&store);
        report.is_some_and(|report| report.stats.damaged_regions_id.contains(&region.0))
    }

    /// Returns the peers that must not lead or be promoted, because they are lagging, down or
    /// corrupt.
    pub fn unfit(&self, region: &Region) -> Vec<PeerId> {
        let id = RegionId(region.id);
        let unheard = self.lead(id).into_iter().flat_map(Lead::unfit);
        unheard.chain(self.damaged(region)).collect()
    }

    pub fn damaged_on(&self, store: StoreId) -> Vec<RegionId> {
        let report = self.of_store(store);
        let damaged = report.map(|report| &report.stats.damaged_regions_id);
        damaged
            .into_iter()
            .flatten()
            .copied()
            .map(RegionId)
            .collect()
    }

    pub fn damaged(&self, region: &Region) -> Vec<PeerId> {
        let id = RegionId(region.id);
        let is_damaged = |peer: &&Peer| self.is_damaged(StoreId(peer.store_id), id);
        let damaged = region.peers.iter().filter(is_damaged);
        damaged.map(|peer| PeerId(peer.id)).collect()
    }

    /// Returns the time since a store's last heartbeat, or since this leader's term began.
    pub fn silence(&self, store: StoreId, now: Moment) -> Duration {
        let heard = self
            .stores
            .get(&store)
            .map_or(self.since, |report| report.at);
        now.since(heard.max(self.since))
    }

    pub fn condition(&self, store: &Store, config: &ScheduleConfig, now: Moment) -> Condition {
        match store.state() {
            StoreState::Tombstone => return Condition::Tombstone,
            StoreState::Offline if is_drained(store) => return Condition::Draining,
            StoreState::Offline => return Condition::Offline,
            StoreState::Up => {}
        }
        match self.silence(StoreId(store.id), now) {
            silence if silence > config.store_dead_time => Condition::Down,
            silence if silence > config.store_disconnect_time => Condition::Disconnected,
            _ => Condition::Up,
        }
    }

    /// Records a region heartbeat unless it is stale or invalid. Returns whether the leader or term
    /// changed.
    pub fn region(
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
        let known = self.leads.get(&id);
        match known {
            Some(known) if term < known.term => return Err("the term is stale"),
            Some(known) if term == known.term && known.peer.id != leader.id => {
                return Err("another peer leads in this term");
            }
            _ => {}
        }
        let changed = known.is_none_or(|known| known.peer.id != leader.id || known.term != term);
        let version = region.region_epoch.unwrap_or_default().version;
        // A new region leader may not know the size that its predecessor reported.
        let told = (heartbeat.approximate_kv_size > 0).then_some(heartbeat.approximate_kv_size);
        let before = known.filter(|known| known.version == version);
        let lead = Lead {
            peer: leader,
            term,
            at: now,
            version,
            size_bytes: heartbeat.approximate_size,
            known_bytes: told.or(before.and_then(|known| known.known_bytes)),
            keys: heartbeat.approximate_keys,
            load: known.map(|known| known.load).unwrap_or_default().after(
                heartbeat,
                before.is_some(),
                now,
            ),
            unfit: Unfit::of(heartbeat),
        };
        self.leads.insert(id, Box::new(lead));
        Ok(changed)
    }

    pub fn lead(&self, region: RegionId) -> Option<&Lead> {
        self.leads.get(&region).map(Box::as_ref)
    }

    /// Drops the report of a region that has left the map.
    pub fn forget(&mut self, region: RegionId) {
        self.leads.remove(&region);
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

    #[test]
    fn a_term_has_one_leader_and_never_falls() {
        let mut reports = Reports::new(Moment(0));
        assert_eq!(reports.region(&heartbeat(6, 1), Moment(0)), Ok(true));
        assert_eq!(reports.region(&heartbeat(6, 1), Moment(0)), Ok(false));
        assert!(reports.region(&heartbeat(6, 2), Moment(0)).is_err());
        assert_eq!(reports.region(&heartbeat(7, 2), Moment(0)), Ok(true));
        assert!(reports.region(&heartbeat(6, 1), Moment(0)).is_err());
        assert!(reports.region(&heartbeat(8, 3), Moment(0)).is_err());
        assert_eq!(reports.lead(RegionId(1)).unwrap().peer.id, 2);
    }

    #[test]
    fn a_silent_peer_ages_until_its_leader_hears_it() {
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
        reports.region(&report, at(10)).unwrap();
        let silence = |reports: &Reports, peer, seconds| {
            let lead = reports.lead(RegionId(1)).unwrap();
            lead.silence_of(PeerId(peer), at(seconds))
        };
        assert_eq!(silence(&reports, 1, 20), None);
        let known = silence(&reports, 2, 20);
        assert_eq!(known, Some(Duration::from_secs(15)));
        reports.region(&heartbeat(6, 1), at(21)).unwrap();
        assert_eq!(silence(&reports, 2, 22), None);
    }

    #[test]
    fn a_peer_that_is_silent_or_damaged_is_unfit() {
        let mut reports = Reports::new(Moment(0));
        let mut report = heartbeat(6, 1);
        let region = report.region.clone().unwrap();
        reports.region(&report, Moment(0)).unwrap();
        assert_eq!(reports.unfit(&region), []);
        let damaged = StoreStats {
            store_id: 1,
            damaged_regions_id: vec![1],
            ..StoreStats::default()
        };
        reports.store(damaged, Moment(0));
        report.down_peers = vec![PeerStats {
            peer: Some(region.peers[1]),
            down_seconds: 5,
        }];
        reports.region(&report, Moment(0)).unwrap();
        assert_eq!(reports.unfit(&region), [PeerId(2), PeerId(1)]);
    }

    #[test]
    fn silence_ages_a_store() {
        let config = ScheduleConfig::default();
        let mut reports = Reports::new(Moment(0));
        let store = Store {
            id: 1,
            ..Store::default()
        };
        let at = |seconds| Moment::default().after(Duration::from_secs(seconds));
        reports.store(
            StoreStats {
                store_id: 1,
                ..StoreStats::default()
            },
            at(10),
        );
        for (seconds, condition) in [
            (30, Condition::Up),
            (31, Condition::Disconnected),
            (1811, Condition::Down),
        ] {
            assert_eq!(reports.condition(&store, &config, at(seconds)), condition);
        }
        let other = Store {
            id: 2,
            state: StoreState::Tombstone as i32,
            ..Store::default()
        };
        assert_eq!(
            reports.condition(&other, &config, at(0)),
            Condition::Tombstone
        );
    }
}
