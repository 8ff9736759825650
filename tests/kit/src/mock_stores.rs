//! Mock stores that make a real PD process manage a very large cluster, for benchmarks of PD.
//!
//! The stores register and report splits of the first region. Then each region sends a heartbeat
//! once a minute on its leader's stream, with the heartbeats spread evenly over the minute.
//!
//! The stores hold no data. Descriptors are computed from the region's number, so a million regions
//! need no memory here. Leaders and replicas are already balanced, and the stores ignore operators.

use crate::poll::wait_for;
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
    StoreStats, TsoRequest,
};
use yadkv_proto::release;
use yadkv_proto::work::Counts;

/// The region heartbeat interval. It and the store heartbeat interval match those of real stores.
const REGION_HEARTBEAT: Duration = Duration::from_secs(60);
const STORE_HEARTBEAT: Duration = Duration::from_secs(3);
/// The interval at which a store sends the region heartbeats that are due.
const SEND_INTERVAL: Duration = Duration::from_millis(500);
/// The number of new regions per split report.
const SPLIT_BATCH: u64 = 500;
const REPLICAS: u64 = 3;
const REGION_BYTES: u64 = 64 << 20;
const CAPACITY: u64 = 4 << 40;
/// The reported gets per second of each region.
const GETS: u64 = 10;
const LOOK_UP_PAUSE: Duration = Duration::from_millis(2);

/// The capacity of each store's queue of region heartbeats.
const QUEUE: usize = 64;

/// The ids and placement of all regions.
#[derive(Debug)]
struct Layout {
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
pub struct MockCluster {
    pub pd: Process,
    /// PD's address.
    pub address: String,
    layout: Arc<Layout>,
    tasks: JoinSet<()>,
    runtime: Runtime,
    _folder: TempDir,
}

fn boundary(number: u64) -> String {
    format!("k{number:09}")
}

impl Layout {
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
        let (report, place) = (number / SPLIT_BATCH, number % SPLIT_BATCH);
        let id = self.ids[report as usize] + place * (REPLICAS + 1);
        let peers = self.placed(number).zip(id + 1..);
        let start = match number {
            0 => String::new(),
            _ => boundary(number),
        };
        Region {
            id,
            start_key: start.into(),
            end_key: boundary(number + 1).into(),
            region_epoch: Some(RegionEpoch {
                conf_ver: 10,
                version: 1 + (report + 1) * SPLIT_BATCH,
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
            reads: GETS * REGION_HEARTBEAT.as_secs(),
            ..Counts::default()
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.expect("the clock is right").as_millis() as u64;
        counts.tell(&mut heartbeat, REGION_HEARTBEAT, now);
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

/// Returns the header of a store's requests, which confirm PD.
fn store_header(cluster_id: u64, store: u64) -> Option<RequestHeader> {
    Some(RequestHeader {
        cluster_id,
        sender_id: store,
        evidence: Some(Box::default()),
        ..RequestHeader::default()
    })
}

fn channel(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    endpoint.expect("an address").connect_lazy()
}

impl MockCluster {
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
        let layout = Arc::new(runtime.block_on(create_regions(&address, stores, regions)));
        let mut fleet = Self {
            pd,
            address,
            layout,
            tasks: JoinSet::new(),
            runtime,
            _folder: folder,
        };
        // Creating a channel spawns tasks, which needs the runtime.
        let handle = fleet.runtime.handle().clone();
        let _entered = handle.enter();
        let (done, mut first) = mpsc::channel(1);
        for (number, store) in fleet.layout.stores.iter().enumerate() {
            let (layout, pd) = (fleet.layout.clone(), PdClient::new(channel(&fleet.address)));
            let reports =
                send_region_heartbeats(layout.clone(), pd.clone(), number as u64, done.clone());
            fleet.tasks.spawn(reports);
            let ticks = staggered(STORE_HEARTBEAT, number as u64, layout.stores.len());
            fleet
                .tasks
                .spawn(send_store_heartbeats(layout, pd, *store, ticks));
        }
        drop(done);
        // The channel closes when every store has finished its first round of heartbeats.
        fleet.runtime.block_on(first.recv());
        fleet
    }

    /// Times `count` sequential `GetRegion` calls, alternating with an unimplemented call that
    /// measures the overhead of gRPC and the machine. Returns both sets of latencies, sorted.
    pub fn time_lookups(&self, count: u64) -> [Vec<Duration>; 2] {
        let asks = async {
            let mut pd = PdClient::new(channel(&self.address));
            let (mut took, mut refused) = (Vec::new(), Vec::new());
            for number in 0..count {
                let started = Instant::now();
                let found = self
                    .find(&mut pd, number * 7919 % self.layout.regions)
                    .await;
                took.push(started.elapsed());
                assert!(found, "every region has a leader");
                tokio::time::sleep(LOOK_UP_PAUSE).await;
                let started = Instant::now();
                let response = pd
                    .get_cluster_config(GetClusterConfigRequest::default())
                    .await;
                refused.push(started.elapsed());
                assert!(response.is_err_and(|status| status.code() == tonic::Code::Unimplemented));
                tokio::time::sleep(LOOK_UP_PAUSE).await;
            }
            [took, refused]
        };
        // A separate runtime keeps this client from queueing behind the mock stores' tasks.
        let staggered = Builder::new_current_thread().enable_all().build();
        let mut took = staggered.expect("a runtime").block_on(asks);
        took.iter_mut().for_each(|times| times.sort_unstable());
        took
    }

    /// Returns the sorted latencies of timestamp requests.
    pub fn time_timestamps(&self, count: u64) -> Vec<Duration> {
        let asks = async {
            let (requests, outgoing) = mpsc::channel(1);
            let request = TsoRequest {
                header: self.layout.header(),
                count: 1,
                ..TsoRequest::default()
            };
            // PD may hold the headers of the stream back until its first response.
            requests
                .send(request.clone())
                .await
                .expect("the stream is open");
            let mut pd = PdClient::new(channel(&self.address));
            let opened = pd.tso(ReceiverStream::new(outgoing)).await;
            let mut responses = opened.expect("PD serves timestamps").into_inner();
            let mut took = Vec::new();
            let mut started = Instant::now();
            for _ in 0..count {
                let response = responses.message().await.expect("PD serves timestamps");
                took.push(started.elapsed());
                assert!(response.is_some_and(|response| response.timestamp.is_some()));
                tokio::time::sleep(LOOK_UP_PAUSE).await;
                started = Instant::now();
                requests
                    .send(request.clone())
                    .await
                    .expect("the stream is open");
            }
            took
        };
        let staggered = Builder::new_current_thread().enable_all().build();
        let mut took = staggered.expect("a runtime").block_on(asks);
        took.sort_unstable();
        took
    }

    /// Waits until PD can route a key to a leader.
    pub fn wait_until_serving(&self) {
        self.runtime.block_on(async {
            let mut pd = PdClient::new(channel(&self.address));
            wait_for("PD is ready", async || {
                self.find(&mut pd, 0).await.then_some(())
            })
            .await;
        });
    }

    /// Returns whether PD knows a leader for the region.
    async fn find(&self, pd: &mut PdClient<Channel>, number: u64) -> bool {
        let request = GetRegionRequest {
            header: self.layout.header(),
            region_key: boundary(number).into(),
            ..GetRegionRequest::default()
        };
        let response = pd.get_region(request).await;
        response.is_ok_and(|response| response.into_inner().leader.is_some())
    }
}

/// Registers the stores and creates the regions by reporting splits of the first region.
async fn create_regions(address: &str, stores: u64, regions: u64) -> Layout {
    let mut pd = PdClient::new(channel(address));
    let cluster_id = wait_for("PD is ready", async || {
        let members = pd.get_members(GetMembersRequest::default()).await.ok()?;
        let id = members.into_inner().header?.cluster_id;
        let request = AllocIdRequest {
            header: header(id),
            count: 1,
        };
        (id != 0 && pd.alloc_id(request).await.is_ok()).then_some(id)
    })
    .await;
    let mut layout = Layout {
        cluster_id,
        stores: Vec::new(),
        regions: regions.next_multiple_of(SPLIT_BATCH),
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
            header: store_header(cluster_id, id),
            store: Some(release::tell(release::OLDEST, store)),
        };
        pd.put_store(request).await.expect("a store registers");
        layout.stores.push(id);
    }
    layout.rest = wait_for("PD is ready", async || {
        let request = GetRegionRequest {
            header: header(cluster_id),
            ..GetRegionRequest::default()
        };
        pd.get_region(request).await.ok()?.into_inner().region
    })
    .await;
    for report in 0..layout.regions / SPLIT_BATCH {
        let first = ids(&mut pd, cluster_id, SPLIT_BATCH * (REPLICAS + 1)).await;
        layout.ids.push(first);
        let numbers = report * SPLIT_BATCH..(report + 1) * SPLIT_BATCH;
        let mut parts: Vec<Region> = numbers
            .clone()
            .map(|number| layout.region(number))
            .collect();
        layout.rest.start_key = boundary(numbers.end).into();
        layout.rest.region_epoch = parts[0].region_epoch;
        parts.push(layout.rest.clone());
        let request = ReportBatchSplitRequest {
            header: layout.header(),
            regions: parts,
        };
        let response = pd.report_batch_split(request).await.expect("an answer");
        let refused = response.into_inner().header.and_then(|header| header.error);
        assert_eq!(refused, None);
    }
    layout
}

async fn ids(pd: &mut PdClient<Channel>, cluster_id: u64, count: u64) -> u64 {
    // PD gives ids to a new store before any store has confirmed it.
    let request = AllocIdRequest {
        header: store_header(cluster_id, 0),
        count: count as u32,
    };
    pd.alloc_id(request).await.expect("ids").into_inner().id
}

/// Returns an interval timer with a per-store phase, because real stores do not run in lockstep.
fn staggered(period: Duration, store: u64, stores: usize) -> Interval {
    let shift = period * store as u32 / stores as u32;
    interval_at(tokio::time::Instant::now() + shift, period)
}

/// Sends a heartbeat once a minute for each region that the store leads, and reopens the stream if
/// it breaks.
async fn send_region_heartbeats(
    layout: Arc<Layout>,
    pd: PdClient<Channel>,
    store: u64,
    done: mpsc::Sender<()>,
) {
    let mut done = Some(done);
    let led = |turn: u32| {
        let stores = layout.stores.len() as u64;
        let turns = REGION_HEARTBEAT.as_millis() / SEND_INTERVAL.as_millis();
        let mine = (store..layout.regions).step_by(stores as usize);
        mine.skip(turn as usize).step_by(turns as usize)
    };
    loop {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let mut pd = pd.clone();
        let responses = tokio::spawn(async move {
            let stream = pd.region_heartbeat(ReceiverStream::new(receiver)).await;
            let mut responses = stream?.into_inner();
            while responses.message().await?.is_some() {}
            Ok::<(), tonic::Status>(())
        });
        let mut turns = staggered(SEND_INTERVAL, store, layout.stores.len());
        let mut turn = 0;
        'stream: loop {
            // The first round is sent without pauses.
            if done.is_none() {
                turns.tick().await;
            }
            for number in led(turn) {
                if sender.send(layout.heartbeat(number)).await.is_err() {
                    break 'stream;
                }
            }
            turn += 1;
            if turn == (REGION_HEARTBEAT.as_millis() / SEND_INTERVAL.as_millis()) as u32 {
                (turn, done) = (0, None);
            }
        }
        responses.abort();
        tokio::time::sleep(SEND_INTERVAL).await;
    }
}

/// Sends store heartbeats.
async fn send_store_heartbeats(
    layout: Arc<Layout>,
    mut pd: PdClient<Channel>,
    store: u64,
    mut ticks: Interval,
) {
    let replicas = layout.regions * REPLICAS / layout.stores.len() as u64;
    let used = replicas * REGION_BYTES;
    loop {
        ticks.tick().await;
        let stats = StoreStats {
            store_id: store,
            capacity: CAPACITY,
            available: CAPACITY - used,
            used_size: used,
            region_count: replicas as u32,
            ..StoreStats::default()
        };
        let request = StoreHeartbeatRequest {
            header: store_header(layout.cluster_id, store),
            stats: Some(stats),
            ..StoreHeartbeatRequest::default()
        };
        // The next heartbeat makes up for a failed one.
        let _ = pd.store_heartbeat(request).await;
    }
}
