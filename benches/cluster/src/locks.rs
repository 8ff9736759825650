//! Multi-region commit latency, throughput and fairness on a contended counter, and TSO throughput.

use crate::Measurement;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use yadkv_client::{Client, Options};
use yadkv_test_kit::{Cluster, txn_split_key};

/// These keys span three regions.
const KEYS: [&str; 5] = ["a", "b", "h", "i", "q"];
const SPLIT_KEYS: [&str; 2] = ["g", "p"];
const CALLS: u32 = 1000;
const ROUNDS: usize = 5;
const WRITERS: usize = 64;
const WRITING: Duration = Duration::from_secs(10);
const TASKS: usize = 256;
const TSO_DURATION: Duration = Duration::from_secs(5);

const TIMES_MAX: f64 = 2.2;
const COUNTS_MIN: f64 = 400.0;
const SHARE_MIN: f64 = 0.5;
const TSO_RATE_MIN: f64 = 500_000.0;
const TSO_MS_MAX: f64 = 0.5;

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let cluster = Cluster::start(&[]);
    for boundary in SPLIT_KEYS {
        let boundary = txn_split_key(boundary);
        cluster.run(&["ctl", "--pd", &cluster.pd(), "region", "split", &boundary]);
    }
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = runtime
        .block_on(connecting)
        .expect("the cluster is available");
    let mut results = vec![runtime.block_on(several_regions(&client))];
    results.extend(runtime.block_on(contended_counter(&client)));
    results.extend(runtime.block_on(timestamps(&client)));
    results
}

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

/// Compares the latency of a multi-region transaction with that of a raw put, alternating between
/// them.
async fn several_regions(client: &Client) -> Measurement {
    let (raw_client, mut ratios) = (client.raw(), Vec::new());
    for _ in 0..ROUNDS {
        let (mut raw, mut together) = (Vec::new(), Vec::new());
        for call in 0..CALLS {
            let started = Instant::now();
            let put = raw_client.put("k", call.to_string());
            put.await.expect("the put succeeds");
            raw.push(started.elapsed().as_secs_f64());
            let started = Instant::now();
            let transaction = client.transactions().begin().await.expect("begin succeeds");
            for key in KEYS {
                transaction
                    .put(key, call.to_string())
                    .expect("within the size limit");
            }
            transaction.commit().await.expect("the commit succeeds");
            together.push(started.elapsed().as_secs_f64());
        }
        ratios.push(median(together) / median(raw));
    }
    let what = "p50 of a transaction with 5 keys in 3 regions, relative to a raw put";
    Measurement::at_most(what, TIMES_MAX, median(ratios), "times")
}

async fn contended_counter(client: &Client) -> [Measurement; 2] {
    let mut writers = JoinSet::new();
    let until = Instant::now() + WRITING;
    for _ in 0..WRITERS {
        let bank = client.transactions();
        writers.spawn(async move {
            let mut done = 0_u32;
            while Instant::now() < until {
                let counted = bank.retry(|transaction| async move {
                    let found = transaction.get_for_update("number").await?;
                    let text = found.map_or("0".into(), |found| {
                        String::from_utf8_lossy(&found).into_owned()
                    });
                    let number: u64 = text.parse().expect("a number");
                    transaction.put("number", (number + 1).to_string())
                });
                counted.await.expect("the increment succeeds");
                done += 1;
            }
            done
        });
    }
    let counts = writers.join_all().await;
    let all: u32 = counts.iter().sum();
    let last = client.transactions().begin().await.expect("begin succeeds");
    let last = last.get("number").await.expect("the get succeeds");
    assert_eq!(last, Some(all.to_string().into()), "no increment is lost");
    let (all, least) = (f64::from(all), counts.into_iter().min().unwrap_or(0));
    let share = f64::from(least) * WRITERS as f64 / all;
    let what = format!("{WRITERS} clients increment one counter");
    let rate = all / WRITING.as_secs_f64();
    [
        Measurement::at_least(what.clone(), COUNTS_MIN, rate, "per second"),
        Measurement::at_least(
            format!("{what}: slowest client"),
            SHARE_MIN,
            share,
            "of its share",
        ),
    ]
}

async fn timestamps(client: &Client) -> [Measurement; 2] {
    let mut tasks = JoinSet::new();
    let until = Instant::now() + TSO_DURATION;
    for _ in 0..TASKS {
        let client = client.clone();
        tasks.spawn(async move {
            let mut times = Vec::new();
            while Instant::now() < until {
                let started = Instant::now();
                client.timestamp().await.expect("a timestamp");
                times.push(started.elapsed().as_secs_f64() * 1000.0);
            }
            times
        });
    }
    let times: Vec<f64> = tasks.join_all().await.into_iter().flatten().collect();
    let what = format!("timestamps, {TASKS} tasks");
    let rate = times.len() as f64 / TSO_DURATION.as_secs_f64();
    [
        Measurement::at_least(what.clone(), TSO_RATE_MIN, rate, "per second"),
        Measurement::at_most(format!("{what}: median"), TSO_MS_MAX, median(times), "ms"),
    ]
}
