//! Crash recovery time with a million records in 500 regions.
//!
//! All stores are killed with SIGKILL and restarted together. The benchmark measures the time until
//! every region has served a write and a read, then verifies the checksum.

use crate::Measurement;
use std::time::Instant;
use tokio::task::JoinSet;
use yadkv_client::{Client, Options, RawClient};
use yadkv_test_kit::{Cluster, presplit_setting};

const REGIONS: u32 = 500;
const RECORDS: u32 = 1_000_000;
const BATCH: u32 = 500;
const VALUE_BYTES: usize = 100;
const SECONDS_MAX: f64 = 5.0;

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let seconds = runtime.block_on(restart());
    vec![Measurement::at_most(
        format!(
            "all stores killed and started with {RECORDS} records: all {REGIONS} regions serve"
        ),
        SECONDS_MAX,
        seconds,
        "s",
    )]
}

/// Returns the key of record `number` in a region.
fn key(region: u32, number: u32) -> Vec<u8> {
    let first = region * 0x1_0000 / REGIONS;
    let mut key = (first as u16).to_be_bytes().to_vec();
    key.extend(number.to_be_bytes());
    key
}

async fn restart() -> f64 {
    let mut cluster = Cluster::start(&[&presplit_setting(REGIONS), "store.memory=256MiB"]);
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = connecting.await.expect("the cluster is available").raw();
    let started = Instant::now();
    for region in 0..REGIONS {
        for first in (0..RECORDS / REGIONS).step_by(BATCH as usize) {
            let numbers = first..first + BATCH;
            let pairs = numbers.map(|number| (key(region, number), vec![b'x'; VALUE_BYTES]));
            raw.batch_put(pairs)
                .await
                .expect("the cluster is available");
        }
    }
    eprintln!("  imported in {:.1} s", started.elapsed().as_secs_f64());
    // The total includes the key of the harness's readiness probe.
    let before = raw
        .checksum("", "")
        .await
        .expect("the cluster is available");
    assert!(before.total_kvs >= u64::from(RECORDS));
    cluster.stores.iter_mut().for_each(|store| store.kill());
    let started = Instant::now();
    cluster.stores.iter_mut().for_each(|store| store.start());
    let mut regions = JoinSet::new();
    for region in 0..REGIONS {
        regions.spawn(serves(raw.clone(), region));
    }
    regions.join_all().await;
    let seconds = started.elapsed().as_secs_f64();
    let after = raw
        .checksum("", "")
        .await
        .expect("the cluster is available");
    assert_eq!(
        (after.checksum, after.total_kvs),
        (before.checksum, before.total_kvs),
        "records are missing"
    );
    seconds
}

/// Waits until a region accepts a write and returns an earlier record.
async fn serves(raw: RawClient, region: u32) {
    let value = vec![b'x'; VALUE_BYTES];
    let put = raw.put(key(region, 0), value.clone());
    put.await.expect("no request fails");
    let found = raw.get(key(region, 1)).await.expect("no request fails");
    assert_eq!(found.as_deref(), Some(&value[..]), "a record is lost");
}
