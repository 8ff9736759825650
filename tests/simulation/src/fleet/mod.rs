//! A scheduling simulator: a real PD with hundreds of mock stores and thousands of regions. Use
//! `yadkv-simulation fleet` to evaluate any change to balancing; small fleets also run in the
//! tests.
//!
//! A [`Fleet`] sends PD the heartbeats of its regions, and executes operators after a modelled
//! delay. A snapshot takes its size divided by its share of both stores' bandwidth, and any other
//! step takes [`STEP_MS`]. Each [`scenario::Scenario`] is deterministic and produces a [`Report`].
//! [`random::run`] draws a cluster and its changes from a seed, and compares the result with an offline optimum.

mod driver;
mod optimum;
pub mod random;
pub mod scenario;
mod steps;
mod verdict;

use driver::Driver;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fmt;
use std::time::Duration;
use yadkv_placement_core::{AdminCommand, Config, MemberAddress, ScheduleConfig, StoreCommand};
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::{PeerId, StoreId};
use yadkv_proto::metapb::{Peer, Region, RegionEpoch, Store, StoreLabel};
use yadkv_proto::pdpb::{
    self, PeerStats, RegionHeartbeatRequest, RegionHeartbeatResponse, RequestHeader, StoreStats,
};
use yadkv_proto::release;
use yadkv_proto::work::{Counts, is_sharp_change};
use yadkv_proto::yadkvpb::ReportResolvedRequest;

/// The duration of an operator step that copies no data.
const STEP_MS: u64 = 50;
/// The time that a region is leaderless after its leader's store dies.
const ELECTION_MS: u64 = 2000;
/// The region heartbeat interval.
const REPORT_MS: u64 = 60_000;
const STORE_HEARTBEAT_MS: u64 = 3000;
const TICK_MS: u64 = 100;
/// The minimum interval over which a leader reports load.
const COUNT_MS: u64 = 2000;
/// A store's snapshot bandwidth per millisecond.
const BYTES_PER_MS: u64 = 100 * MIB / 1000;
const MIB: u64 = 1 << 20;
const ZONES: u64 = 3;
/// The size at which stores split regions, from which PD derives the size of those that merge.
const SPLIT_BYTES: u64 = 256 * MIB;
/// In a large fleet, each bootstrap region is split into this many regions.
const PARTS: u64 = 3;
const FIRST_REGIONS_MAX: u64 = 4000;

/// A mock store.
#[derive(Clone, Debug)]
struct MockStore {
    zone: u64,
    rack: Option<u64>,
    capacity: u64,
    is_alive: bool,
    /// The total size of the store's replicas.
    used: u64,
    copies: u64,
    started: u32,
}

/// A mock region.
#[derive(Clone, Debug)]
struct MockRegion {
    region: Region,
    leader: Peer,
    term: u64,
    bytes: u64,
    /// Peers that are still waiting for their snapshot.
    empty: BTreeSet<u64>,
    /// Stores from which a replica was removed.
    left: BTreeSet<u64>,
    /// The start of the current load interval.
    counted_ms: u64,
    /// The requests per second.
    gets: u64,
    puts: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    StoreHeartbeat(u64),
    /// A region's periodic heartbeat is due.
    Report(u64),
    /// A leader has measured a new load.
    Measured(u64),
    /// A leader executes the operator step at this index of [`Fleet::steps`].
    Do(usize),
    /// A snapshot has arrived: region, peer and source store.
    Copied(u64, u64, u64),
    Elect(u64),
}

/// Counters since the start of the scenario.
#[derive(Clone, Copy, Debug, Default)]
struct Counted {
    copies: u64,
    bytes: u64,
    /// The part of `bytes` that was copied for a merge or for load.
    optional_bytes: u64,
    back: u64,
    transfers: u64,
    /// The time of the last snapshot or leader transfer.
    last_ms: u64,
}

/// A PD with mock stores and regions in virtual time.
pub struct Fleet {
    now_ms: u64,
    pd: Driver,
    stores: BTreeMap<u64, MockStore>,
    regions: BTreeMap<u64, MockRegion>,
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    sent: u64,
    steps: Vec<RegionHeartbeatResponse>,
    counted: Counted,
    /// The first invariant violation.
    violation: Option<String>,
}

/// The result of a scenario.
#[derive(Clone, Debug)]
pub struct Report {
    pub name: String,
    /// The time from the start of the scenario to the last move.
    pub seconds: f64,
    /// The number of snapshots.
    pub copies: u64,
    /// The copied bytes relative to the minimum needed.
    pub surplus: f64,
    /// Snapshots to stores that had the region before.
    pub back: u64,
    /// The number of leader transfers.
    pub transfers: u64,
    /// Moves in the five minutes after the fleet had settled.
    pub after: u64,
    /// The lowest and highest relative deviation of a store's data from its share.
    pub data: (f64, f64),
    /// The same deviations for leader counts.
    pub leaders: (f64, f64),
    /// The same deviations for load, if there was any.
    pub load: Option<(f64, f64)>,
    /// Regions with the wrong number of replicas, or avoidably two in one zone.
    pub faults: usize,
    /// The first invariant violation.
    pub violation: Option<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent =
            |(low, high): (f64, f64)| format!("{:+.1} to {:+.1} %", 100.0 * low, 100.0 * high);
        write!(
            f,
            "{:<8} {:>6.0} s, {} copies ({:.2} x the minimum bytes, {} back), {} transfers, {} moves after; data {}, leaders {}, \
             {} misplaced regions",
            self.name,
            self.seconds,
            self.copies,
            self.surplus,
            self.back,
            self.transfers,
            self.after,
            percent(self.data),
            percent(self.leaders),
            self.faults
        )?;
        if let Some(load) = self.load {
            write!(f, ", load {}", percent(load))?;
        }
        self.violation
            .as_ref()
            .map_or(Ok(()), |wrong| write!(f, "; VIOLATION: {wrong}"))
    }
}

/// Hashes a number with SplitMix64.
fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

fn header(cluster_id: u64) -> Option<RequestHeader> {
    Some(RequestHeader {
        cluster_id,
        ..RequestHeader::default()
    })
}

/// Returns the header of a store's requests, which confirm PD.
fn store_header(cluster_id: u64, store: u64) -> Option<RequestHeader> {
    Some(RequestHeader {
        cluster_id,
        sender_id: store,
        evidence: Some(Box::default()),
        ..RequestHeader::default()
    })
}

fn boundary(number: u64, count: u64) -> bytes::Bytes {
    match number {
        0 => bytes::Bytes::new(),
        number if number == count => bytes::Bytes::new(),
        number => format!("{number:012}").into_bytes().into(),
    }
}

impl Fleet {
    /// Creates stores in three zones, and evenly spread regions of 8 to 256 MiB with one replica
    /// per zone.
    pub fn new(stores: u64, regions: u64, schedule: ScheduleConfig) -> Self {
        let url = "http://pd:2379".to_owned();
        let member = MemberAddress {
            id: PeerId(1),
            name: "pd".into(),
            client_url: url.clone(),
            peer_url: url,
            is_learner: false,
        };
        let mut config = Config::new(PeerId(1), vec![member], 1, 1);
        let parts = if regions > FIRST_REGIONS_MAX {
            PARTS
        } else {
            1
        };
        let count = regions.div_ceil(parts) * parts;
        let first = (1..count / parts).map(|number| boundary(number * parts, count));
        config.bootstrap.borders = first.collect();
        config.schedule = schedule;
        config.schedule.store_dead_time = Duration::from_secs(60);
        let mut fleet = Self {
            now_ms: 0,
            pd: Driver::new(config),
            stores: BTreeMap::new(),
            regions: BTreeMap::new(),
            events: BinaryHeap::new(),
            sent: 0,
            steps: Vec::new(),
            counted: Counted::default(),
            violation: None,
        };
        while fleet.cluster_id() == 0 || !fleet.pd.member().is_leader() {
            fleet.now_ms += TICK_MS;
            fleet.pd.tick(fleet.now_ms);
        }
        for number in 0..stores {
            fleet.join(number % ZONES, 4 << 40);
        }
        fleet.pass(1000);
        fleet.place(parts);
        fleet
    }

    fn cluster_id(&self) -> u64 {
        self.pd.member().cluster_id().map_or(0, |id| id.0)
    }

    fn after(&mut self, ms: u64, event: Event) {
        self.sent += 1;
        self.events
            .push(Reverse((self.now_ms + ms, self.sent, event)));
    }

    /// Allocates consecutive ids and returns the first.
    fn ids(&mut self, count: u64) -> u64 {
        loop {
            let request = pdpb::AllocIdRequest {
                header: header(self.cluster_id()),
                count: count as u32,
            };
            if let Some(PdResponse::AllocId(ids)) = self.pd.request(request, self.now_ms) {
                return ids.id;
            }
            self.pass(TICK_MS);
        }
    }

    /// Registers a new store and returns its id.
    pub fn join(&mut self, zone: u64, capacity: u64) -> u64 {
        let id = self.ids(1);
        let label = |key: &str, value: String| StoreLabel {
            key: key.into(),
            value,
        };
        let store = Store {
            id,
            address: format!("store{id}:20160"),
            labels: vec![label("zone", format!("z{zone}"))],
            ..Store::default()
        };
        let request = pdpb::PutStoreRequest {
            header: store_header(self.cluster_id(), id),
            store: Some(release::tell(release::OLDEST, store)),
        };
        self.pd.request(request, self.now_ms);
        let machine = MockStore {
            zone,
            rack: None,
            capacity,
            is_alive: true,
            used: 0,
            copies: 0,
            started: (self.now_ms / 1000) as u32,
        };
        self.stores.insert(id, machine);
        self.after(0, Event::StoreHeartbeat(id));
        id
    }

    /// Splits the bootstrap regions and spreads their replicas over all stores.
    fn place(&mut self, parts: u64) {
        let first: Vec<Region> = {
            let regions = self.pd.member().cluster().regions();
            regions.iter().map(|region| Region::clone(region)).collect()
        };
        let zone = |zone: u64| -> Vec<u64> {
            let stores = self.stores.iter();
            stores
                .filter(|(_, store)| store.zone == zone)
                .map(|(id, _)| *id)
                .collect()
        };
        let zones: Vec<Vec<u64>> = (0..ZONES).map(zone).collect();
        let mut next = self.ids(first.len() as u64 * parts * (ZONES + 1));
        let mut number = 0;
        for old in first {
            // PD's own fixed regions, above the numeric boundaries, are not split.
            let cut = old.start_key.is_empty() || old.start_key.iter().all(u8::is_ascii_digit);
            let cut = cut && old.end_key.iter().all(u8::is_ascii_digit) && !old.end_key.is_empty();
            let begin = std::str::from_utf8(&old.start_key)
                .ok()
                .and_then(|text| text.parse::<u64>().ok());
            let begin = begin.unwrap_or(0);
            let count = if cut { parts } else { 1 };
            let mut new = Vec::new();
            for part in 0..count {
                let is_last = part + 1 == count;
                let mut region = old.clone();
                if !is_last {
                    (region.id, next) = (next, next + 1);
                    region.end_key = boundary(begin + part + 1, u64::MAX);
                }
                if part > 0 {
                    region.start_key = boundary(begin + part, u64::MAX);
                }
                region.region_epoch = Some(RegionEpoch {
                    conf_ver: 10,
                    version: if count > 1 { count } else { 1 },
                });
                region.peers.clear();
                for stores in &zones {
                    let at = (number / ZONES + mix(number / stores.len() as u64)) as usize;
                    let store_id = stores[at % stores.len()];
                    region.peers.push(Peer {
                        id: next,
                        store_id,
                        ..Peer::default()
                    });
                    next += 1;
                }
                number += 1;
                new.push(region);
            }
            if count > 1 {
                let request = pdpb::ReportBatchSplitRequest {
                    header: header(self.cluster_id()),
                    regions: new.clone(),
                };
                self.pd.request(request, self.now_ms);
            }
            for region in new {
                self.add(region);
            }
        }
    }

    fn add(&mut self, region: Region) {
        let id = region.id;
        let bytes = (8 + mix(id) % 249) * MIB;
        for peer in &region.peers {
            if let Some(store) = self.stores.get_mut(&peer.store_id) {
                store.used += bytes;
            }
        }
        let row = MockRegion {
            leader: region.peers[(mix(id) >> 32) as usize % region.peers.len()],
            region,
            term: 6,
            bytes,
            empty: BTreeSet::new(),
            left: BTreeSet::new(),
            counted_ms: self.now_ms,
            gets: 0,
            puts: 0,
        };
        self.regions.insert(id, row);
        self.after(mix(id) % 1000, Event::Report(id));
    }

    /// Advances virtual time.
    pub fn pass(&mut self, ms: u64) {
        let end = self.now_ms + ms;
        while self.now_ms < end {
            self.now_ms += TICK_MS;
            while let Some(Reverse((due, ..))) = self.events.peek()
                && *due <= self.now_ms
            {
                if let Some(Reverse((_, _, event))) = self.events.pop() {
                    self.handle(event);
                }
            }
            self.pd.tick(self.now_ms);
            for asked in self.pd.pushes() {
                self.schedule_step(asked);
            }
        }
        if self.violation.is_none() {
            self.violation = self.pd.member().projection_mismatch();
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::StoreHeartbeat(store) => self.store_heartbeat(store),
            Event::Report(region) => {
                if self.regions.contains_key(&region) {
                    self.after(REPORT_MS, Event::Report(region));
                    self.report(region);
                }
            }
            Event::Measured(region) => self.report(region),
            Event::Do(at) => {
                let asked = std::mem::take(&mut self.steps[at]);
                self.execute_step(&asked);
            }
            Event::Copied(region, peer, from) => self.copied(region, peer, from),
            Event::Elect(region) => self.elect(region),
        }
    }

    fn store_heartbeat(&mut self, id: u64) {
        let Some(store) = self.stores.get(&id).filter(|store| store.is_alive) else {
            return;
        };
        let stats = StoreStats {
            store_id: id,
            capacity: store.capacity,
            available: store.capacity.saturating_sub(store.used),
            used_size: store.used,
            start_time: store.started,
            ..StoreStats::default()
        };
        let request = pdpb::StoreHeartbeatRequest {
            header: store_header(self.cluster_id(), id),
            stats: Some(stats),
            store_report: None,
        };
        self.pd.request(request, self.now_ms);
        let sizes = ReportResolvedRequest {
            header: store_header(self.cluster_id(), id),
            split_bytes: SPLIT_BYTES,
            split_keys: u64::MAX,
            ..ReportResolvedRequest::default()
        };
        self.pd.request(sizes, self.now_ms);
        self.after(STORE_HEARTBEAT_MS, Event::StoreHeartbeat(id));
    }

    fn is_alive(&self, store: u64) -> bool {
        self.stores.get(&store).is_some_and(|store| store.is_alive)
    }

    /// Gives every region the gets and puts per second that `load` returns for its id. As real leaders do, they report
    /// a sharp change one to two windows later.
    fn set_load(&mut self, load: impl Fn(u64) -> [u64; 2]) {
        let mut changed = Vec::new();
        for (id, row) in &mut self.regions {
            let before = row.gets;
            [row.gets, row.puts] = load(*id);
            if is_sharp_change(before as f64, row.gets as f64) {
                changed.push(*id);
            }
        }
        for id in changed {
            self.measure(id, mix(id) % COUNT_MS);
        }
    }

    /// Restarts a region's counters after a delay, and has its leader report them one window later.
    fn measure(&mut self, id: u64, delay_ms: u64) {
        if let Some(row) = self.regions.get_mut(&id) {
            row.counted_ms = self.now_ms + delay_ms;
            self.after(delay_ms + COUNT_MS, Event::Measured(id));
        }
    }

    /// Returns a region's request counts since its last report, with ±10 % of noise.
    fn counts(&mut self, id: u64) -> Option<(Counts, Duration)> {
        let (now_ms, row) = (self.now_ms, self.regions.get_mut(&id)?);
        let since = now_ms.saturating_sub(row.counted_ms);
        if since < COUNT_MS {
            return None;
        }
        row.counted_ms = now_ms;
        let count = |rate: u64| rate * since / 1000 * (90 + mix(id ^ now_ms) % 21) / 100;
        let counts = Counts {
            reads: count(row.gets),
            writes: count(row.puts),
            ..Counts::default()
        };
        Some((counts, Duration::from_millis(since)))
    }

    fn report(&mut self, id: u64) {
        let counts = self.counts(id);
        let Some(row) = self
            .regions
            .get(&id)
            .filter(|row| self.is_alive(row.leader.store_id))
        else {
            return;
        };
        let peers = row.region.peers.iter();
        let silent = peers.clone().filter(|peer| !self.is_alive(peer.store_id));
        let silent = silent.map(|peer| PeerStats {
            peer: Some(*peer),
            down_seconds: 5,
        });
        let mut request = RegionHeartbeatRequest {
            header: header(self.cluster_id()),
            region: Some(row.region.clone()),
            leader: Some(row.leader),
            term: row.term,
            approximate_size: row.bytes,
            approximate_kv_size: row.bytes.max(1),
            pending_peers: peers
                .filter(|peer| row.empty.contains(&peer.id))
                .copied()
                .collect(),
            down_peers: silent.collect(),
            ..RegionHeartbeatRequest::default()
        };
        if let Some((counts, since)) = counts {
            counts.tell(&mut request, since, self.now_ms);
        }
        if let Some(PdResponse::RegionHeartbeat(asked)) = self.pd.request(request, self.now_ms) {
            self.schedule_step(asked);
        }
    }

    /// Kills a store and schedules elections for the regions that it leads.
    fn kill(&mut self, id: u64) {
        if let Some(store) = self.stores.get_mut(&id) {
            store.is_alive = false;
        }
        let rows = self.regions.values();
        let led: Vec<u64> = rows
            .filter(|row| row.leader.store_id == id)
            .map(|row| row.region.id)
            .collect();
        for region in led {
            self.after(ELECTION_MS, Event::Elect(region));
        }
    }

    fn revive(&mut self, id: u64) {
        if let Some(store) = self.stores.get_mut(&id) {
            (store.is_alive, store.started) = (true, (self.now_ms / 1000) as u32);
        }
        self.after(0, Event::StoreHeartbeat(id));
    }

    fn command(&mut self, id: u64, command: StoreCommand) {
        let order = AdminCommand::Store(StoreId(id), command);
        if let Err(refusal) = self.pd.order(order, self.now_ms) {
            self.violation
                .get_or_insert(format!("{command:?} of store {id} failed: {refusal}"));
        }
    }
}
