//! The time in which idle stores free the space of expired raw values.

use crate::Measurement;
use futures::{StreamExt, stream};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::{Cluster, Process, eventually, random_value};

const DATA_BYTES: u64 = 120 << 20;
const VALUE_BYTES: usize = 1024;
/// Long enough for the stores to flush all values before they expire.
const TTL: Duration = Duration::from_secs(60);
/// The space counts as freed once the measured size is below this.
const LEFT_BYTES_MAX: u64 = DATA_BYTES / 20;
const SECONDS_MAX: f64 = 300.0;
const TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn measure() -> Vec<Measurement> {
    let (runtime, cluster) = (Runtime::new().expect("a runtime"), Cluster::start(&[]));
    let raw = runtime.block_on(connect(&cluster)).raw();
    let put = async |number: u64| {
        let put = raw.put_with_ttl(number.to_string(), random_value(number, VALUE_BYTES), TTL);
        put.await.expect("the cluster is available");
    };
    let numbers = 0..DATA_BYTES / VALUE_BYTES as u64;
    runtime.block_on(stream::iter(numbers).for_each_concurrent(256, put));
    let expired = Instant::now() + TTL;
    eventually("the values are on disk", TTL, || {
        (sst_bytes(&cluster)? >= DATA_BYTES / 2).then_some(())
    });
    let seconds_until_freed = |what: &str, bytes: fn(&Cluster) -> Option<u64>| {
        eventually(what, TIMEOUT, || {
            std::thread::sleep(POLL_INTERVAL);
            (bytes(&cluster)? <= LEFT_BYTES_MAX).then_some(())
        });
        let what = format!("{} MiB of raw values expire: {what}", DATA_BYTES >> 20);
        Measurement::at_most(what, SECONDS_MAX, expired.elapsed().as_secs_f64(), "s")
    };
    vec![
        seconds_until_freed("gone from the disk", sst_bytes),
        seconds_until_freed("gone from the region sizes", region_bytes),
    ]
}

/// Returns the size of the SST files of the fullest store.
fn sst_bytes(cluster: &Cluster) -> Option<u64> {
    let of = |store: &Process| store.sst_files().iter().map(|(bytes, _)| bytes).sum();
    cluster.stores.iter().map(of).max()
}

fn region_bytes(cluster: &Cluster) -> Option<u64> {
    let regions = cluster.rows(&["region"])?;
    let sizes = regions.iter().map(|region| &region["approximate_bytes"]);
    sizes.map(serde_json::Value::as_u64).sum()
}
