//! Put throughput with many regions, relative to few regions.
//!
//! A machine's speed drifts more within a minute than the effect being measured, so both methods
//! take the median of many paired runs:
//!
//! - Each run has a fresh cluster, as in [`super::speed`].
//! - One cluster has both key ranges, and its clients switch between them every few seconds. The
//!   LSM tree has time to grow, but each run also pays for the flushes and compactions of the
//!   other.

use super::bench;
use super::speed::median;
use crate::Measurement;
use crate::foreground::value;
use bytes::Bytes;
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use yadkv_client::{Client, Options, RawClient};
use yadkv_simulation::random::Random;
use yadkv_test_kit::{Cluster, eventually};

/// The store's default. With the harness's smaller setting, flushes and compactions would mask the
/// effect.
const MEMORY: &str = "store.memory=1GiB";
const KEYS: u64 = 50_000;
const VALUE_BYTES: usize = 1 << 10;
const FEW: u64 = 8;
const MANY: u64 = 500;
/// Long enough for PD to balance the leaders by load.
const WARM_UP: Duration = Duration::from_secs(40);
/// The unmeasured time after the clients switch ranges.
const TURN: Duration = Duration::from_millis(500);
const SLICE: Duration = Duration::from_secs(3);
const PAIRS: usize = 15;
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn measure() -> Vec<Measurement> {
    let mut results = vec![in_separate_clusters()];
    results.extend(in_one_cluster());
    results
}

fn in_separate_clusters() -> Measurement {
    let rate = |regions: u64| {
        let load = "--workload=put --clients=256 --warm-up=1 --seconds=6";
        let flags = format!("{load} --records={KEYS} --regions={regions}");
        let flags: Vec<String> = flags.split(' ').map(String::from).collect();
        bench::run(&flags).rate
    };
    let pair = |_| {
        let (many, few) = (rate(MANY), rate(FEW));
        eprintln!("  {many:.0} puts/s into {MANY} regions, {few:.0} into {FEW}");
        many / few
    };
    let what = format!("puts into {MANY} regions, relative to {FEW}, 256 clients");
    Measurement::at_least(what, 0.7, median((0..PAIRS).map(pair).collect()), "×")
}

fn in_one_cluster() -> [Measurement; 2] {
    let runtime = Runtime::new().expect("a runtime");
    let cluster = Cluster::start(&[MEMORY]);
    for (name, regions) in [("few", FEW), ("many", MANY)] {
        let split_keys = (0..regions).map(|region| key(name, region * KEYS / regions));
        let split_keys: Vec<String> = split_keys.collect();
        let pd = cluster.pd();
        let split = ["ctl", "--pd", &pd, "region", "split"];
        let split_keys = split_keys.iter().map(String::as_str);
        let split: Vec<&str> = split.into_iter().chain(split_keys).collect();
        cluster.run(&split);
    }
    cluster.wait_for_leader_balance();
    spread_the_few(&cluster);
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = runtime
        .block_on(connecting)
        .expect("the cluster is available");
    [(256, 0.7), (2048, 0.8)].map(|(clients, target)| {
        let measured = compare(&runtime, &raw.raw(), clients);
        let what = format!("the same in one cluster, {clients} clients");
        Measurement::at_least(what, target, measured, "×")
    })
}

/// Spreads the leaders of the few regions evenly. PD balances them together with the many, so one
/// store could lead them all and distort the baseline.
fn spread_the_few(cluster: &Cluster) {
    let id = |row: &Value| row["id"].as_u64().expect("an id");
    let mut stores: Vec<u64> = cluster.ctl(&["store"]).iter().map(id).collect();
    stores.sort_unstable();
    let is_there = |(number, store): (u64, &u64)| {
        let first = key("few", number * KEYS / FEW);
        let region = cluster.ctl(&["region", "--key", &first]).remove(0);
        let there = region["leader"]["store_id"] == *store;
        if !there {
            let order = [
                "transfer-leader",
                &id(&region).to_string(),
                &store.to_string(),
            ];
            // PD rejects this while another operator is running.
            cluster.rows(&[&["region"], &order[..]].concat());
        }
        there
    };
    eventually("the leaders are spread evenly", TIMEOUT, || {
        let places = (0..FEW).zip(stores.iter().cycle());
        let away = places.filter(|place| !is_there(*place)).count();
        (away == 0).then_some(())
    });
}

fn key(name: &str, number: u64) -> String {
    format!("{name}/{number:08}")
}

#[derive(Default)]
struct Writers {
    stop: AtomicBool,
    to_many: AtomicBool,
    puts: AtomicU64,
}

/// Returns the median ratio between adjacent time slices.
fn compare(runtime: &Runtime, raw: &RawClient, clients: u32) -> f64 {
    let shared = Arc::new(Writers::default());
    let mut writers = JoinSet::new();
    for number in 0..clients {
        let writer = write(shared.clone(), raw.clone(), number);
        writers.spawn_on(writer, runtime.handle());
    }
    let rate = |to_many: bool, slice: Duration| {
        shared.to_many.store(to_many, Ordering::Relaxed);
        std::thread::sleep(TURN);
        let (began, before) = (Instant::now(), shared.puts.load(Ordering::Relaxed));
        std::thread::sleep(slice);
        let puts = shared.puts.load(Ordering::Relaxed) - before;
        puts as f64 / began.elapsed().as_secs_f64()
    };
    rate(false, WARM_UP);
    rate(true, WARM_UP);
    let mut few = rate(false, SLICE);
    let (mut ratios, mut rates) = (Vec::new(), Vec::new());
    for _ in 0..PAIRS {
        let many = rate(true, SLICE);
        let after = rate(false, SLICE);
        ratios.push(2.0 * many / (few + after));
        rates.push(after);
        few = after;
    }
    shared.stop.store(true, Ordering::Relaxed);
    runtime.block_on(writers.join_all());
    ratios.sort_by(f64::total_cmp);
    eprintln!(
        "  {clients} clients: {:.0} puts/s into {FEW} regions; ratio with {MANY} from {:.2} to {:.2}",
        median(rates),
        ratios[0],
        ratios[PAIRS - 1]
    );
    ratios[PAIRS / 2]
}

/// Writes random keys. Writers that advanced in lockstep would touch only a few regions at a time.
async fn write(shared: Arc<Writers>, raw: RawClient, writer: u32) {
    let mut random = Random::new(writer.into());
    let value = Bytes::copy_from_slice(&value(writer)[..VALUE_BYTES]);
    while !shared.stop.load(Ordering::Relaxed) {
        let name = match shared.to_many.load(Ordering::Relaxed) {
            true => "many",
            false => "few",
        };
        let put = raw.put(key(name, random.below(KEYS)), value.clone());
        put.await.expect("no request fails");
        shared.puts.fetch_add(1, Ordering::Relaxed);
    }
}
