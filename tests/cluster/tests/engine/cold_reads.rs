//! Reads that need the disk do not wait for each other, and are not mistaken for corruption.

use super::{MIB, TIMEOUT, VALUE_BYTES, assert_present, connect, fill, key, total};
use futures::future::join_all;
use yadkv_client::ScanOptions;
use yadkv_test_kit::stall::Stall;
use yadkv_test_kit::{Cluster, Process, eventually, random_value};

#[tokio::test(flavor = "multi_thread")]
async fn gets_and_batch_gets_pass_scans_that_wait_for_the_disk() {
    let cluster = Cluster::start(&[
        "store.memory=64MiB",
        "store.read_threads=2",
        "store.scan_threads=2",
    ]);
    let raw = connect(&cluster).await.raw();
    // The memtables hold less than this, so the first keys are in files.
    fill(&raw, 0..32 * MIB, None).await;
    let stalls = Vec::from_iter(
        cluster
            .stores
            .iter()
            .map(|store| Stall::reads(store, "scan-")),
    );
    let scan = |_| {
        let raw = raw.clone();
        let options = ScanOptions {
            limit: Some(20),
            ..ScanOptions::default()
        };
        tokio::spawn(async move { raw.scan_all("", "", options).await })
    };
    let scans = Vec::from_iter((0..8).map(scan));
    eventually("the scans queue", TIMEOUT, || {
        (total(&cluster, "yadkv_store_queue_length{queue=\"scan\"}") > 0.0).then_some(())
    });

    assert_present(&raw, 0..20).await;
    // This response is large enough to need a turn.
    let batch = 20..3 * MIB;
    let values = raw.batch_get(batch.clone().map(key)).await.unwrap();
    let expected = batch.map(|number| Some(random_value(number, VALUE_BYTES).into()));
    assert!(values == Vec::from_iter(expected));
    assert!(scans.iter().all(|scan| !scan.is_finished()));

    drop(stalls);
    for scan in join_all(scans).await {
        assert_eq!(scan.unwrap().unwrap().len(), 20);
    }
    assert!(total(&cluster, "yadkv_store_engine_scan_file_reads_total") > 0.0);
}

/// The test kit fails this test if a store logs an error.
#[tokio::test(flavor = "multi_thread")]
async fn locking_a_long_value_that_is_not_cached_logs_no_error() {
    let cluster = Cluster::start_with_short_timers(&[]);
    let client = connect(&cluster).await;
    let transactions = client.transactions();
    let value = random_value(1, VALUE_BYTES);
    let transaction = transactions.begin().await.unwrap();
    transaction.put("long", value.clone()).unwrap();
    transaction.commit().await.unwrap();
    // An idle store flushes only if it has written enough.
    fill(&client.raw(), 0..2 * MIB, None).await;
    eventually("every store has flushed the value", TIMEOUT, || {
        let has_file = |store: &Process| {
            let largest = store.sst_files().pop();
            largest.is_some_and(|(bytes, _)| bytes > VALUE_BYTES as u64)
        };
        cluster.stores.iter().all(has_file).then_some(())
    });

    // This brings the key's version into the cache, without its value.
    let transaction = transactions.begin().await.unwrap();
    transaction.lock_for_update(["long"]).await.unwrap();
    transaction.commit().await.unwrap();
    let transaction = transactions.begin().await.unwrap();
    let found = transaction.get_for_update("long").await.unwrap();
    assert!(found == Some(value.into()));
}
