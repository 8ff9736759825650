//! The time that MVCC GC takes to remove old versions, and its effect on scan speed.

use crate::Measurement;
use futures::TryStreamExt;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use yadkv_client::{Client, Options, TransactionClient};
use yadkv_test_kit::{Cluster, eventually};

const KEYS: u32 = 10_000;
const TIMES: u32 = 200;
/// The number of keys per transaction.
const BATCH: u32 = 500;
const OLD: u64 = KEYS as u64 * (TIMES as u64 - 1);
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The time allowed for compaction to remove the last tombstones.
const COMPACTION_WAIT: Duration = Duration::from_secs(30);
const SCANS: usize = 15;
const TIMEOUT: Duration = Duration::from_secs(600);

async fn write(client: &TransactionClient, name: &str, times: u32) {
    let mut writers = JoinSet::new();
    for first in (0..KEYS).step_by(BATCH as usize) {
        let (client, name) = (client.clone(), name.to_owned());
        writers.spawn(async move {
            for time in 0..times {
                let transaction = client.begin().await.expect("begin sends no request");
                for number in first..first + BATCH {
                    let value = format!("{time:0100}");
                    let put = transaction.put(format!("{name}/{number:06}"), value);
                    put.expect("within the size limit");
                }
                transaction
                    .commit()
                    .await
                    .expect("the cluster is available");
            }
        });
    }
    while let Some(ended) = writers.join_next().await {
        ended.expect("no request fails");
    }
}

/// Returns the median duration of a full scan, in seconds.
async fn scan(client: &TransactionClient, name: &str) -> f64 {
    let mut times = Vec::new();
    for _ in 0..SCANS {
        let started = Instant::now();
        let look = client.begin().await.expect("begin sends no request");
        let pairs = look.scan(format!("{name}/"), format!("{name}0"), Default::default());
        let pairs: Vec<_> = pairs.try_collect().await.expect("the cluster is available");
        assert_eq!(pairs.len(), KEYS as usize);
        times.push(started.elapsed().as_secs_f64());
    }
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

fn garbage(cluster: &Cluster) -> u64 {
    let shown = cluster.run(&["ctl", "--json", "--pd", &cluster.pd(), "gc"]);
    let shown: serde_json::Value = serde_json::from_str(&shown).expect("JSON");
    shown["garbage_rows"].as_u64().expect("a number")
}

/// Starts a cluster and writes many versions of each key.
pub(super) fn overwritten(runtime: &Runtime, settings: &[&str]) -> (Cluster, Client) {
    let cluster = Cluster::start(&[&["gc.life=1h"], settings].concat());
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = runtime
        .block_on(connecting)
        .expect("the cluster is available");
    runtime.block_on(write(&client.transactions(), "old", TIMES));
    eventually("the garbage is counted", TIMEOUT, || {
        std::thread::sleep(POLL_INTERVAL);
        (garbage(&cluster) >= OLD).then_some(())
    });
    (cluster, client)
}

/// Sets the GC life time, so that the safe point passes older versions.
pub(super) fn set_gc_life(cluster: &Cluster, life: &str) {
    let (pd, life) = (cluster.pd(), format!("gc.life={life}"));
    cluster.run(&["ctl", "--pd", &pd, "config", "set", &life]);
}

pub(super) fn is_collected(cluster: &Cluster) -> bool {
    garbage(cluster) < OLD / 1000
}

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let (cluster, client) = overwritten(&runtime, &[]);
    let transactions = client.transactions();
    runtime.block_on(write(&transactions, "fresh", 1));
    scanned(&runtime, &transactions, "before GC");
    let began = Instant::now();
    set_gc_life(&cluster, "5s");
    eventually("GC has finished", TIMEOUT, || {
        std::thread::sleep(POLL_INTERVAL);
        is_collected(&cluster).then_some(())
    });
    let gone = began.elapsed().as_secs_f64();
    std::thread::sleep(COMPACTION_WAIT);
    let after = scanned(&runtime, &transactions, "after GC");
    vec![
        Measurement::at_most(
            "10,000 keys overwritten 200 times: GC finished after",
            300.0,
            gone,
            "s",
        ),
        Measurement::at_least(
            "scan speed after GC, relative to fresh keys",
            0.8,
            after,
            "times",
        ),
    ]
}

/// Returns the scan speed of overwritten keys relative to fresh keys.
fn scanned(runtime: &Runtime, client: &TransactionClient, when: &str) -> f64 {
    let old = runtime.block_on(scan(client, "old"));
    let fresh = runtime.block_on(scan(client, "fresh"));
    eprintln!(
        "  a scan {when}: {:.1} ms, of fresh keys {:.1} ms",
        old * 1e3,
        fresh * 1e3
    );
    fresh / old
}
