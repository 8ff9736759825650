//! Rebalancing time and cost when stores join, are drained or are lost.
//!
//! Two stores join three loaded ones. Once they are balanced, no replica may move for five minutes.
//! Then one store is drained and returned to service, and another is killed and replaced. Clients
//! run during each change, and must see no errors or missing records.

use super::records::{Foreground, Load, PATIENCE, at_rest, fill, mib};
use crate::Figure;
use serde_json::Value;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options};
use yadkv_tests::{Cluster, NODES, borders, eventually};

const REGIONS: u32 = 200;
/// This gives 8 MiB per region.
const RECORDS: u32 = 102_400;
const LOAD: Load = Load {
    clients: 32,
    records: RECORDS,
    half: true,
};
const AT_REST: Duration = Duration::from_secs(10);
const JOINING: usize = 2;
const DEAD: f64 = 20.0;
/// The time after balancing during which no replica may move.
const STILL: Duration = Duration::from_secs(300);
const EVEN_SECONDS_MAX: f64 = 180.0;
const DATA_MAX: f64 = 0.05;
const LEADERS_MAX: f64 = 0.10;
const P99_TIMES_MAX: f64 = 3.0;
const SURPLUS_MAX: f64 = 1.3;
const DRAINED_SECONDS_MAX: f64 = 120.0;
const MENDED_SECONDS_MAX: f64 = 120.0;

pub(crate) fn measure() -> Vec<Figure> {
    let runtime = Runtime::new().expect("a runtime");
    let dead = [
        "schedule.store_disconnect_time=20s",
        "schedule.store_dead_time=20s",
    ];
    let mut cluster = Cluster::start(&[&borders(REGIONS), dead[0], dead[1]]);
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = runtime
        .block_on(connecting)
        .expect("the cluster is available");
    runtime.block_on(fill(&client.raw(), RECORDS));
    cluster.wait_until_leaders_are_spread();
    eventually("compaction has finished", PATIENCE, || at_rest(&cluster));
    let load = || Foreground::start(&runtime, &client.raw(), LOAD);
    let before = load();
    std::thread::sleep(AT_REST);
    let before = before.stop(&runtime);

    let during = load();
    let begun = Instant::now();
    for _ in 0..JOINING {
        cluster.add_store();
    }
    eventually("the stores are balanced", PATIENCE, || {
        is_even(&cluster, NODES + JOINING)
    });
    let even = begun.elapsed().as_secs_f64();
    let during = during.stop(&runtime);
    let (copies, sent) = (copies(&cluster), sent(&cluster));
    // At least the new stores' share of the data has to be copied.
    let replicas = NODES as f64 * mib(RECORDS);
    let least = replicas * JOINING as f64 / (NODES + JOINING) as f64;
    eprintln!(
        "  balanced after {even:.0} s, {copies} copies, {sent:.0} MiB; p99 {before:.2} ms, then {during:.2} ms"
    );
    std::thread::sleep(STILL);
    let moved = self::copies(&cluster) - copies;

    let working = load();
    let drained = order(&cluster, NODES, "drain");
    order_back(&cluster, NODES);
    eventually("the drained store is used again", PATIENCE, || {
        is_even(&cluster, NODES + JOINING)
    });
    let killed = Instant::now();
    cluster.stores[0].kill();
    // The store's replicas count as live until PD notices that it is down.
    eventually("three live replicas everywhere", PATIENCE, || {
        (up(&cluster)? < NODES + JOINING).then_some(())?;
        is_whole(&cluster)
    });
    let mended = killed.elapsed().as_secs_f64() - DEAD;
    working.stop(&runtime);
    vec![
        Figure::at_most(
            format!(
                "3 → 5 stores, {REGIONS} regions: data within ±5 %, leaders within ±10 % or ±2"
            ),
            EVEN_SECONDS_MAX,
            even,
            "s",
        ),
        Figure::at_most(
            "client p99 relative to baseline",
            P99_TIMES_MAX,
            during / before,
            "times",
        ),
        Figure::at_most(
            "bytes copied, relative to the minimum",
            SURPLUS_MAX,
            sent / least,
            "times",
        ),
        Figure::at_most(
            "copies in the five minutes after that",
            0.0,
            moved,
            "copies",
        ),
        Figure::at_most("one of 5 stores drained", DRAINED_SECONDS_MAX, drained, "s"),
        Figure::at_most(
            "lost store: re-replicated after its dead time",
            MENDED_SECONDS_MAX,
            mended,
            "s",
        ),
    ]
}

/// Succeeds if `count` stores are up and balanced, and no operator is running.
fn is_even(cluster: &Cluster, count: usize) -> Option<()> {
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
fn is_whole(cluster: &Cluster) -> Option<()> {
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
fn order(cluster: &Cluster, store: usize, what: &str) -> f64 {
    let id = id(cluster, store);
    let begun = Instant::now();
    cluster.run(&["ctl", "--pd", &cluster.pd(), "store", what, &id]);
    eventually("the store is empty", PATIENCE, || {
        let store = cluster.rows(&["store", &id])?;
        (store[0]["region_count"] == 0 && store[0]["peer_count"] == 0).then_some(())
    });
    begun.elapsed().as_secs_f64()
}

fn order_back(cluster: &Cluster, store: usize) {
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
