//! Requests at and beyond the limits, a full index, and a watcher that does not read.

use super::CLUSTER;
use futures::future::join_all;
use serde_json::json;
use tonic::Code;
use yadkv_etcd_core::proto::etcdserverpb::request_op::Request;
use yadkv_etcd_core::proto::etcdserverpb::{PutRequest, RangeRequest, TxnRequest, TxnResponse};
use yadkv_test_kit::etcd::{ALL, Etcd, assert_refused, revision_of, txn};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::process::resident_mib;
use yadkv_test_kit::{assert_has, http};

const TXN: &str = "/etcdserverpb.KV/Txn";
const TOO_MANY: &str = "etcdserver: too many operations in txn request";

fn put(key: String) -> Request {
    Request::RequestPut(PutRequest {
        key: key.into(),
        ..Default::default()
    })
}

fn nested(depth: usize) -> TxnRequest {
    let innermost = txn([put("deep".into())]);
    (1..depth).fold(innermost, |inner, _| txn([Request::RequestTxn(inner)]))
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_pass_up_to_each_limit_and_get_etcds_error_beyond_it() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 2);
    // A follower's requests must also fit its call to the leader.
    let etcd = Etcd::of(&fronts, fronts.follower());
    let invalid = Code::InvalidArgument;

    etcd.put(vec![b'k'; 8000], "").await.unwrap();
    assert_refused(
        etcd.put(vec![b'k'; 8001], "").await,
        invalid,
        "at most 8000",
    );

    let large = join_all((0..6).map(|_| etcd.put("large", vec![1; 1_572_000]))).await;
    assert!(large.iter().all(Result::is_ok), "{large:?}");
    let refused = etcd.put("large", vec![2; 1_573_000]).await;
    assert_refused(refused, invalid, "etcdserver: request is too large");
    let refused = etcd.put("large", vec![3; 3 << 20]).await;
    let text = "grpc: received message larger than max (3145740 vs. 2097152)";
    assert_refused(refused, Code::ResourceExhausted, text);

    let puts = |count: usize| txn((0..count).map(|number| put(format!("many/{number}"))));
    etcd.call::<TxnResponse>(TXN, puts(128)).await.unwrap();
    assert_refused(
        etcd.call::<TxnResponse>(TXN, puts(129)).await,
        invalid,
        TOO_MANY,
    );
    etcd.call::<TxnResponse>(TXN, nested(32)).await.unwrap();
    for depth in [33, 200] {
        assert_refused(
            etcd.call::<TxnResponse>(TXN, nested(depth)).await,
            invalid,
            TOO_MANY,
        );
    }

    // The reads come after the put, which must be undone.
    let read = Request::RequestRange(RangeRequest {
        key: "large".into(),
        ..Default::default()
    });
    let reads = Request::RequestTxn(txn(vec![read; 60]));
    let greedy = txn([put("undone".into())].into_iter().chain(vec![reads; 20]));
    let refused = etcd.call::<TxnResponse>(TXN, greedy).await;
    assert_refused(refused, Code::ResourceExhausted, "more than 1024 MiB");

    let refused = etcd.call::<()>("/etcdserverpb.Maintenance/Hash", ()).await;
    assert_refused(refused, Code::Unimplemented, "no data of its own");
    assert_eq!(etcd.put("last", "").await.unwrap(), 11);
    assert_eq!(etcd.all().await.unwrap().len(), 132);
    fronts.assert_no_crashes();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_visits_too_many_keys_is_refused() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    let etcd = Etcd::of(&fronts, 0);
    for group in 0..8 {
        let puts = txn((0..128).map(|number| put(format!("{group}/{number}"))));
        etcd.call::<TxnResponse>(TXN, puts).await.unwrap();
    }
    let count = Request::RequestRange(RangeRequest {
        key: ALL,
        range_end: ALL,
        count_only: true,
        ..Default::default()
    });
    // Each group visits 1,024 keys 64 times.
    let counts = |groups| {
        txn(vec![
            Request::RequestTxn(txn(vec![count.clone(); 64]));
            groups
        ])
    };
    etcd.call::<TxnResponse>(TXN, counts(16)).await.unwrap();
    let refused = etcd.call::<TxnResponse>(TXN, counts(17)).await;
    assert_refused(refused, Code::ResourceExhausted, "visits too many keys");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_index_refuses_puts_until_a_deletion_and_a_compaction() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start_with(&cluster, 2, &["etcd.memory=1MiB"]);
    let follower = fronts.follower();
    let etcd = Etcd::of(&fronts, follower);
    let key = |number: usize| format!("{number:08000}");
    let mut count = 0;
    while etcd.put(key(count), "").await.is_ok() {
        count += 1;
        assert!(count < 140, "the keys alone exceed the limit");
    }
    assert!(count > 120, "only {count} keys fit");
    let no_space = "etcdserver: mvcc: database space exceeded";
    assert_refused(etcd.put("a", "").await, Code::ResourceExhausted, no_space);
    let grant = fronts.call(follower, "lease/grant", &json!({"TTL": 5}));
    assert_has(&grant.unwrap_err(), &[no_space]);
    let alarms = fronts.call(follower, "maintenance/alarm", &json!({}));
    assert_eq!(alarms.unwrap()["alarms"][0]["alarm"], "NOSPACE");
    let address = fronts.processes[follower].address();
    assert_eq!(http::page(address, "/health").unwrap().0, 503);
    assert_eq!(http::page(address, "/readyz").unwrap().0, 200);

    // This is the procedure that etcd's operators know.
    let deleted = etcd.delete_all().await;
    etcd.compact(deleted).await;
    assert_eq!(etcd.all().await.unwrap(), []);
    let late = etcd.watch(deleted).await.next().await.unwrap();
    assert!(
        late.canceled && late.compact_revision == deleted + 1,
        "{late:?}"
    );
    etcd.put("a", "").await.unwrap();
    assert_eq!(http::page(address, "/health").unwrap().0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_put_does_not_keep_its_large_request_in_memory() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    let etcd = Etcd::of(&fronts, 0);
    let put_of = |value: Vec<u8>| {
        txn([Request::RequestPut(PutRequest {
            key: "key".into(),
            value: value.into(),
            ..Default::default()
        })])
    };
    let mut request = put_of(vec![1]);
    request.failure = put_of(vec![2; 1 << 20]).success;
    let memory = || resident_mib(fronts.processes[0].id().unwrap()).unwrap();
    let before = memory();
    for _ in 0..400 {
        let response = etcd.call::<TxnResponse>(TXN, request.clone()).await;
        assert!(response.unwrap().succeeded);
    }
    let growth = memory() - before;
    assert!(growth < 150.0, "the front has grown by {growth} MiB");
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_do_not_read_hold_no_events_and_lose_none() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start_with(&cluster, 1, &["etcd.cache=1MiB"]);
    let mut stalled = Vec::new();
    for _ in 0..20 {
        stalled.push(Etcd::of(&fronts, 0).watch(0).await);
    }
    let etcd = Etcd::of(&fronts, 0);
    let mut prompt = Etcd::of(&fronts, 0).watch(0).await;
    let memory = || resident_mib(fronts.processes[0].id().unwrap()).unwrap();
    let before = memory();
    let mut last = 0;
    for number in 0..200 {
        last = etcd.put("key", vec![number; 128 << 10]).await.unwrap();
        assert_eq!(prompt.events_through(last).await.len(), 1);
    }
    // Queues would hold 500 MiB.
    let growth = memory() - before;
    assert!(growth < 150.0, "the front has grown by {growth} MiB");

    let events = stalled[0].events_through(last).await;
    assert_eq!(
        Vec::from_iter(events.iter().map(revision_of)),
        Vec::from_iter(2..=last)
    );
    for (number, event) in events.iter().enumerate() {
        assert_eq!(
            event.kv.as_ref().unwrap().value,
            vec![number as u8; 128 << 10]
        );
    }
    etcd.compact(last).await;
    let mut next = 2;
    let cancellation = loop {
        let response = stalled[1].next().await.unwrap();
        if response.canceled {
            break response;
        }
        for event in &response.events {
            assert_eq!(revision_of(event), next);
            next += 1;
        }
    };
    assert_eq!(cancellation.compact_revision, last);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_of_many_watchers_on_one_stream_gets_every_event() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    let mut watch = Etcd::of(&fronts, 0).watch_many(100, 0).await;
    let etcd = Etcd::of(&fronts, 0);
    let mut last = 0;
    for _ in 0..100 {
        last = etcd.put("key", "").await.unwrap();
    }
    let mut next = [2; 100];
    while next.iter().any(|revision| *revision <= last) {
        let response = watch.next().await.unwrap();
        let expected = &mut next[response.watch_id as usize];
        for event in &response.events {
            assert_eq!(revision_of(event), *expected);
            *expected += 1;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_front_reports_that_the_leaders_storage_is_used_up() {
    let cluster = CLUSTER.get();
    let leader = Fronts::start_with(&cluster, 1, &["etcd.storage=1MiB"]);
    let mut follower = Fronts::new(&cluster, leader.keyspace.clone(), 1, &[]);
    follower.processes[0].start();
    follower.wait_until_healthy();
    let etcd = Etcd::of(&follower, 0);
    let last = etcd.put("key", vec![0; 1 << 20]).await.unwrap();
    assert_refused(
        etcd.put("more", "").await,
        Code::ResourceExhausted,
        "space exceeded",
    );
    let alarms = follower.call(0, "maintenance/alarm", &json!({}));
    assert_eq!(alarms.unwrap()["alarms"][0]["alarm"], "NOSPACE");
    etcd.compact(etcd.delete_all().await).await;
    assert_eq!(etcd.put("more", "").await.unwrap(), last + 2);
}
