//! A front without a cache reads the right values, however their rows lie in the log.

use bytes::Bytes;
use yadkv_etcd_core::proto::etcdserverpb::request_op::Request;
use yadkv_etcd_core::proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, WatchCreateRequest,
};
use yadkv_test_kit::Cluster;
use yadkv_test_kit::etcd::{Etcd, of_all};
use yadkv_test_kit::fronts::Fronts;

const KEYS: usize = 640;

fn key(prefix: &str, number: usize) -> Bytes {
    format!("{prefix}/{number:04}").into()
}

fn put(key: Bytes, value: Bytes) -> Request {
    Request::RequestPut(PutRequest {
        key,
        value,
        ..Default::default()
    })
}

/// Puts keys whose values equal them, in descending order. Each is followed by `others` rows of another prefix.
async fn fill(etcd: &Etcd, prefix: &str, others: usize) {
    let mut puts = Vec::new();
    for number in (0..KEYS).rev() {
        puts.push(put(key(prefix, number), key(prefix, number)));
        let other = |place| key(&format!("other/{place}"), number);
        puts.extend((0..others).map(|place| put(other(place), "other".into())));
    }
    for chunk in puts.chunks(64) {
        etcd.txn(chunk.to_vec()).await.unwrap();
    }
}

/// Checks a list, and returns the number of batch gets that it has needed.
async fn list(cluster: &Cluster, etcd: &Etcd, prefix: &str) -> f64 {
    let series = "yadkv_store_request_seconds_count{call=\"KvBatchGet\"} ";
    let before = cluster.metric(series).unwrap();
    let request = RangeRequest {
        key: format!("{prefix}/").into(),
        range_end: format!("{prefix}0").into(),
        ..Default::default()
    };
    let found: RangeResponse = etcd.call("/etcdserverpb.KV/Range", request).await.unwrap();
    assert_eq!(
        Vec::from_iter(found.kvs.into_iter().map(|pair| pair.value)),
        Vec::from_iter((0..KEYS).map(|number| key(prefix, number)))
    );
    cluster.metric(series).unwrap() - before
}

#[tokio::test(flavor = "multi_thread")]
async fn neighbouring_values_are_scanned_and_others_are_looked_up() {
    let cluster = Cluster::start(&[]);
    let fronts = Fronts::start_with(&cluster, 1, &["etcd.cache=0"]);
    let etcd = Etcd::of(&fronts, 0);

    // Each event but the last needs its value twice, because the next one replaces it.
    let mut revision = 0;
    for number in 0..100 {
        revision = etcd.put("one", key("value", number)).await.unwrap();
    }
    let with_previous = WatchCreateRequest {
        prev_kv: true,
        ..of_all(1)
    };
    let mut watch = etcd.watch_each(vec![with_previous]).await;
    let events = watch.events_through(revision).await;
    assert_eq!(events.len(), 100);
    for (number, event) in events.into_iter().enumerate() {
        assert_eq!(event.kv.unwrap().value, key("value", number));
        let previous = number.checked_sub(1).map(|before| key("value", before));
        assert_eq!(event.prev_kv.map(|pair| pair.value), previous);
    }
    drop(watch);

    fill(&etcd, "sparse", 3).await;
    assert!(list(&cluster, &etcd, "sparse").await > 0.0);
    fill(&etcd, "dense", 0).await;
    assert_eq!(list(&cluster, &etcd, "dense").await, 0.0);

    // The scans meet large values, and leave the rest to lookups.
    for first in (0..KEYS).step_by(64) {
        let mut puts = Vec::from_iter((first..first + 64).map(|number| {
            let key = key("mixed", number);
            put(key.clone(), key)
        }));
        puts.insert(30, put("large".into(), vec![7; 200 << 10].into()));
        etcd.txn(puts).await.unwrap();
    }
    assert!(list(&cluster, &etcd, "mixed").await > 0.0);
}
