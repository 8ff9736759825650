//! The cost of transactions relative to raw requests, and the impact of a very large transaction on
//! other clients.

use super::comparison::{Comparison, Quantity, case, compare, comparison};
use crate::Measurement;
use crate::foreground::{Foreground, Load, Pace, fill};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options};
use yadkv_test_kit::Cluster;

const COMPARISONS: [Comparison; 5] = [
    comparison(
        Quantity::Rate,
        case("yadkv-snapshot", "get", 256),
        case("yadkv", "get", 256),
        0.6,
    ),
    comparison(
        Quantity::Rate,
        case("yadkv-txn", "get", 256),
        case("yadkv", "get", 256),
        0.95,
    ),
    comparison(
        Quantity::P50,
        case("yadkv-txn", "get", 1),
        case("yadkv", "get", 1),
        2.5,
    ),
    comparison(
        Quantity::P50,
        case("yadkv-txn", "put", 1),
        case("yadkv", "put", 1),
        1.35,
    ),
    comparison(
        Quantity::Rate,
        case("yadkv-txn", "put", 64),
        case("yadkv", "put", 64),
        0.5,
    ),
];

/// YCSB A has Zipfian keys, of which the hottest gets about 4 % of the operations. The transfers are uniform.
const CONTENTION: [Comparison; 5] = [
    comparison(
        Quantity::Rate,
        case("yadkv-txn", "a", 256),
        case("yadkv", "a", 256),
        0.4,
    ),
    comparison(
        Quantity::P99,
        case("yadkv-txn", "a", 256),
        case("yadkv", "a", 256),
        5.0,
    ),
    comparison(
        Quantity::Rate,
        case("yadkv-txn", "a", 256),
        case("yadkv-txn", "a", 64),
        1.0,
    ),
    comparison(
        Quantity::Rate,
        case("yadkv-txn", "transfer", 64),
        case("yadkv-txn", "transfer", 64).snapshot(),
        0.9,
    ),
    comparison(
        Quantity::Rate,
        case("yadkv-txn", "derive", 64),
        case("yadkv-txn", "derive", 64).snapshot(),
        0.7,
    ),
];

const KEYS: u32 = 100_000;
const VALUE_BYTES: usize = 1000;
const LOAD: Load = Load {
    clients: 16,
    records: 2000,
    pace: Pace::Half,
};
const BASELINE: Duration = Duration::from_secs(5);
const GROWTH_MIB_MAX: f64 = 500.0;
const P99_TIMES_MAX: f64 = 3.0;
const SECONDS_MAX: f64 = 60.0;

pub(crate) fn measure() -> Vec<Measurement> {
    compare(&COMPARISONS)
}

/// Measures transactions on hot keys, and the cost of serializable isolation.
pub(crate) fn contention() -> Vec<Measurement> {
    compare(&CONTENTION)
}

/// Measures one transaction of 100 MB.
pub(crate) fn large() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let cluster = Cluster::start(&[]);
    let options = Options {
        timeout: Duration::from_secs(120),
        ..Options::default()
    };
    let connecting = Client::connect(cluster.endpoints.clone(), options);
    let client = runtime
        .block_on(connecting)
        .expect("the cluster is available");
    runtime.block_on(fill(&client.raw(), LOAD.records));
    let load = || Foreground::start(&runtime, &client.raw(), LOAD);
    let before = load();
    std::thread::sleep(BASELINE);
    let before = before.stop(&runtime);
    let memory = resident_mib(&cluster);

    let during = load();
    let started = Instant::now();
    let committed = runtime.block_on(async {
        let transaction = client.transactions().begin().await?;
        for number in 0..KEYS {
            transaction.put(
                format!("large/{number:06}"),
                vec![number as u8; VALUE_BYTES],
            )?;
        }
        transaction.commit().await
    });
    committed.expect("the commit succeeds");
    let seconds = started.elapsed().as_secs_f64();
    let during = during.stop(&runtime);
    let grown = resident_mib(&cluster)
        .into_iter()
        .zip(memory)
        .map(|(after, before)| after - before)
        .fold(0.0, f64::max);
    let what = "a transaction of 100,000 keys, 100 MB";
    eprintln!("  p99 {before:.2} ms, then {during:.2} ms");
    vec![
        Measurement::at_most(format!("{what}: committed"), SECONDS_MAX, seconds, "s"),
        Measurement::at_most(
            format!("{what}: growth of a store's peak RSS"),
            GROWTH_MIB_MAX,
            grown,
            "MiB",
        ),
        Measurement::at_most(
            format!("{what}: other clients' p99 relative to baseline"),
            P99_TIMES_MAX,
            during / before,
            "times",
        ),
    ]
}

/// Returns each store's peak resident set size.
fn resident_mib(cluster: &Cluster) -> Vec<f64> {
    let stores = cluster.stores.iter();
    let peak = |id: u32| {
        let status =
            std::fs::read_to_string(format!("/proc/{id}/status")).expect("the process is running");
        let field = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kib = field.and_then(|field| field.split_whitespace().next()?.parse().ok());
        kib.map_or(f64::NAN, |kib: f64| kib / 1024.0)
    };
    stores.filter_map(|store| store.id()).map(peak).collect()
}
