//! Ten thousand hibernating regions: the time to split and scatter the first thousand, their idle
//! cost, and failover when a store dies.

use crate::Measurement;
use bytes::Bytes;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::time::sleep;
use yadkv_client::{Client, Options};
use yadkv_test_kit::Cluster;
use yadkv_test_kit::process::{cpu_seconds, resident_mib};
use yadkv_test_kit::scatter::{boundary, key, leaders, split_and_scatter, wait_until_balanced};

const REGIONS: usize = 10_000;
const BATCH: usize = 1000;
/// The time allowed for all regions to finish their size checks and hibernate.
const SETTLE: Duration = Duration::from_secs(45);
/// The time over which the idle cost is measured.
const WINDOW: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn measure() -> Vec<Measurement> {
    Runtime::new().expect("a runtime").block_on(run())
}

async fn run() -> Vec<Measurement> {
    let mut cluster = Cluster::start(&[]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default()).await;
    let client = client.expect("the cluster is available");
    let (before_mib, _) = cost(&cluster).await;
    let split_keys: Vec<_> = (0..REGIONS).map(boundary).collect();
    let mut took = Vec::new();
    for some in split_keys.chunks(BATCH) {
        let started = Instant::now();
        split_and_scatter(&cluster, some).await;
        wait_until_balanced(&cluster, &client, some).await;
        took.push(started.elapsed().as_secs_f64());
    }
    eprintln!("  seconds for each {BATCH} splits: {took:.1?}");
    sleep(SETTLE).await;
    let (mib, percent) = cost(&cluster).await;
    let kib = (mib - before_mib) * 1024.0 / REGIONS as f64;
    let [written, led] = kill(&mut cluster, &client, &split_keys).await;
    let scattered = format!("{BATCH} regions split, with leaders balanced within 10 %");
    let of = |what: &str| format!("{REGIONS} idle regions: {what}");
    vec![
        Measurement::at_most(scattered, 30.0, took[0], "s"),
        Measurement::at_most(of("CPU per store"), 3.0, percent, "% of a core"),
        Measurement::at_most(of("RSS per region"), 20.0, kib, "KiB"),
        Measurement::at_most(of("a store dies, first write"), 3.0, written, "s"),
        Measurement::at_most(of("a store dies, all have a leader"), 10.0, led, "s"),
    ]
}

/// Kills a store. Returns the seconds until one of its regions accepts a write, and until all of
/// them have new leaders.
async fn kill(cluster: &mut Cluster, client: &Client, split_keys: &[Bytes]) -> [f64; 2] {
    let dead = cluster.store_id(0);
    let before = leaders(client, split_keys)
        .await
        .expect("all have a leader");
    let last = before.iter().rposition(|store| *store == dead);
    let key = key(last.expect("the store has leaders"));
    cluster.stores[0].kill();
    let started = Instant::now();
    client.raw().put(key, "1").await.expect("no request fails");
    let written = started.elapsed();
    while (leaders(client, split_keys).await).is_none_or(|now| now.contains(&dead)) {
        assert!(started.elapsed() < TIMEOUT, "some regions have no leader");
        sleep(POLL_INTERVAL).await;
    }
    [written, started.elapsed()].map(|time| time.as_secs_f64())
}

/// Returns the highest resident memory (MiB) and CPU use (percent of a core) of any store.
async fn cost(cluster: &Cluster) -> (f64, f64) {
    let stores = cluster.stores.iter().filter_map(|store| store.id());
    let stores: Vec<u32> = stores.collect();
    let used = || -> Vec<f64> { stores.iter().map(|id| cpu_seconds(*id)).collect() };
    let (started, before) = (Instant::now(), used());
    tokio::time::sleep(WINDOW).await;
    let (after, seconds) = (used(), started.elapsed().as_secs_f64());
    let percent = before.iter().zip(&after);
    let percent = percent.map(|(before, after)| (after - before) / seconds * 100.0);
    let resident = stores
        .iter()
        .map(|id| resident_mib(*id).expect("the process runs"));
    (resident.fold(0.0, f64::max), percent.fold(0.0, f64::max))
}
