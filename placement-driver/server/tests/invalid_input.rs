//! A member survives malformed and huge messages, and rejects wrong data directories.

use crate::support::{Cluster, Server, bind, config, header, until};
use bytes::Bytes;
use tonic::{Code, Request};
use yadkv_placement_driver::NodeError;
use yadkv_proto::metapb::{Peer, Region, RegionEpoch};
use yadkv_proto::pdpb::*;
use yadkv_test_kit::codec::Verbatim;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_requests_are_rejected() {
    let cluster = Cluster::start(1, |config| config.bootstrap.stores = 1).await;
    let (id, leader) = cluster.leader().await;
    let server = &cluster.servers[leader];
    let endpoint = tonic::transport::Endpoint::from_shared(server.url()).unwrap();
    let mut grpc = tonic::client::Grpc::new(endpoint.connect().await.unwrap());
    let bytes = [
        &b"\xff\xff\xff\xff\xff"[..],
        b"\x0a\xff\xff\xff\xff\x0f",
        b"\x12\x80\x80\x80\x80\x80\x80\x80\x80\x80\x02",
        b"\x07",
    ];
    for path in [
        "/pdpb.PD/GetRegion",
        "/pdpb.PD/PutStore",
        "/pdpb.PD/Tso",
        "/yadkvpb.Transport/Deliver",
        "/keyspacepb.Keyspace/LoadKeyspace",
    ] {
        for garbage in bytes {
            grpc.ready().await.unwrap();
            let request = Request::new(tokio_stream::iter([Bytes::copy_from_slice(garbage)]));
            let path = tonic::codegen::http::uri::PathAndQuery::from_static(path);
            let response = grpc.streaming(request, path, Verbatim).await;
            if let Ok(response) = response {
                assert!(response.into_inner().message().await.is_err());
            }
        }
    }
    let mut pd = server.pd().await;
    let stores = cluster.join(&mut pd, id, 1).await;
    let hostile = [
        Region::default(),
        Region {
            id: u64::MAX,
            region_epoch: Some(RegionEpoch {
                conf_ver: u64::MAX,
                version: u64::MAX,
            }),
            ..Region::default()
        },
        Region {
            id: 1,
            start_key: vec![0xFF; 40 << 10].into(),
            ..Region::default()
        },
    ];
    for region in hostile {
        let leader = Some(Peer {
            id: 1,
            store_id: stores[0],
            ..Peer::default()
        });
        let report = RegionHeartbeatRequest {
            header: header(id),
            region: Some(region),
            leader,
            ..Default::default()
        };
        let requests = tokio_stream::iter([report]);
        let response = pd
            .region_heartbeat(requests)
            .await
            .unwrap()
            .into_inner()
            .message()
            .await
            .unwrap();
        assert!(response.unwrap().header.unwrap().error.is_some());
    }
    let many = AllocIdRequest {
        header: header(id),
        count: u32::MAX,
    };
    assert_eq!(
        pd.alloc_id(many).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    let large = GetRegionRequest {
        header: header(id),
        region_key: vec![1; 8 << 20].into(),
        need_buckets: false,
    };
    assert!(
        pd.get_region(large)
            .await
            .unwrap()
            .into_inner()
            .region
            .is_some(),
        "messages above 4 MiB are accepted"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_belongs_to_one_member_of_one_cluster() {
    let mut cluster = Cluster::start(1, |config| config.bootstrap.stores = 1).await;
    let (id, _) = cluster.leader().await;
    let mut pd = cluster.servers[0].pd().await;
    cluster.join(&mut pd, id, 1).await;

    // The directory is locked, here by another server in this process.
    let own = cluster.servers[0].config.clone();
    let second = bind("127.0.0.1:0".parse().unwrap()).await;
    let address = second.local_addr().unwrap().to_string();
    let mut other = config(&address, &[], cluster.directory.path());
    other.pd.data_dir = own.pd.data_dir.clone();
    let refused = Server::start(other.clone(), second)
        .wait_for_exit()
        .await
        .unwrap_err();
    assert!(refused.to_string().contains("in use"), "{refused}");

    // The directory belongs to a cluster with another number of members.
    other.pd.members = vec![address.clone(), cluster.servers[0].address.to_string()];
    cluster.servers[0].stop().await.unwrap();
    let second = bind(address.parse().unwrap()).await;
    let refused = Server::start(other, second)
        .wait_for_exit()
        .await
        .unwrap_err();
    assert!(
        matches!(refused, NodeError::Open(_)) && refused.to_string().contains("belongs to member"),
        "{refused}"
    );

    // The original member recovers its state.
    cluster.servers[0].restart().await;
    let (again, _) = cluster.leader().await;
    assert_eq!(id, again);
    let regions = until("the regions", || async {
        let mut pd = cluster.servers[0].pd().await;
        let scan = ScanRegionsRequest {
            header: header(id),
            ..Default::default()
        };
        Some(pd.scan_regions(scan).await.ok()?.into_inner().regions.len())
            .filter(|count| *count > 0)
    });
    assert_eq!(regions.await, 6);

    // Without its log it must not vote again.
    cluster.servers[0].stop().await.unwrap();
    std::fs::remove_dir_all(own.pd.data_dir.join("raft")).unwrap();
    let listener = bind(cluster.servers[0].address).await;
    let refused = Server::start(own, listener)
        .wait_for_exit()
        .await
        .unwrap_err();
    assert!(refused.to_string().contains("must not vote"), "{refused}");
}
