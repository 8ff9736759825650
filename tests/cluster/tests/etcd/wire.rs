//! What etcd's clients and monitoring rely on besides the meaning of its calls.

use super::CLUSTER;
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use tonic::Code;
use tonic::client::Grpc;
use tonic::codec::CompressionEncoding;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use yadkv_etcd_core::proto::etcdserverpb::{PutRequest, PutResponse, WatchCreateRequest};
use yadkv_proto::grpc::SizedCodec;
use yadkv_test_kit::etcd::{Etcd, assert_refused, key, of_all, put};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{assert_has, eventually, http};

async fn channel(fronts: &Fronts) -> Channel {
    Channel::from_shared(fronts.url(0))
        .unwrap()
        .connect()
        .await
        .unwrap()
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

fn read_until_ok(stream: &mut TcpStream) {
    let mut received = Vec::new();
    while !received.ends_with(b"ok\n") {
        let mut byte = [0];
        let read = stream.read_exact(&mut byte);
        assert!(read.is_ok(), "{read:?} after {}", received.escape_ascii());
        received.extend(byte);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_may_be_compressed_up_to_the_limit() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    let mut grpc = Grpc::new(channel(&fronts).await).send_compressed(CompressionEncoding::Gzip);
    let mut put = async |bytes: usize| {
        let request = PutRequest {
            key: "packed".into(),
            value: vec![7; bytes].into(),
            ..Default::default()
        };
        let path = "/etcdserverpb.KV/Put".parse().unwrap();
        grpc.ready().await.unwrap();
        grpc.unary::<_, PutResponse, _>(tonic::Request::new(request), path, SizedCodec::default())
            .await
    };
    put(1 << 20).await.unwrap();
    assert_refused(put(3 << 20).await, Code::ResourceExhausted, "limit");
    let stored = Etcd::of(&fronts, 0).get("packed").await.unwrap().unwrap();
    assert!(stored.value == vec![7; 1 << 20]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_health_watch_gets_each_change() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    let mut health = HealthClient::new(channel(&fronts).await);
    let mut statuses = health
        .watch(HealthCheckRequest::default())
        .await
        .unwrap()
        .into_inner();
    let mut next = async || statuses.message().await.unwrap().unwrap().status();
    assert_eq!(next().await, ServingStatus::Serving);
    cluster.ctl(&["keyspace", "disable", &fronts.keyspace]);
    assert_eq!(next().await, ServingStatus::NotServing);
    cluster.ctl(&["keyspace", "enable", &fronts.keyspace]);
    assert_eq!(next().await, ServingStatus::Serving);
    let ready = http::page(fronts.processes[0].address(), "/readyz/serializable_read");
    assert_eq!(ready.unwrap().0, 200);
}

#[test]
fn base64_may_have_line_breaks() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    let put = json!({"requestPut": {"key": "YQ==\n", "value": "YWJj\r\nZGVm\r\n"}});
    fronts
        .call(0, "kv/txn", &json!({"success": [put]}))
        .unwrap();
    let found = fronts.call(0, "kv/range", &json!({"key": "YQ=="})).unwrap();
    assert_eq!(found["kvs"][0]["value"], "YWJjZGVm");
}

#[test]
fn the_authority_may_be_a_list_of_endpoints() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    let mut stream = connect(fronts.processes[0].address());
    stream
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .unwrap();
    // The first request enters the value into the table of headers, and the second refers to it.
    for (stream_id, authority) in [(1, &b"\x41\x07a:1,b:2"[..]), (3, b"\xbe")] {
        let block = [b"\x82\x86\x04\x06/livez", authority].concat();
        stream
            .write_all(&[0, 0, block.len() as u8, 1, 5, 0, 0, 0, stream_id])
            .unwrap();
        stream.write_all(&block).unwrap();
        read_until_ok(&mut stream);
    }
}

#[test]
fn an_idle_http_connection_stays_open() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    let mut stream = connect(fronts.processes[0].address());
    for idle in [Duration::from_secs(32), Duration::from_millis(1)] {
        stream
            .write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .unwrap();
        read_until_ok(&mut stream);
        stream.set_read_timeout(Some(idle)).unwrap();
        assert!(stream.read(&mut [0]).is_err(), "the front has closed it");
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    }
}

#[test]
fn all_servers_probe_their_quiet_connections() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    for server in [&fronts.processes[0], &cluster.pds[0], &cluster.stores[0]] {
        let stream = connect(server.address());
        let [local, remote] = [stream.peer_addr(), stream.local_addr()]
            .map(|address| format!(":{:04X}", address.unwrap().port()));
        eventually(
            "the server's socket has a keep-alive timer",
            TIMEOUT,
            || {
                let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
                let mut sockets = sockets
                    .lines()
                    .map(|line| Vec::from_iter(line.split_whitespace()));
                let own = sockets
                    .find(|fields| fields[1].ends_with(&local) && fields[2].ends_with(&remote))?;
                own[5].starts_with("02:").then_some(())
            },
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_watcher_keeps_up_with_the_revision_by_default() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    let etcd = Etcd::of(&fronts, 0);
    let quiet = WatchCreateRequest {
        key: "quiet".into(),
        progress_notify: true,
        ..of_all(0)
    };
    let mut watch = etcd.watch_each(vec![quiet]).await;
    let revision = etcd.put("busy", "1").await.unwrap();
    let began = Instant::now();
    while watch.next().await.unwrap().header.unwrap().revision < revision {
        assert!(began.elapsed() < TIMEOUT);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limits_of_a_request_can_be_raised_to_those_of_the_stores() {
    let cluster = CLUSTER.get();
    let settings = ["etcd.request_size=8MiB", "etcd.txn_operations=10000"];
    let mut fronts = Fronts::start_with(&cluster, 2, &settings);
    let follower = fronts.follower();
    let etcd = Etcd::of(&fronts, follower);
    let mut watch = etcd.watch(0).await;
    let largest = (8 << 20) - 100;
    etcd.put("large", vec![1; largest]).await.unwrap();
    assert_refused(
        etcd.put("large", vec![1; 8 << 20]).await,
        Code::InvalidArgument,
        "too large",
    );
    let value = "QUFB".repeat(2 << 20);
    fronts
        .call(follower, "kv/put", &json!({"key": "YQ==", "value": value}))
        .unwrap();
    let puts = |count| etcd.txn((0..count).map(|number| put(key(number), 0)));
    assert_refused(
        puts(10_001).await,
        Code::InvalidArgument,
        "too many operations",
    );
    let revision = puts(10_000).await.unwrap().header.unwrap().revision;
    assert_eq!(watch.events_through(revision).await.len(), 10_002);
    assert_eq!(
        etcd.get("large").await.unwrap().unwrap().value.len(),
        largest
    );

    let front = &mut fronts.processes[follower];
    front.kill();
    front.set("etcd.request_size=9MiB");
    front.start();
    assert!(!front.wait(TIMEOUT));
    assert_has(&front.log(), &["region.entry_size"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metrics_of_etcds_alerts_describe_the_front() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start_with(&cluster, 1, &["etcd.storage=1000000"]);
    let etcd = Etcd::of(&fronts, 0);
    let _watch = etcd.watch(0).await;
    etcd.put("large", vec![1; 1_000_000]).await.unwrap();
    etcd.put("more", "1").await.unwrap_err();
    let (_, metrics) = http::page(fronts.processes[0].address(), "/metrics").unwrap();
    let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    let watch = r#"grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#;
    assert_has(
        &metrics,
        &[
            "\netcd_server_has_leader 1\n",
            "\netcd_mvcc_db_total_size_in_bytes 1000000\n",
            "\netcd_server_quota_backend_bytes 1000000\n",
            &format!("grpc_server_started_total{{{put} 2\n"),
            &format!("grpc_server_handled_total{{grpc_code=\"OK\",{put} 1\n"),
            &format!("grpc_server_handled_total{{grpc_code=\"ResourceExhausted\",{put} 1\n"),
            &format!("grpc_server_started_total{{{watch} 1\n"),
            &format!("grpc_server_handled_total{{grpc_code=\"OK\",{watch} 0\n"),
        ],
    );
}
