//! What stores and region leaders say of themselves: volatile, and known to the leader only.
//!
//! *Place*: [`crate::member`] records heartbeats here; answers and schedulers read it. A new leader starts
//! empty and hears everything again within a heartbeat interval; until then the replicated hints serve.
//!
//! *Types to know*: [`Reports`], [`Condition`] (how alive a store is), [`Lead`] (who leads a region).
//!
//! *Invariants*: a region's term never falls; in one term a region has one leader.
//!
//! *Limits*: one entry a store and one a region of the replicated state; nothing unknown is kept.
//!
//! *Next stop*: [`crate::schedule`].

use crate::cluster::is_drained;
use crate::config::ScheduleConfig;
use crate::load::Load;
use crate::slow::Disks;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::api::{LOG_HANG, LOG_SYNC};
use yadkv_proto::id::{PeerId, RegionId, StoreId, Term};
use yadkv_proto::metapb::{Peer, Region, Store, StoreState};
use yadkv_proto::pdpb::{PeerStats, RegionHeartbeatRequest, StoreStats};
use yadkv_proto::time::Moment;

/// How alive a store is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// Heard of within the disconnect time.
    Up,
    /// Silent for longer; nothing new goes there.
    Disconnected,
    /// Silent for the dead time: its replicas count as lost.
    Down,
    /// Being emptied; it stays.
    Draining,
    /// Being emptied, and gone after that.
    Offline,
    /// Gone for good.
    Tombstone,
}

impl Condition {
    /// The name that HTTP and the command line show.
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

    /// Whether its replicas are to go elsewhere while it still serves them.
    pub fn leaves(self) -> bool {
        matches!(self, Self::Draining | Self::Offline)
    }
}

/// A store's last heartbeat.
#[derive(Clone, Debug)]
pub struct StoreReport {
    /// What it said.
    pub stats: StoreStats,
    /// When it was heard.
    pub at: Moment,
    /// When it was heard again after a silence, or after it had started anew; none if it was there all along.
    pub back: Option<Moment>,
    /// Bytes that it has for data, free or used; rounded, so that what others do on the disk changes nothing.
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

/// Silence after which a store has to settle again: a few heartbeats.
const SILENCE_MIN: Duration = Duration::from_secs(15);
/// Sizes of disks are told apart in steps of a third of their double, 26 %.
const CAPACITY_STEPS: f64 = 3.0;

/// A region's last heartbeat.
#[derive(Clone, Debug)]
pub struct Lead {
    /// The leader.
    pub peer: Peer,
    /// In this Raft term of the region.
    pub term: Term,
    /// When it was heard.
    pub at: Moment,
    /// In this version of the region.
    pub version: u64,
    /// Approximate size of the region, bytes.
    pub size_bytes: u64,
    /// The same, if it is more than what was written since somebody began to count. Stores of the first release never know it.
    pub known_bytes: Option<u64>,
    /// Approximate number of keys.
    pub keys: u64,
    /// What there is to do.
    pub load: Load,
    /// None of most regions: there may be a million.
    unfit: Option<Box<Unfit>>,
}

/// Peers that are not as they should be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Unfit {
    /// They lag behind.
    pending: Vec<PeerId>,
    /// The leader does not hear them, and for how long it had not when it said so.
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
    /// Peers that lag, or that the leader does not hear.
    fn unfit(&self) -> impl Iterator<Item = PeerId> {
        let unfit = self.unfit.iter();
        unfit.flat_map(|unfit| {
            let down = unfit.down.iter().map(|(peer, _)| peer);
            unfit.pending.iter().chain(down).copied()
        })
    }

    /// Whether a peer lags behind.
    pub fn lags(&self, peer: PeerId) -> bool {
        let unfit = self.unfit.as_ref();
        unfit.is_some_and(|unfit| unfit.pending.contains(&peer))
    }

    /// For how long the leader has not heard a peer; none if it hears it. Goes on counting between two reports: the
    /// leader says at once when the peer speaks again.
    pub fn silence_of(&self, peer: PeerId, now: Moment) -> Option<Duration> {
        let mut down = self.unfit.as_ref()?.down.iter();
        let (_, silence) = down.find(|(down, _)| *down == peer)?;
        Some(silence.saturating_add(now.since(self.at)))
    }
}

/// Everything heard in this term of office.
#[derive(Debug)]
pub struct Reports {
    since: Moment,
    stores: BTreeMap<StoreId, StoreReport>,
    disks: Disks,
    /// Boxed: the map leaves room for as many again.
    leads: BTreeMap<RegionId, Box<Lead>>,
}

impl Reports {
    /// Nothing heard yet. Silence counts from `now`: what was before is not known.
    pub fn new(now: Moment) -> Self {
        Self {
            since: now,
            stores: BTreeMap::new(),
            disks: Disks::default(),
            leads: BTreeMap::new(),
        }
    }

    /// Records a store's heartbeat.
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

    /// The last heartbeat of a store.
    pub fn of_store(&self, store: StoreId) -> Option<&StoreReport> {
        self.stores.get(&store)
    }

    /// Whether the disk of a store is much slower than those of others.
    pub fn is_slow(&self, store: StoreId) -> bool {
        self.disks.is_slow(store)
    }

    /// Whether a store said last that its disk hangs.
    pub fn is_hung(&self, store: StoreId) -> bool {
        let report = self.stores.get(&store);
        let mut told = report.iter().flat_map(|report| &report.stats.op_latencies);
        told.any(|pair| pair.key == LOG_HANG)
    }

    /// Whether a store says that its data of a region is damaged.
    pub fn is_damaged(&self, store: StoreId, region: RegionId) -> bool {
        let report = self.stores.get(&store);
        report.is_some_and(|report| report.stats.damaged_regions_id.contains(&region.0))
    }

    /// Peers of a region that should neither lead nor come to vote: they lag, or the leader does not hear them, or their
    /// data is damaged.
    pub fn unfit(&self, region: &Region) -> Vec<PeerId> {
        let id = RegionId(region.id);
        let unheard = self.lead(id).into_iter().flat_map(Lead::unfit);
        unheard.chain(self.damaged(region)).collect()
    }

    /// Regions whose data on a store is damaged.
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

    /// Peers of a region whose data is damaged.
    pub fn damaged(&self, region: &Region) -> Vec<PeerId> {
        let id = RegionId(region.id);
        let is_damaged = |peer: &&Peer| self.is_damaged(StoreId(peer.store_id), id);
        let damaged = region.peers.iter().filter(is_damaged);
        damaged.map(|peer| PeerId(peer.id)).collect()
    }

    /// How long a store has been silent, as far as this leader knows.
    pub fn silence(&self, store: StoreId, now: Moment) -> Duration {
        let heard = self
            .stores
            .get(&store)
            .map_or(self.since, |report| report.at);
        now.since(heard.max(self.since))
    }

    /// How alive a store is.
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

    /// Records a region's heartbeat, or says why it is history. Whether the leader changed is the answer.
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
            return Err("the leader is no peer of the region");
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
        // A new leader may not know what the one before did.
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

    /// The reported leader of a region.
    pub fn lead(&self, region: RegionId) -> Option<&Lead> {
        self.leads.get(&region).map(Box::as_ref)
    }

    /// Forgets a region that left the map.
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
