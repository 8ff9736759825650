//! The cost of enforcing grants, the delay of a revocation, and the effect of a tenant over its quota.

use super::Measurement;
use futures::future::join_all;
use std::time::{Duration, Instant};
use yadkv_client::{Api, Client, Options, RawClient};
use yadkv_test_kit::access::Secured;
use yadkv_test_kit::process::cpu_seconds;

const PAIRS: usize = 7;
const RUN: Duration = Duration::from_secs(5);
const KEYS: u64 = 1000;
/// The noisy tenant's quota, in request units per second.
const QUOTA: u32 = 500;
const GRANT: &str = "app write --keyspace shop";

pub(crate) fn measure() -> Vec<Measurement> {
    let commands = [
        "keyspace create shop",
        "keyspace create noisy",
        &format!("access grant {GRANT}"),
        "access grant noisy write --keyspace noisy",
    ];
    let cluster = Secured::start(&[], &commands);
    tokio::runtime::Runtime::new()
        .expect("a runtime")
        .block_on(async {
            let raw = cluster.connect("app", "shop").await.raw();
            raw.batch_put((0..KEYS).map(|number| (key(number), vec![7; 100])))
                .await
                .expect("a write");
            let mut results = vec![cost(&cluster, &raw).await, revocation(&cluster, &raw).await];
            results.extend(neighbour(&cluster, &raw).await);
            results
        })
}

fn key(number: u64) -> String {
    format!("key{}", number % KEYS)
}

/// Returns the median, and describes the spread.
fn median(mut ratios: Vec<f64>) -> (f64, String) {
    ratios.sort_by(f64::total_cmp);
    (
        ratios[PAIRS / 2],
        format!(
            "median of {PAIRS} pairs from {:.2} to {:.2}",
            ratios[0],
            ratios[PAIRS - 1]
        ),
    )
}

/// Reads in a closed loop, and returns all latencies.
async fn read(raw: &RawClient, clients: u64) -> Vec<Duration> {
    let end = Instant::now() + RUN;
    let client = |raw: RawClient, first: u64| async move {
        let mut latencies = Vec::new();
        while let Some(started) = Some(Instant::now()).filter(|now| *now < end) {
            raw.get(key(first + latencies.len() as u64))
                .await
                .expect("a read");
            latencies.push(started.elapsed());
        }
        latencies
    };
    let clients =
        join_all((0..clients).map(|first| tokio::spawn(client(raw.clone(), first)))).await;
    clients
        .into_iter()
        .flat_map(|latencies| latencies.expect("no panic"))
        .collect()
}

async fn cost(cluster: &Secured, raw: &RawClient) -> Measurement {
    let cpu = || {
        cluster
            .stores
            .iter()
            .filter_map(|store| store.id())
            .map(cpu_seconds)
            .sum::<f64>()
    };
    let per_get = async |mode: &str| {
        cluster.admin(&format!("access mode {mode}"));
        let before = cpu();
        let gets = read(raw, 256).await.len();
        (cpu() - before) / gets as f64
    };
    let mut ratios = Vec::new();
    for _ in 0..PAIRS {
        let off = per_get("off").await;
        ratios.push(per_get("enforce").await / off);
    }
    cluster.admin("access confirm");
    let (ratio, spread) = median(ratios);
    Measurement::at_most(
        format!("store CPU per get with enforcement, against TLS alone; {spread}"),
        1.03,
        ratio,
        "×",
    )
}

async fn revocation(cluster: &Secured, raw: &RawClient) -> Measurement {
    let mut longest = Duration::ZERO;
    for _ in 0..3 * PAIRS {
        let (raw, started) = (raw.clone(), Instant::now());
        let refused = tokio::spawn(async move {
            while raw.get(key(0)).await.is_ok() {}
            started.elapsed()
        });
        cluster.admin(&format!("access revoke {GRANT}"));
        longest = longest.max(refused.await.expect("no panic"));
        cluster.admin(&format!("access grant {GRANT}"));
    }
    Measurement::at_most(
        "longest time from starting `ctl access revoke` to the first refusal".to_owned(),
        1000.0,
        longest.as_secs_f64() * 1000.0,
        "ms",
    )
}

/// Sends gets at a fixed rate until it is dropped, whatever becomes of them.
async fn flood(raw: RawClient, rate: u32) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
    loop {
        ticks.tick().await;
        let raw = raw.clone();
        tokio::spawn(async move { raw.get("key").await });
    }
}

async fn neighbour(cluster: &Secured, raw: &RawClient) -> [Measurement; 2] {
    cluster.admin(&format!("keyspace quota noisy --rate {QUOTA}"));
    // The timeout ends before the SDK would retry, so that the tenant sends exactly its rate.
    let options = Options {
        api: Api::V2 {
            keyspace: "noisy".into(),
        },
        tls: Some(cluster.files("noisy")),
        timeout: Duration::from_secs(2),
        backoff_min: Duration::from_secs(10),
        backoff_max: Duration::from_secs(10),
        ..Options::default()
    };
    let noisy = Client::connect(&cluster.endpoints, options)
        .await
        .expect("a connection")
        .raw();
    let p99 = async |rate: u32| {
        let flooding = tokio::spawn(flood(noisy.clone(), rate));
        // The backlog of the previous run drains, and PD divides the rate again.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        let mut latencies = read(raw, 8).await;
        flooding.abort();
        latencies.sort();
        latencies[latencies.len() * 99 / 100].as_secs_f64()
    };
    let mut ratios = [Vec::new(), Vec::new()];
    for _ in 0..PAIRS {
        let (idle, at_quota, over) = (p99(1).await, p99(QUOTA).await, p99(10 * QUOTA).await);
        ratios[0].push(over / at_quota);
        ratios[1].push(over / idle);
    }
    let [at_quota, idle] = ratios.map(median);
    [("at its quota", at_quota), ("idle", idle)].map(|(baseline, (ratio, spread))| {
        Measurement::at_most(format!("p99 of gets beside a tenant at ten times its quota, against one that is {baseline}; {spread}"), 1.5, ratio, "×")
    })
}
