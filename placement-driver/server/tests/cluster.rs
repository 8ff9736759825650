//! Tests of a PD cluster through gRPC, with real sockets and disks.

use crate::support::{Cluster, header, http, put_store, until};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Channel;
use yadkv_proto::etcdserverpb::cluster_client::ClusterClient;
use yadkv_proto::etcdserverpb::kv_client::KvClient;
use yadkv_proto::etcdserverpb::{MemberListRequest, RangeRequest};
use yadkv_proto::keyspacepb::LoadKeyspaceRequest;
use yadkv_proto::keyspacepb::keyspace_client::KeyspaceClient;
use yadkv_proto::keyspacepb::keyspace_meta::Keyspace;
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::pdpb::*;
use yadkv_proto::ts::Ts;

/// A `Tso` stream with one request in flight.
struct TsoStream {
    requests: mpsc::Sender<TsoRequest>,
    answers: tonic::Streaming<TsoResponse>,
    cluster_id: u64,
}

impl TsoStream {
    async fn open(mut pd: PdClient<Channel>, cluster_id: u64) -> Self {
        let (requests, receiver) = mpsc::channel(16);
        let responses = pd
            .tso(ReceiverStream::new(receiver))
            .await
            .unwrap()
            .into_inner();
        Self {
            requests,
            answers: responses,
            cluster_id,
        }
    }

    /// Returns the first and last timestamp of a block.
    async fn take(&mut self, count: u32) -> Result<[(i64, i64); 2], tonic::Status> {
        let request = TsoRequest {
            header: header(self.cluster_id),
            count,
            ..TsoRequest::default()
        };
        // A closed stream is detected when reading the response.
        let _ = self.requests.send(request).await;
        let response = self
            .answers
            .message()
            .await?
            .ok_or(tonic::Status::unavailable("stream ended"))?;
        let last = response.timestamp.unwrap();
        assert_eq!(response.count, count);
        Ok([
            (last.physical, last.logical + 1 - i64::from(count)),
            (last.physical, last.logical),
        ])
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timestamps_rise_across_a_killed_leader() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    let (id, leader) = cluster.leader().await;
    let mut timestamps = TsoStream::open(cluster.servers[leader].pd().await, id).await;
    let mut last = (0, 0);
    for count in [1, 1000, 262_144, 1, 1, 500] {
        let [first, end] = timestamps.take(count).await.unwrap();
        assert!(first > last);
        last = end;
    }
    let wall_ms = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .as_millis();
    assert!(
        (last.0 - wall_ms as i64).abs() < 2000,
        "physical follows the clock"
    );

    cluster.servers[leader].stop().await.unwrap();
    assert!(
        timestamps.take(1).await.is_err(),
        "the dead leader's stream ends"
    );
    let (again, next) = cluster.leader().await;
    assert_eq!(id, again);
    assert_ne!(leader, next);
    let mut timestamps = TsoStream::open(cluster.servers[next].pd().await, id).await;
    let [first, end] = timestamps.take(100).await.unwrap();
    assert!(first > last);

    // The old leader restarts as a follower, so a stream to it fails.
    cluster.servers[leader].restart().await;
    let followed = until("the old leader follows", || async {
        let mut pd = cluster.servers[leader].pd().await;
        pd.get_members(GetMembersRequest::default())
            .await
            .ok()?
            .into_inner()
            .leader
    });
    followed.await;
    let mut lost = TsoStream::open(cluster.servers[leader].pd().await, id).await;
    assert_eq!(lost.take(1).await.unwrap_err().code(), Code::Unavailable);
    assert!(timestamps.take(1).await.unwrap()[0] > end);
    for server in &mut cluster.servers {
        server.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_cluster_and_a_wrong_count_end_the_stream() {
    let cluster = Cluster::start(1, |_| {}).await;
    let (id, leader) = cluster.leader().await;
    let mut timestamps = TsoStream::open(cluster.servers[leader].pd().await, id + 1).await;
    assert_eq!(
        timestamps.take(1).await.unwrap_err().code(),
        Code::FailedPrecondition
    );
    let mut timestamps = TsoStream::open(cluster.servers[leader].pd().await, id).await;
    assert_eq!(
        timestamps.take(0).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    let mut timestamps = TsoStream::open(cluster.servers[leader].pd().await, id).await;
    timestamps.take(1).await.unwrap();
}

/// Three stores register through a follower, and every API shows the initial regions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_stores_bootstrap_the_cluster() {
    let cluster = Cluster::start(3, |config| config.bootstrap.borders = vec!["m".into()]).await;
    let (id, leader) = cluster.leader().await;
    let follower = &cluster.servers[(leader + 1) % 3];
    let mut pd = follower.pd().await;
    let early = pd
        .get_region(GetRegionRequest {
            header: header(id),
            ..Default::default()
        })
        .await
        .unwrap();
    let error = early.into_inner().header.unwrap().error.unwrap();
    assert_eq!(error.r#type(), ErrorType::NotBootstrapped);

    let stores = cluster.join(&mut pd, id, 3).await;
    // Only a known store may take another one's address.
    let request = AllocIdRequest {
        header: header(id),
        count: 1,
    };
    let new = pd.alloc_id(request).await.unwrap().into_inner().id;
    let taken = put_store(&mut pd, id, new, "127.0.0.1:20160")
        .await
        .unwrap();
    let error = taken.header.unwrap().error.unwrap();
    assert!(
        error.message.contains("127.0.0.1:20160"),
        "{}",
        error.message
    );

    let bootstrapped = until("bootstrap", || async {
        let mut pd = follower.pd().await;
        let response = pd
            .is_bootstrapped(IsBootstrappedRequest { header: header(id) })
            .await
            .ok()?;
        response.into_inner().bootstrapped.then_some(())
    });
    bootstrapped.await;
    check_regions(&mut pd, id, &stores).await;
    check_keyspace(&follower.url(), id).await;
    check_etcd(&follower.url()).await;
    check_refusals(&mut pd, id).await;
    for server in &cluster.servers {
        check_http(server.address).await;
    }
}

async fn check_regions(pd: &mut PdClient<Channel>, id: u64, stores: &[u64]) {
    let scan = ScanRegionsRequest {
        header: header(id),
        ..Default::default()
    };
    let regions = pd.scan_regions(scan).await.unwrap().into_inner();
    assert!(regions.header.unwrap().error.is_none());
    assert_eq!(regions.regions.len(), 7);
    assert_eq!(regions.region_metas.len(), regions.leaders.len());
    let mut key = bytes::Bytes::new();
    for region in &regions.region_metas {
        assert_eq!(region.start_key, key);
        assert_eq!(region.region_epoch.unwrap().version, 1);
        let on: Vec<_> = region.peers.iter().map(|peer| peer.store_id).collect();
        assert_eq!(on, stores);
        key = region.end_key.clone();
    }
    assert!(key.is_empty());
    let get = GetRegionRequest {
        header: header(id),
        region_key: b"n"[..].into(),
        need_buckets: false,
    };
    let found = pd
        .get_region(get.clone())
        .await
        .unwrap()
        .into_inner()
        .region
        .unwrap();
    assert_eq!(&found.start_key[..], b"m");
    let by_id = GetRegionByIdRequest {
        header: header(id),
        region_id: found.id,
        need_buckets: false,
    };
    assert_eq!(
        pd.get_region_by_id(by_id)
            .await
            .unwrap()
            .into_inner()
            .region
            .unwrap()
            .id,
        found.id
    );
    let inside = pd.get_prev_region(get.clone()).await.unwrap();
    assert_eq!(inside.into_inner().region.unwrap().id, found.id);
    let boundary = GetRegionRequest {
        region_key: found.start_key,
        ..get
    };
    let before = pd
        .get_prev_region(boundary)
        .await
        .unwrap()
        .into_inner()
        .region
        .unwrap();
    assert_eq!(&before.end_key[..], b"m");
}

async fn check_keyspace(url: &str, id: u64) {
    let mut client = KeyspaceClient::connect(url.to_owned()).await.unwrap();
    let load = |name: &str| LoadKeyspaceRequest {
        header: header(id),
        name: name.into(),
        namespace: None,
    };
    let found = client
        .load_keyspace(load("DEFAULT"))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(found.keyspace.unwrap().keyspace, Some(Keyspace::Id(0)));
    let unknown = client
        .load_keyspace(load("other"))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        unknown.header.unwrap().error.unwrap().r#type(),
        ErrorType::EntryNotFound
    );
}

async fn check_etcd(url: &str) {
    let mut kv = KvClient::connect(url.to_owned()).await.unwrap();
    let key = bytes::Bytes::from_static(b"/tidb/store/gcworker/saved_safe_point");
    let response = kv
        .range(RangeRequest {
            key,
            ..Default::default()
        })
        .await
        .unwrap()
        .into_inner();
    assert!(response.kvs.is_empty());
    let mut members = ClusterClient::connect(url.to_owned()).await.unwrap();
    let list = members
        .member_list(MemberListRequest::default())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(list.members.len(), 3);
    assert!(list.members[0].client_ur_ls[0].starts_with("http://127.0.0.1:"));
}

async fn check_refusals(pd: &mut PdClient<Channel>, id: u64) {
    let wrong = GetAllStoresRequest {
        header: header(id + 1),
        exclude_tombstone_stores: false,
    };
    assert_eq!(
        pd.get_all_stores(wrong).await.unwrap_err().code(),
        Code::FailedPrecondition
    );
    let unserved = pd
        .set_global_gc_barrier(SetGlobalGcBarrierRequest::default())
        .await
        .unwrap_err();
    assert_eq!(unserved.code(), Code::Unimplemented);
    let unknown = GetStoreRequest {
        header: header(id),
        store_id: 777,
    };
    let error = pd
        .get_store(unknown)
        .await
        .unwrap()
        .into_inner()
        .header
        .unwrap()
        .error
        .unwrap();
    assert!(error.message.contains("invalid store ID") && error.message.contains("not found"));
    let request = GetMinTsRequest { header: header(id) };
    let now = pd.get_min_ts(request).await.unwrap().into_inner();
    let now = Ts::first_of_ms(now.timestamp.unwrap().physical as u64).0;
    for safe_point in [now, now - 4] {
        let request = UpdateGcSafePointRequest {
            header: header(id),
            safe_point,
        };
        let response = pd.update_gc_safe_point(request).await.unwrap();
        assert_eq!(response.into_inner().new_safe_point, now);
    }
}

async fn check_http(address: std::net::SocketAddr) {
    let page = |path: &'static str| async move {
        let (code, body) = http(address, path).await;
        assert_eq!(code, 200, "{path}: {body}");
        body
    };
    let json = |body: String| serde_json::from_str::<serde_json::Value>(&body).unwrap();
    let regions = json(page("/pd/api/v1/regions").await);
    assert_eq!(regions["count"], 7);
    let stores = json(page("/pd/api/v1/stores").await);
    assert_eq!(stores["stores"][0]["store"]["address"], "127.0.0.1:20160");
    assert_eq!(stores["stores"][0]["store"]["state_name"], "Up");
    assert_eq!(stores["stores"][2]["status"]["region_count"], 7);
    assert!(stores["stores"][0]["status"]["leader_count"].is_u64());
    let members = json(page("/pd/api/v1/members").await);
    assert_eq!(members["members"].as_array().unwrap().len(), 3);
    assert!(members["leader"]["name"].is_string());
    assert!(page("/metrics").await.contains("yadkv_pd_term"));
    page("/health").await;
    assert_eq!(http(address, "/nothing").await.0, 404);
}

/// A store that leads all regions receives a leader transfer without another heartbeat.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_are_pushed_into_the_heartbeat_stream() {
    let quick = |config: &mut yadkv_placement_driver::Config| {
        config.bootstrap.stores = 2;
        config.schedule.interval = Duration::from_millis(200);
    };
    let cluster = Cluster::start(1, quick).await;
    let (id, leader) = cluster.leader().await;
    let mut pd = cluster.servers[leader].pd().await;
    let stores = cluster.join(&mut pd, id, 2).await;
    let regions = until("bootstrap", || async {
        let mut pd = cluster.servers[leader].pd().await;
        let scan = ScanRegionsRequest {
            header: header(id),
            ..Default::default()
        };
        let regions = pd.scan_regions(scan).await.ok()?.into_inner().region_metas;
        (!regions.is_empty()).then_some(regions)
    });
    let regions = regions.await;
    let (reports, receiver) = mpsc::channel(64);
    let mut operators = pd
        .region_heartbeat(ReceiverStream::new(receiver))
        .await
        .unwrap()
        .into_inner();
    for region in &regions {
        let leader = region
            .peers
            .iter()
            .find(|peer| peer.store_id == stores[0])
            .copied();
        let report = RegionHeartbeatRequest {
            header: header(id),
            region: Some(region.clone()),
            leader,
            term: 6,
            ..Default::default()
        };
        reports.send(report).await.unwrap();
    }
    let operator = tokio::time::timeout(crate::support::TIMEOUT, operators.message())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert_ne!(operator.region_id, 0);
    assert_eq!(
        operator.transfer_leader.unwrap().peer.unwrap().store_id,
        stores[1]
    );
    assert_eq!(operator.target_peer.unwrap().store_id, stores[0]);
}

/// A member that falls behind the compacted log installs a snapshot durably.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_member_receives_a_snapshot() {
    let short = |config: &mut yadkv_placement_driver::Config| {
        config.log.keep_entries = 8;
        config.log.chunk_bytes = 1024;
    };
    let mut cluster = Cluster::start(3, short).await;
    let (id, leader) = cluster.leader().await;
    let mut pd = cluster.servers[leader].pd().await;
    cluster.join(&mut pd, id, 3).await;
    let away = (leader + 1) % 3;
    cluster.servers[away].stop().await.unwrap();
    for safe_point in 1..=40 {
        let request = UpdateGcSafePointRequest {
            header: header(id),
            safe_point,
        };
        pd.update_gc_safe_point(request).await.unwrap();
    }
    cluster.servers[away].restart().await;
    let address = cluster.servers[away].address;
    let counted = |line: &'static str| async move {
        let (_, page) = http(address, "/metrics").await;
        page.lines().any(|found| found == line).then_some(())
    };
    let installed = "yadkv_pd_state_transfers_total{outcome=\"installed\"} 1";
    until("an installed snapshot", || counted(installed)).await;
    // After a restart it applies new entries without another snapshot.
    cluster.servers[away].stop().await.unwrap();
    cluster.servers[away].restart().await;
    let request = AllocIdRequest {
        header: header(id),
        count: 1,
    };
    let fourth = pd.alloc_id(request).await.unwrap().into_inner().id;
    let put = put_store(&mut pd, id, fourth, "127.0.0.1:20170").await;
    let refused = put.unwrap().header.and_then(|header| header.error);
    assert_eq!(refused, None);
    until("all stores", || counted("yadkv_pd_map_stores 4")).await;
    let installed = "yadkv_pd_state_transfers_total{outcome=\"installed\"} 0";
    assert_eq!(counted(installed).await, Some(()), "no second snapshot");
}
