//! Rebalancing time and cost when stores join, are drained or are lost, and when a range becomes hot.
//!
//! Clients run during each change, and must see no errors or missing records.

use crate::Measurement;
use crate::foreground::{Foreground, Load, Pace, TIMEOUT, fill, is_idle, mib};
use serde_json::Value;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options, RawClient};
use yadkv_test_kit::hot_region::{Readers, busiest};
use yadkv_test_kit::{Cluster, NODES, eventually, presplit_setting};

const REGIONS: u32 = 200;
/// This gives 8 MiB per region.
const RECORDS: u32 = 102_400;
const LOAD: Load = Load {
    clients: 32,
    records: RECORDS,
    pace: Pace::Rate(2000),
};
const BASELINE: Duration = Duration::from_secs(20);
const JOINING: usize = 2;
const DEAD: f64 = 20.0;
/// The time after the load during which no replica may move. Every region reports within it.
const IDLE_PERIOD: Duration = Duration::from_secs(65);
const BALANCE_SECONDS_MAX: f64 = 82.0;
/// The time without a moved replica after which PD counts as finished, however uneven the stores are.
const QUIET_PERIOD: Duration = Duration::from_secs(60);
const DATA_PERCENT_MAX: f64 = 5.0;
const LEADERS_PERCENT_MAX: f64 = 10.0;
const P99_TIMES_MAX: f64 = 2.0;
const SURPLUS_MAX: f64 = 1.15;
const DRAINED_SECONDS_MAX: f64 = 120.0;
const REPAIR_SECONDS_MAX: f64 = 120.0;
/// Two stores cannot serve the gets with a share this low.
const BUSIEST_SHARE_MAX: f64 = 0.45;
const HOT_SECONDS_MAX: f64 = 20.0;

/// Starts three stores, and fills them.
fn loaded_cluster(runtime: &Runtime) -> (Cluster, RawClient) {
    let cluster = Cluster::start(&[
        &presplit_setting(REGIONS),
        "schedule.store_disconnect_time=20s",
        "schedule.store_dead_time=20s",
    ]);
    let raw = connect(runtime, &cluster);
    runtime.block_on(fill(&raw, RECORDS));
    cluster.wait_for_leader_balance();
    eventually("compaction has finished", TIMEOUT, || is_idle(&cluster));
    (cluster, raw)
}

fn connect(runtime: &Runtime, cluster: &Cluster) -> RawClient {
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    runtime
        .block_on(connecting)
        .expect("the cluster is available")
        .raw()
}

/// Two stores join three. Once they are balanced, no replica may move, with the load or after it.
pub(crate) fn grow() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let (mut cluster, raw) = loaded_cluster(&runtime);
    let load = || Foreground::start(&runtime, &raw, LOAD);
    let before = load();
    std::thread::sleep(BASELINE);
    let before = before.stop(&runtime);

    let during = load();
    let started = Instant::now();
    for _ in 0..JOINING {
        cluster.add_store();
    }
    let grown = wait_for_balance(&cluster);
    let seconds = grown.since.duration_since(started).as_secs_f64();
    let during = during.stop(&runtime);
    let copies_then = copies(&cluster);
    let sent = sent(&cluster);
    // At least the new stores' share of the data has to be copied.
    let least = NODES as f64 * mib(RECORDS) * JOINING as f64 / (NODES + JOINING) as f64;
    let after = load();
    std::thread::sleep(BASELINE);
    let after = after.stop(&runtime);
    eprintln!(
        "  {copies_then} copies, {sent:.0} MiB; p99 {before:.2} ms before, {during:.2} ms meanwhile, {after:.2} ms after"
    );
    std::thread::sleep(IDLE_PERIOD);
    vec![
        Measurement::at_most(
            format!("3 → 5 stores, {REGIONS} regions"),
            BALANCE_SECONDS_MAX,
            seconds,
            "s",
        ),
        Measurement::at_most(
            "largest deviation from a fair share of data",
            DATA_PERCENT_MAX,
            grown.data_percent,
            "%",
        ),
        Measurement::at_most(
            "largest deviation from a fair share of leaders",
            LEADERS_PERCENT_MAX,
            grown.leaders_percent,
            "%",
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
            "copies afterwards",
            0.0,
            copies(&cluster) - copies_then,
            "copies",
        ),
    ]
}

/// One of five stores is drained and returned to service, and another is killed.
pub(crate) fn shrink() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let (mut cluster, raw) = loaded_cluster(&runtime);
    for _ in 0..JOINING {
        cluster.add_store();
    }
    wait_for_balance(&cluster);
    let working = Foreground::start(&runtime, &raw, LOAD);
    let drained = drain(&cluster, NODES);
    recommission(&cluster, NODES);
    wait_for_balance(&cluster);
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
        Measurement::at_most("one of 5 stores drained", DRAINED_SECONDS_MAX, drained, "s"),
        Measurement::at_most(
            "lost store: re-replicated after its dead time",
            REPAIR_SECONDS_MAX,
            repaired,
            "s",
        ),
    ]
}

/// Readers make one region of an idle cluster hot.
pub(crate) fn hot_range() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let cluster = Cluster::start(&[]);
    let raw = connect(&runtime, &cluster);
    std::thread::sleep(BASELINE);
    let readers = runtime.block_on(Readers::start(&raw, 32, 100_000));
    let started = Instant::now();
    eventually("three stores share the load", TIMEOUT, || {
        (busiest(&cluster, Duration::from_secs(1)) <= BUSIEST_SHARE_MAX).then_some(())
    });
    let seconds = started.elapsed().as_secs_f64();
    runtime.block_on(readers.stop());
    vec![Measurement::at_most(
        "a hot range is spread over three stores",
        HOT_SECONDS_MAX,
        seconds,
        "s",
    )]
}

/// The state in which PD has left the stores, with the largest deviations from a fair share.
struct Balance {
    since: Instant,
    data_percent: f64,
    leaders_percent: f64,
}

/// Waits until all stores are within the targets, or PD has stopped moving replicas.
fn wait_for_balance(cluster: &Cluster) -> Balance {
    let mut replicas = Vec::new();
    let mut last_move = Instant::now();
    eventually("PD has finished balancing", TIMEOUT, || {
        let mut stores = cluster.rows(&["store"])?;
        stores.retain(|store| store["state"] == "Up");
        let current = Vec::from_iter(stores.iter().map(|store| store["region_count"].as_u64()));
        if current != replicas {
            replicas = current;
            last_move = Instant::now();
        }
        let operators = cluster.rows(&["operator", "list"])?;
        let is_moving = operators.iter().any(|one| one["status"] == "RUNNING");
        if is_moving || stores.len() != NODES + JOINING {
            return None;
        }
        let data_percent = deviation_percent(&stores, "data_share")?;
        let leaders_percent = deviation_percent(&stores, "leader_share")?;
        let since = if data_percent <= DATA_PERCENT_MAX && leaders_percent <= LEADERS_PERCENT_MAX {
            Instant::now()
        } else if last_move.elapsed() >= QUIET_PERIOD {
            last_move
        } else {
            return None;
        };
        Some(Balance {
            since,
            data_percent,
            leaders_percent,
        })
    })
}

/// Returns the largest deviation from a fair share, or `None` if a store has no share yet.
fn deviation_percent(stores: &[Value], share: &str) -> Option<f64> {
    let mut largest: f64 = 0.0;
    for store in stores {
        largest = largest.max((store[share].as_f64()? - 1.0).abs());
    }
    Some(100.0 * largest)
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
fn drain(cluster: &Cluster, store: usize) -> f64 {
    let id = id(cluster, store);
    let started = Instant::now();
    cluster.run(&["ctl", "--pd", &cluster.pd(), "store", "drain", &id]);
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
