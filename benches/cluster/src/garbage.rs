//! How soon old states are gone once nobody may ask for them, and what scans gain by it.
//!
//! *Next stop*: [`super::sweep`].

use crate::Figure;
use futures::TryStreamExt;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use yadkv_client::{Client, Options, TransactionClient};
use yadkv_tests::{Cluster, eventually};

const KEYS: u32 = 10_000;
const TIMES: u32 = 200;
/// Keys of one transaction.
const TOGETHER: u32 = 500;
const OLD: u64 = KEYS as u64 * (TIMES as u64 - 1);
const LOOK: Duration = Duration::from_secs(3);
/// Time for the last deletions to be merged away.
const MERGED: Duration = Duration::from_secs(30);
const SCANS: usize = 15;
const PATIENCE: Duration = Duration::from_secs(600);

async fn write(client: &TransactionClient, name: &str, times: u32) {
    let mut writers = JoinSet::new();
    for first in (0..KEYS).step_by(TOGETHER as usize) {
        let (client, name) = (client.clone(), name.to_owned());
        writers.spawn(async move {
            for time in 0..times {
                let transaction = client.begin().await.expect("nobody is asked yet");
                for number in first..first + TOGETHER {
                    let value = format!("{time:0100}");
                    let put = transaction.put(format!("{name}/{number:06}"), value);
                    put.expect("it is small");
                }
                transaction.commit().await.expect("the cluster serves");
            }
        });
    }
    while let Some(ended) = writers.join_next().await {
        ended.expect("no error surfaces");
    }
}

/// The median time of a scan of all keys.
async fn scan(client: &TransactionClient, name: &str) -> f64 {
    let mut times = Vec::new();
    for _ in 0..SCANS {
        let begun = Instant::now();
        let look = client.begin().await.expect("nobody is asked yet");
        let pairs = look.scan(format!("{name}/"), format!("{name}0"), Default::default());
        let pairs: Vec<_> = pairs.try_collect().await.expect("the cluster serves");
        assert_eq!(pairs.len(), KEYS as usize);
        times.push(begun.elapsed().as_secs_f64());
    }
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

fn garbage(cluster: &Cluster) -> u64 {
    let shown = cluster.run(&["ctl", "--json", "--pd", &cluster.pd(), "gc"]);
    let shown: serde_json::Value = serde_json::from_str(&shown).expect("JSON");
    shown["garbage_rows"].as_u64().expect("a number")
}

/// A cluster whose keys have a long past.
pub(super) fn overwritten(runtime: &Runtime, settings: &[&str]) -> (Cluster, Client) {
    let cluster = Cluster::start(&[&["gc.life=1h"], settings].concat());
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = runtime.block_on(connecting).expect("the cluster serves");
    runtime.block_on(write(&client.transactions(), "old", TIMES));
    eventually("all is counted", PATIENCE, || {
        std::thread::sleep(LOOK);
        (garbage(&cluster) >= OLD).then_some(())
    });
    (cluster, client)
}

/// The safe point passes what is older than `life`.
pub(super) fn let_go(cluster: &Cluster, life: &str) {
    let (pd, life) = (cluster.pd(), format!("gc.life={life}"));
    cluster.run(&["ctl", "--pd", &pd, "config", "set", &life]);
}

pub(super) fn is_swept(cluster: &Cluster) -> bool {
    garbage(cluster) < OLD / 1000
}

pub(crate) fn measure() -> Vec<Figure> {
    let runtime = Runtime::new().expect("a runtime");
    let (cluster, client) = overwritten(&runtime, &[]);
    let transactions = client.transactions();
    runtime.block_on(write(&transactions, "fresh", 1));
    scanned(&runtime, &transactions, "with all old states");
    let began = Instant::now();
    let_go(&cluster, "5s");
    eventually("nothing is left", PATIENCE, || {
        std::thread::sleep(LOOK);
        is_swept(&cluster).then_some(())
    });
    let gone = began.elapsed().as_secs_f64();
    std::thread::sleep(MERGED);
    let after = scanned(&runtime, &transactions, "without them");
    vec![
        Figure::at_most(
            "10,000 keys overwritten 200 times: old states are gone after",
            300.0,
            gone,
            "s",
        ),
        Figure::at_least(
            "scans afterwards, of those of fresh keys",
            0.8,
            after,
            "times",
        ),
    ]
}

/// How quick scans of keys with a past are beside those of fresh ones.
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
