//! The SDK's scans return every key, wherever the stores and the region boundaries end their pages.

use super::{connect, total};
use futures::TryStreamExt;
use yadkv_client::{Api, Client, Options, Pair, ScanOptions};
use yadkv_test_kit::{Cluster, random_value};

fn in_direction(reverse: bool) -> ScanOptions {
    ScanOptions {
        reverse,
        ..ScanOptions::default()
    }
}

/// The boundaries of keyspace DEFAULT and the sentinel are encoded keys, which lie among the raw keys of API V1.
#[tokio::test(flavor = "multi_thread")]
async fn a_raw_v1_scan_passes_encoded_boundaries_in_reverse() {
    let cluster = Cluster::start(&[]);
    let options = Options {
        api: Api::V1,
        ..Options::default()
    };
    let client = Client::connect(cluster.endpoints.clone(), options.clone());
    let pairs = [("a", "1"), ("s", "2"), ("z", "3")];
    client.await.unwrap().raw().batch_put(pairs).await.unwrap();

    // A new client has no routes, so it must ask PD for the region below each boundary.
    let client = Client::connect(cluster.endpoints.clone(), options);
    let raw = client.await.unwrap().raw();
    let found = raw.scan_all("", "", in_direction(true)).await.unwrap();
    let keys = Vec::from_iter(found.into_iter().map(|pair| pair.key));
    assert_eq!(keys, ["z", "s", "a"]);
}

/// The small values let the SDK's page grow to hundreds of pairs before it meets the large ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_page_ends_at_a_large_value_and_the_next_one_continues_there() {
    const LARGE: std::ops::Range<u64> = 200..216;
    let cluster = Cluster::start(&[]);
    let client = connect(&cluster).await;
    let mut expected = Vec::from_iter((0..400).map(|number| {
        let bytes = if LARGE.contains(&number) { 1 << 20 } else { 10 };
        Pair {
            key: format!("{number:03}").into(),
            value: random_value(number, bytes).into(),
        }
    }));
    for chunk in expected.chunks(4) {
        let pairs = chunk
            .iter()
            .map(|pair| (pair.key.clone(), pair.value.clone()));
        client.raw().batch_put(pairs.clone()).await.unwrap();
        let transaction = client.transactions().begin().await.unwrap();
        for (key, value) in pairs {
            transaction.put(key, value).unwrap();
        }
        transaction.commit().await.unwrap();
    }

    let timestamp = client.timestamp().await.unwrap();
    let snapshot = client.transactions().snapshot(timestamp);
    for reverse in [false, true] {
        let raw = client.raw().scan_all("0", "9", in_direction(reverse)).await;
        assert!(raw.unwrap() == expected, "raw, reverse: {reverse}");
        let scan = snapshot.scan("0", "9", in_direction(reverse));
        let found: Vec<Pair> = scan.try_collect().await.unwrap();
        assert!(found == expected, "transactional, reverse: {reverse}");
        expected.reverse();
    }
    for call in ["RawScan", "KvScan"] {
        let series = format!("yadkv_store_request_seconds_count{{call=\"{call}\"}}");
        let pages = total(&cluster, &series) as usize;
        assert!(pages >= 2 * LARGE.count(), "{pages} pages of {call}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_with_a_moderate_limit_takes_one_request() {
    let cluster = Cluster::start(&[]);
    let client = connect(&cluster).await;
    let pairs = (0..1100).map(|number| (format!("{number:04}"), "value"));
    client.raw().batch_put(pairs.clone()).await.unwrap();
    let transactions = client.transactions().with_large_one_phase_commits();
    let transaction = transactions.begin().await.unwrap();
    for (key, value) in pairs {
        transaction.put(key, value).unwrap();
    }
    let snapshot = transactions.snapshot(transaction.commit().await.unwrap());

    let options = ScanOptions {
        limit: Some(1000),
        ..ScanOptions::default()
    };
    let raw = client.raw().scan_all("0", "9", options).await.unwrap();
    let found: Vec<Pair> = snapshot
        .scan("0", "9", options)
        .try_collect()
        .await
        .unwrap();
    assert!(raw.len() == 1000 && found == raw);
    for call in ["RawScan", "KvScan"] {
        let series = format!("yadkv_store_request_seconds_count{{call=\"{call}\"}}");
        assert_eq!(total(&cluster, &series) as usize, 1, "{call}");
    }
}
