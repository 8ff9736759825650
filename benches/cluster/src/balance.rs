//! Rebalancing time and cost when stores join, are drained or are lost.
//!
//! Two stores join three loaded ones. Once they are balanced, no replica may move for five minutes.
//! Then one store is drained and returned to service, and another is killed and replaced. Clients
//! run during each change, and must see no errors or missing records.

use crate::Measurement;
use crate::foreground::{Foreground, Load, TIMEOUT, fill, is_idle, mib};
use serde_json::Value;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options};
use yadkv_test_kit::{Cluster, NODES, eventually, presplit_setting};

const REGIONS: u32 = 200;
/// This gives 8 MiB per region.
const RECORDS: u32 = 102_400;
const LOAD: Load = Load {
    clients: 32,
    records: RECORDS,
    half: true,
};
const BASELINE: Duration = Duration::from_secs(10);
const JOINING: usize = 2;
const DEAD: f64 = 20.0;
/// The time after balancing during which no replica may move.
const STABLE_PERIOD: Duration = Duration::from_secs(300);
const BALANCE_SECONDS_MAX: f64 = 180.0;
const DATA_MAX: f64 = 0.05;
const LEADERS_MAX: f64 = 0.10;
const P99_TIMES_MAX: f64 = 3.0;
const SURPLUS_MAX: f64 = 1.3;
const DRAINED_SECONDS_MAX: f64 = 120.0;
const REPAIR_SECONDS_MAX: f64 = 120.0;

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let dead = [
        "schedule.store_disconnect_time=20s",
        "schedule.store_dead_time=20s",
    ];
    let mut cluster = Cluster::start(&[&presplit_setting(REGIONS), dead[0], dead[1]]);
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = runtime
        .block_on(connecting)
        .expect("the cluster is available");
    runtime.block_on(fill(&client.raw(), RECORDS));
    cluster.wait_for_leader_balance();
    eventually("compaction has finished", TIMEOUT, || is_idle(&cluster));
    let load = || Foreground::start(&runtime, &client.raw(), LOAD);
    let before = load();
    std::thread::sleep(BASELINE);
    let before = before.stop(&runtime);

    let during = load();
    let started = Instant::now();
    for _ in 0..JOINING {
        cluster.add_store();
    }
    eventually("the stores are balanced", TIMEOUT, || {
        is_balanced(&cluster, NODES + JOINING)
    });
    let even = started.elapsed().as_secs_f64();
    let during = during.stop(&runtime);
    let (copies, sent) = (copies(&cluster), sent(&cluster));
    // At least the new stores' share of the data has to be copied.
    let replicas = NODES as f64 * mib(RECORDS);
    let least = replicas * JOINING as f64 / (NODES + JOINING) as f64;
    eprintln!(
        "  balanced after {even:.0} s, {copies} copies, {sent:.0} MiB; p99 {before:.2} ms, then {during:.2} ms"
    );
    std::thread::sleep(STABLE_PERIOD);
    let moved = self::copies(&cluster) - copies;

    let working = load();
    let drained = drain(&cluster, NODES, "drain");
    recommission(&cluster, NODES);
    eventually("the drained store is used again", TIMEOUT, || {
        is_balanced(&cluster, NODES + JOINING)
    });
    let killed = Instant::now();
    cluster.stores[0].kill();
    // The store's replicas count as live until PD notices that it is down.
    eventually("three live replicas everywhere", TIMEOUT, || {
        (up(&cluster)? < NODES + JOINING).then_some(())?;
        is_healthy(&cluster)
    });
    let repaired = killed.elapsed().as_secs_f64() - DEAD;
    working.stop(&runtime);
    vec![
        Measurement::at_most(
            format!(
                "3 → 5 stores, {REGIONS} regions: data within ±5 %, leaders within ±10 % or ±2"
            ),
            BALANCE_SECONDS_MAX,
            even,
            "s",
        ),
        Measurement::at_most(
            "client p99 relative to baseline",
            P99_TIMES_MAX,
            during / before,
            "times",
        ),
        Measurement::at_most(
            "bytes copied, relative to the minimum",
            SURPLUS_MAX,
            sent / least,
            "times",
        ),
        Measurement::at_most(
            "copies in the five minutes after that",
            0.0,
            moved,
            "copies",
        ),
        Measurement::at_most("one of 5 stores drained", DRAINED_SECONDS_MAX, drained, "s"),
        Measurement::at_most(
            "lost store: re-replicated after its dead time",
            REPAIR_SECONDS_MAX,
            repaired,
            "s",
        ),
    ]
}

/// Succeeds if `count` stores are up and balanced, and no operator is running.
fn is_balanced(cluster: &Cluster, count: usize) -> Option<()> {
    let stores = cluster.rows(&["store"])?;
    let leaders = |store: &Value| store["leader_count"].as_f64();
    let up: Vec<_> = stores
        .iter()
        .filter(|store| store["state"] == "Up")
        .collect();
    let all: f64 = up.iter().copied().filter_map(leaders).sum();
    let mean = all / up.len() as f64;
    let even = |store: &&Value| {
        let off = (leaders(store)? - mean).abs();
        let data = (store["data_share"].as_f64()? - 1.0).abs();
        Some(data <= DATA_MAX && off <= (LEADERS_MAX * mean).max(2.0))
    };
    let even = up.iter().all(|store| even(store).unwrap_or(false));
    let running = cluster.rows(&["operator", "list"])?;
    let still = running
        .iter()
        .all(|operator| operator["status"] != "RUNNING");
    (even && still && up.len() == count).then_some(())
}

/// Counts the stores that are up.
fn up(cluster: &Cluster) -> Option<usize> {
    let stores = cluster.rows(&["store"])?;
    Some(stores.iter().filter(|store| store["state"] == "Up").count())
}

/// Succeeds if every region has three healthy voters on live stores.
fn is_healthy(cluster: &Cluster) -> Option<()> {
    let whole = |region: &Value| {
        let peers = region["peers"].as_array().into_iter().flatten();
        let lives = |peer: &&Value| peer["state"] == "normal" && peer["store_state"] == "Up";
        peers
            .filter(lives)
            .filter(|peer| peer["role"] == "Voter")
            .count()
            == NODES
    };
    let regions = cluster.rows(&["region"])?;
    regions.iter().all(whole).then_some(())
}

/// Drains a store and returns the seconds until it is empty.
fn drain(cluster: &Cluster, store: usize, what: &str) -> f64 {
    let id = id(cluster, store);
    let started = Instant::now();
    cluster.run(&["ctl", "--pd", &cluster.pd(), "store", what, &id]);
    eventually("the store is empty", TIMEOUT, || {
        let store = cluster.rows(&["store", &id])?;
        (store[0]["region_count"] == 0 && store[0]["peer_count"] == 0).then_some(())
    });
    started.elapsed().as_secs_f64()
}

fn recommission(cluster: &Cluster, store: usize) {
    let id = id(cluster, store);
    cluster.run(&["ctl", "--pd", &cluster.pd(), "store", "keep", &id]);
}

fn id(cluster: &Cluster, store: usize) -> String {
    let address = cluster.stores[store].address();
    let stores = cluster.rows(&["store"]).expect("PD responds");
    let mut stores = stores.iter().filter(|store| store["address"] == address);
    stores.next().expect("it has registered")["id"].to_string()
}

/// Returns the number of snapshots applied on all stores.
fn copies(cluster: &Cluster) -> f64 {
    metric(cluster, "yadkv_store_replica_moves_total{kind=\"install\"}")
}

/// Returns the MiB sent in snapshots.
fn sent(cluster: &Cluster) -> f64 {
    metric(cluster, "yadkv_store_snapshot_sent_bytes_total") / 1_048_576.0
}

fn metric(cluster: &Cluster, name: &str) -> f64 {
    cluster
        .metric(name)
        .expect("every store exports the metric")
}
