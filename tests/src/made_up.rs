//! Mock stores that make a real PD process manage a very large cluster, for benchmarks of PD and
//! the console.
//!
//! The stores register and report splits of the first region. Then each region sends a heartbeat
//! once a minute on its leader's stream, with the heartbeats spread evenly over the minute.
//!
//! The stores hold no data. Descriptors are computed from the region's number, so a million regions
//! need no memory here. Leaders and replicas are already balanced, and the stores ignore operators.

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

/// The region heartbeat interval. It and the store heartbeat interval match those of real stores.
const REPORT: Duration = Duration::from_secs(60);
const BEAT: Duration = Duration::from_secs(3);
/// The interval at which a store sends the region heartbeats that are due.
const TURN: Duration = Duration::from_millis(500);
/// The number of new regions per split report.
const PARTS: u64 = 500;
const REPLICAS: u64 = 3;
const REGION_BYTES: u64 = 64 << 20;
const CAPACITY: u64 = 4 << 40;
/// The reported gets per second of each region.
const GETS: u64 = 10;
const LOOK_UP_PAUSE: Duration = Duration::from_millis(2);
const PATIENCE: Duration = Duration::from_secs(60);
/// The capacity of each store's queue of region heartbeats.
const QUEUE: usize = 64;

/// The ids and placement of all regions.
#[derive(Debug)]
struct Plan {
    cluster_id: u64,
    stores: Vec<u64>,
    regions: u64,
    /// The first region or peer id allocated for each split report.
    ids: Vec<u64>,
    /// The original region, which keeps the rightmost range.
    rest: Region,
}

/// A PD process with mock stores. Dropping it stops both.
#[derive(Debug)]
pub struct MadeUp {
    pub pd: Process,
    /// PD's address.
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

    /// Returns the stores of a region's replicas, leader first.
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
    /// Starts `stores` stores with about `regions` regions, and returns once every region has sent
    /// a heartbeat.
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
        // Creating a channel spawns tasks, which needs the runtime.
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
        // The channel closes when every store has finished its first round of heartbeats.
        fleet.runtime.block_on(first.recv());
        fleet
    }

    /// Times `count` sequential `GetRegion` calls, alternating with an unimplemented call that
    /// measures the overhead of gRPC and the machine. Returns both sets of latencies, sorted.
    pub fn look_up(&self, count: u64) -> [Vec<Duration>; 2] {
        let asks = async {
            let mut pd = PdClient::new(channel(&self.address));
            let (mut took, mut refused) = (Vec::new(), Vec::new());
            for number in 0..count {
                let begun = Instant::now();
                let found = self.find(&mut pd, number * 7919 % self.plan.regions).await;
                took.push(begun.elapsed());
                assert!(found, "every region has a leader");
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
        // A separate runtime keeps this client from queueing behind the mock stores' tasks.
        let apart = Builder::new_current_thread().enable_all().build();
        let mut took = apart.expect("a runtime").block_on(asks);
        took.iter_mut().for_each(|times| times.sort_unstable());
        took
    }

    /// Waits until PD can route a key to a leader.
    pub fn wait_until_answered(&self) {
        self.runtime.block_on(async {
            let mut pd = PdClient::new(channel(&self.address));
            eventually(async || self.find(&mut pd, 0).await.then_some(())).await;
        });
    }

    /// Returns whether PD knows a leader for the region.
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

/// Registers the stores and creates the regions by reporting splits of the first region.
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
            address: format!("mock-{number}:20160"),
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

/// Returns an interval timer with a per-store phase, because real stores do not run in lockstep.
fn apart(period: Duration, store: u64, stores: usize) -> Interval {
    let shift = period * store as u32 / stores as u32;
    interval_at(tokio::time::Instant::now() + shift, period)
}

/// Sends a heartbeat once a minute for each region that the store leads, and reopens the stream if
/// it breaks.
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
            // The first round is sent without pauses.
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

/// Sends store heartbeats.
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
        // The next heartbeat makes up for a failed one.
        let _ = pd.store_heartbeat(request).await;
    }
}
