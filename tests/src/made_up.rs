//! A large fleet that is made up: stores without data tell a real placement driver of regions that nobody has.
//!
//! *Place*: the figures about what a fleet costs, and how the console shows it.
//!
//! *Life of a fleet*: a placement driver → stores register → the first region is cut into all others → every region reports
//! once a minute, spread over it, through its leader's stream → dropped: all is gone.
//!
//! *Invariants*: descriptors are computed from a region's number, so a million of them need no memory here. Every store leads
//! as many as any other, so there is nothing to move; what is asked of the stores they do not do.
//!
//! *Next stop*: `figures/million.rs`.

use crate::{Process, free_addresses};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Interval, interval_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use yadkv_proto::metapb::{Peer, Region, RegionEpoch, Store};
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::pdpb::{
    AllocIdRequest, GetClusterConfigRequest, GetMembersRequest, GetRegionRequest, PutStoreRequest,
    RegionHeartbeatRequest, ReportBatchSplitRequest, RequestHeader, StoreHeartbeatRequest,
    StoreStats,
};
use yadkv_proto::work::Counts;

/// How often a region reports, and how often a store: as real ones do.
const REPORT: Duration = Duration::from_secs(60);
const BEAT: Duration = Duration::from_secs(3);
/// How often a store sends what is due.
const TURN: Duration = Duration::from_millis(500);
/// Parts in one report of a split.
const PARTS: u64 = 500;
const REPLICAS: u64 = 3;
const REGION_BYTES: u64 = 64 << 20;
const CAPACITY: u64 = 4 << 40;
/// Gets a second of each region.
const GETS: u64 = 10;
const LOOK_UP_PAUSE: Duration = Duration::from_millis(2);
const PATIENCE: Duration = Duration::from_secs(60);
/// Reports that wait for the placement driver, of one store.
const QUEUE: usize = 64;

/// Where every region is, and since when.
#[derive(Debug)]
struct Plan {
    cluster_id: u64,
    stores: Vec<u64>,
    regions: u64,
    /// First of the ids of each report's regions and peers.
    ids: Vec<u64>,
    /// The region that all others were cut from, which is the last one now.
    rest: Region,
}

/// Such a fleet.
#[derive(Debug)]
pub struct MadeUp {
    /// Its placement driver.
    pub pd: Process,
    /// Where that listens.
    pub address: String,
    plan: Arc<Plan>,
    tasks: JoinSet<()>,
    runtime: Runtime,
    _folder: TempDir,
}

fn border(number: u64) -> String {
    format!("k{number:09}")
}

impl Plan {
    fn header(&self) -> Option<RequestHeader> {
        header(self.cluster_id)
    }

    /// Stores that have a region: the first one leads it.
    fn placed(&self, number: u64) -> impl Iterator<Item = u64> {
        let count = self.stores.len() as u64;
        let at = move |replica| (number + replica * count / REPLICAS) % count;
        (0..REPLICAS).map(move |replica| self.stores[at(replica) as usize])
    }

    fn region(&self, number: u64) -> Region {
        let (report, place) = (number / PARTS, number % PARTS);
        let id = self.ids[report as usize] + place * (REPLICAS + 1);
        let peers = self.placed(number).zip(id + 1..);
        let start = match number {
            0 => String::new(),
            _ => border(number),
        };
        Region {
            id,
            start_key: start.into(),
            end_key: border(number + 1).into(),
            region_epoch: Some(RegionEpoch {
                conf_ver: 10,
                version: 1 + (report + 1) * PARTS,
            }),
            peers: peers.map(|(store_id, id)| peer(id, store_id)).collect(),
            ..Region::default()
        }
    }

    fn heartbeat(&self, number: u64) -> RegionHeartbeatRequest {
        let region = self.region(number);
        let mut heartbeat = RegionHeartbeatRequest {
            header: self.header(),
            leader: region.peers.first().copied(),
            region: Some(region),
            term: 6,
            approximate_size: REGION_BYTES,
            approximate_kv_size: REGION_BYTES,
            approximate_keys: REGION_BYTES >> 10,
            ..RegionHeartbeatRequest::default()
        };
        let counts = Counts {
            reads: GETS * REPORT.as_secs(),
            ..Counts::default()
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.expect("the clock is right").as_millis() as u64;
        counts.tell(&mut heartbeat, REPORT, now);
        heartbeat
    }
}

fn peer(id: u64, store_id: u64) -> Peer {
    Peer {
        id,
        store_id,
        ..Peer::default()
    }
}

fn header(cluster_id: u64) -> Option<RequestHeader> {
    Some(RequestHeader {
        cluster_id,
        ..RequestHeader::default()
    })
}

fn channel(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    endpoint.expect("an address").connect_lazy()
}

impl MadeUp {
    /// So many stores, and about so many regions; returns when all have reported.
    pub fn start(stores: u64, regions: u64) -> Self {
        let folder = TempDir::new().expect("a temporary folder");
        let address = free_addresses(1).remove(0);
        let place = (folder.path(), "pd".to_owned());
        let at = (address.as_str(), address.as_str());
        let mut pd = Process::server("pd", place, at, &address, &[]);
        pd.start();
        let runtime = Runtime::new().expect("a runtime");
        let plan = Arc::new(runtime.block_on(cut(&address, stores, regions)));
        let mut fleet = Self {
            pd,
            address,
            plan,
            tasks: JoinSet::new(),
            runtime,
            _folder: folder,
        };
        // Connections begin tasks.
        let handle = fleet.runtime.handle().clone();
        let _entered = handle.enter();
        let (done, mut first) = mpsc::channel(1);
        for (number, store) in fleet.plan.stores.iter().enumerate() {
            let (plan, pd) = (fleet.plan.clone(), PdClient::new(channel(&fleet.address)));
            let reports = report_all(plan.clone(), pd.clone(), number as u64, done.clone());
            fleet.tasks.spawn(reports);
            let beats = apart(BEAT, number as u64, plan.stores.len());
            fleet.tasks.spawn(beat(plan, pd, *store, beats));
        }
        drop(done);
        // Closed when every store has reported everything once.
        fleet.runtime.block_on(first.recv());
        fleet
    }

    /// Asks so many times where a key is, one after the other, and between them for something that is not served: what the machine
    /// and gRPC take by themselves. How long each of both took, the quickest first.
    pub fn look_up(&self, count: u64) -> [Vec<Duration>; 2] {
        let asks = async {
            let mut pd = PdClient::new(channel(&self.address));
            let (mut took, mut refused) = (Vec::new(), Vec::new());
            for number in 0..count {
                let begun = Instant::now();
                let found = self.find(&mut pd, number * 7919 % self.plan.regions).await;
                took.push(begun.elapsed());
                assert!(found, "somebody leads every region");
                tokio::time::sleep(LOOK_UP_PAUSE).await;
                let begun = Instant::now();
                let answer = pd
                    .get_cluster_config(GetClusterConfigRequest::default())
                    .await;
                refused.push(begun.elapsed());
                assert!(answer.is_err_and(|status| status.code() == tonic::Code::Unimplemented));
                tokio::time::sleep(LOOK_UP_PAUSE).await;
            }
            [took, refused]
        };
        // Its connection does not wait for its turn behind those of a thousand stores on this side.
        let apart = Builder::new_current_thread().enable_all().build();
        let mut took = apart.expect("a runtime").block_on(asks);
        took.iter_mut().for_each(|times| times.sort_unstable());
        took
    }

    /// Waits until the placement driver says where a key is.
    pub fn wait_until_answered(&self) {
        self.runtime.block_on(async {
            let mut pd = PdClient::new(channel(&self.address));
            eventually(async || self.find(&mut pd, 0).await.then_some(())).await;
        });
    }

    /// Whether it is said who leads a region.
    async fn find(&self, pd: &mut PdClient<Channel>, number: u64) -> bool {
        let request = GetRegionRequest {
            header: self.plan.header(),
            region_key: border(number).into(),
            ..GetRegionRequest::default()
        };
        let answer = pd.get_region(request).await;
        answer.is_ok_and(|answer| answer.into_inner().leader.is_some())
    }
}

/// Registers the stores, and tells of the regions as of parts of the first one.
async fn cut(address: &str, stores: u64, regions: u64) -> Plan {
    let mut pd = PdClient::new(channel(address));
    let cluster_id = eventually(async || {
        let members = pd.get_members(GetMembersRequest::default()).await.ok()?;
        let id = members.into_inner().header?.cluster_id;
        let request = AllocIdRequest {
            header: header(id),
            count: 1,
        };
        (id != 0 && pd.alloc_id(request).await.is_ok()).then_some(id)
    })
    .await;
    let mut plan = Plan {
        cluster_id,
        stores: Vec::new(),
        regions: regions.next_multiple_of(PARTS),
        ids: Vec::new(),
        rest: Region::default(),
    };
    for number in 0..stores {
        let id = ids(&mut pd, cluster_id, 1).await;
        let store = Store {
            id,
            address: format!("made-up-{number}:20160"),
            ..Store::default()
        };
        let request = PutStoreRequest {
            header: plan.header(),
            store: Some(store),
        };
        pd.put_store(request).await.expect("a store registers");
        plan.stores.push(id);
    }
    plan.rest = eventually(async || {
        let request = GetRegionRequest {
            header: header(cluster_id),
            ..GetRegionRequest::default()
        };
        pd.get_region(request).await.ok()?.into_inner().region
    })
    .await;
    for report in 0..plan.regions / PARTS {
        let first = ids(&mut pd, cluster_id, PARTS * (REPLICAS + 1)).await;
        plan.ids.push(first);
        let numbers = report * PARTS..(report + 1) * PARTS;
        let mut parts: Vec<Region> = numbers.clone().map(|number| plan.region(number)).collect();
        plan.rest.start_key = border(numbers.end).into();
        plan.rest.region_epoch = parts[0].region_epoch;
        parts.push(plan.rest.clone());
        let request = ReportBatchSplitRequest {
            header: plan.header(),
            regions: parts,
        };
        let answer = pd.report_batch_split(request).await.expect("an answer");
        let refused = answer.into_inner().header.and_then(|header| header.error);
        assert_eq!(refused, None);
    }
    plan
}

async fn ids(pd: &mut PdClient<Channel>, cluster_id: u64, count: u64) -> u64 {
    let request = AllocIdRequest {
        header: header(cluster_id),
        count: count as u32,
    };
    pd.alloc_id(request).await.expect("ids").into_inner().id
}

async fn eventually<T>(mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = ask().await {
            return found;
        }
        assert!(
            begun.elapsed() < PATIENCE,
            "the placement driver is not ready"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// What a store does every `period`: stores were not started at once, and do not go in step.
fn apart(period: Duration, store: u64, stores: usize) -> Interval {
    let shift = period * store as u32 / stores as u32;
    interval_at(tokio::time::Instant::now() + shift, period)
}

/// Reports of all regions that a store leads, each once a minute; opens another stream when one ends.
async fn report_all(plan: Arc<Plan>, pd: PdClient<Channel>, store: u64, done: mpsc::Sender<()>) {
    let mut done = Some(done);
    let led = |turn: u32| {
        let stores = plan.stores.len() as u64;
        let turns = REPORT.as_millis() / TURN.as_millis();
        let mine = (store..plan.regions).step_by(stores as usize);
        mine.skip(turn as usize).step_by(turns as usize)
    };
    loop {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let mut pd = pd.clone();
        let answers = tokio::spawn(async move {
            let stream = pd.region_heartbeat(ReceiverStream::new(receiver)).await;
            let mut answers = stream?.into_inner();
            while answers.message().await?.is_some() {}
            Ok::<(), tonic::Status>(())
        });
        let mut turns = apart(TURN, store, plan.stores.len());
        let mut turn = 0;
        'stream: loop {
            // The first round in one go.
            if done.is_none() {
                turns.tick().await;
            }
            for number in led(turn) {
                if sender.send(plan.heartbeat(number)).await.is_err() {
                    break 'stream;
                }
            }
            turn += 1;
            if turn == (REPORT.as_millis() / TURN.as_millis()) as u32 {
                (turn, done) = (0, None);
            }
        }
        answers.abort();
        tokio::time::sleep(TURN).await;
    }
}

/// A store's own heartbeats.
async fn beat(plan: Arc<Plan>, mut pd: PdClient<Channel>, store: u64, mut beats: Interval) {
    let replicas = plan.regions * REPLICAS / plan.stores.len() as u64;
    let used = replicas * REGION_BYTES;
    loop {
        beats.tick().await;
        let stats = StoreStats {
            store_id: store,
            capacity: CAPACITY,
            available: CAPACITY - used,
            used_size: used,
            region_count: replicas as u32,
            ..StoreStats::default()
        };
        let request = StoreHeartbeatRequest {
            header: plan.header(),
            stats: Some(stats),
            ..StoreHeartbeatRequest::default()
        };
        // Who does not answer is told again.
        let _ = pd.store_heartbeat(request).await;
    }
}
