//! Data that spreads by itself: two stores join three, one is drained, one is lost for good.
//!
//! *Life*: three stores are filled → two more join, and all is even → nothing moves any more → one is drained and used again →
//! one is killed, and the others take its replicas over.
//!
//! *Invariants*: clients read and write all the time; no call fails, no record is missing.
//!
//! *Next stop*: [`super::replicas`].

use super::records::{Foreground, Load, PATIENCE, at_rest, fill, mib};
use crate::Figure;
use serde_json::Value;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options};
use yadkv_tests::{Cluster, NODES, borders, eventually};

const REGIONS: u32 = 200;
/// 8 MiB a region.
const RECORDS: u32 = 102_400;
const LOAD: Load = Load {
    clients: 32,
    records: RECORDS,
    half: true,
};
const AT_REST: Duration = Duration::from_secs(10);
const JOINING: usize = 2;
const DEAD: f64 = 20.0;
/// After this nothing may move.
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
    let client = runtime.block_on(connecting).expect("the cluster serves");
    runtime.block_on(fill(&client.raw(), RECORDS));
    cluster.wait_until_leaders_are_spread();
    eventually("what was loaded is merged", PATIENCE, || at_rest(&cluster));
    let load = || Foreground::start(&runtime, &client.raw(), LOAD);
    let before = load();
    std::thread::sleep(AT_REST);
    let before = before.stop(&runtime);

    let during = load();
    let begun = Instant::now();
    for _ in 0..JOINING {
        cluster.add_store();
    }
    eventually("all is even", PATIENCE, || {
        is_even(&cluster, NODES + JOINING)
    });
    let even = begun.elapsed().as_secs_f64();
    let during = during.stop(&runtime);
    let (copies, sent) = (copies(&cluster), sent(&cluster));
    // What the new stores have now had to come.
    let replicas = NODES as f64 * mib(RECORDS);
    let least = replicas * JOINING as f64 / (NODES + JOINING) as f64;
    eprintln!(
        "  even after {even:.0} s, {copies} copies, {sent:.0} MiB; p99 {before:.2} ms, then {during:.2} ms"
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
    // Until it is missed, its replicas still count.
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
            "clients' p99 meanwhile, of that before",
            P99_TIMES_MAX,
            during / before,
            "times",
        ),
        Figure::at_most(
            "bytes copied, of the least possible",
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
            "store lost for good: three live replicas everywhere after its dead time",
            MENDED_SECONDS_MAX,
            mended,
            "s",
        ),
    ]
}

/// Whether so many stores have their shares.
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

/// How many stores answer their placement driver.
fn up(cluster: &Cluster) -> Option<usize> {
    let stores = cluster.rows(&["store"])?;
    Some(stores.iter().filter(|store| store["state"] == "Up").count())
}

/// Whether every region has three voters on living stores.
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

/// Drains a store; the seconds until it is empty.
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
    let stores = cluster
        .rows(&["store"])
        .expect("the placement driver answers");
    let mut stores = stores.iter().filter(|store| store["address"] == address);
    stores.next().expect("it has registered")["id"].to_string()
}

/// Replicas that were installed on all stores.
fn copies(cluster: &Cluster) -> f64 {
    metric(cluster, "yadkv_store_replica_moves_total{kind=\"install\"}")
}

/// MiB that were sent in snapshots.
fn sent(cluster: &Cluster) -> f64 {
    metric(cluster, "yadkv_store_snapshot_sent_bytes_total") / 1_048_576.0
}

/// A counter of all stores.
fn metric(cluster: &Cluster, name: &str) -> f64 {
    cluster.metric(name).expect("all stores show it")
}
