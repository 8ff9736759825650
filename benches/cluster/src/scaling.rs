//! What a small machine can tell about a large one: whether more threads or stores make an operation dearer, and how
//! many operations one thread of each kind could serve. Contention for cache lines and locks stays invisible here.

use crate::Measurement;
use crate::puts::{start_cluster, target};
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use yadkv_load::workload::{Shape, Workload};
use yadkv_load::{Keys, Options};
use yadkv_test_kit::stall::threads;
use yadkv_test_kit::{Cluster, eventually};

const TIME: Duration = Duration::from_secs(5);
const CLIENTS: usize = 256;
/// The threads and the concurrent calls of an application that keeps a large store busy.
const BUSY_THREADS: usize = 16;
const BUSY_CLIENTS: usize = 4096;
/// The ratio is that of the medians of this many alternating runs.
const RUNS: usize = 3;
const TWO_CORES: [&str; 4] = [
    "store.workers=1",
    "store.apply_threads=1",
    "store.network_threads=1",
    "store.compaction_threads=2",
];
const THIRTY_TWO_CORES: [&str; 4] = [
    "store.workers=8",
    "store.apply_threads=8",
    "store.network_threads=16",
    "store.compaction_threads=16",
];
const MANY_STORES: usize = 12;
const REPLICAS: usize = 3;
const COST_RATIO_MAX: f64 = 1.3;
const GETS_MIN: f64 = 1_000_000.0;
const PUTS_MIN: f64 = 300_000.0;

/// The totals of all stores.
struct Usage {
    /// By the name of the threads, without their numbers.
    cpu_seconds: BTreeMap<String, f64>,
    context_switches: f64,
    syncs: f64,
    /// The wall time of appends to the Raft log, which includes all the time for which they hold its lock.
    log_seconds: f64,
    /// The files and sockets that are open. Only its growth is of interest, and not per operation.
    descriptors: f64,
}

impl Usage {
    fn of(cluster: &Cluster) -> Self {
        let metric = |name| cluster.metric(name).expect("the stores respond");
        let mut usage = Self {
            cpu_seconds: BTreeMap::new(),
            context_switches: 0.0,
            syncs: metric("yadkv_store_raft_log_sync_seconds_count"),
            log_seconds: metric("yadkv_store_raft_log_write_seconds_sum"),
            descriptors: metric("process_open_fds"),
        };
        for thread in cluster.stores.iter().flat_map(|store| threads(store, "")) {
            // A thread that has ended counts as idle.
            let read = |file| fs::read_to_string(thread.join(file)).unwrap_or_default();
            let name = read("comm");
            let name = name
                .trim_end()
                .trim_end_matches(|letter: char| letter == '-' || letter.is_ascii_digit());
            // The fields are the nanoseconds on a core, those in its queue, and the number of time slices.
            let fields: Vec<f64> = read("schedstat")
                .split_whitespace()
                .flat_map(str::parse)
                .collect();
            if let [nanoseconds, _, slices] = fields[..] {
                *usage.cpu_seconds.entry(name.to_owned()).or_default() += nanoseconds / 1e9;
                usage.context_switches += slices;
            }
        }
        usage
    }

    fn per_operation(mut self, before: &Self, operations: f64) -> Self {
        for (name, seconds) in &mut self.cpu_seconds {
            *seconds = (*seconds - before.cpu_seconds.get(name).unwrap_or(&0.0)) / operations;
        }
        self.context_switches = (self.context_switches - before.context_switches) / operations;
        self.syncs = (self.syncs - before.syncs) / operations;
        self.log_seconds = (self.log_seconds - before.log_seconds) / operations;
        self.descriptors -= before.descriptors;
        self
    }

    fn microseconds(&self) -> f64 {
        self.cpu_seconds.values().sum::<f64>() * 1e6
    }

    fn describe(&self) -> String {
        format!(
            "{:.0} µs, {:.2} context switches and {:.3} log syncs",
            self.microseconds(),
            self.context_switches,
            self.syncs
        )
    }
}

fn options(workload: Workload, clients: usize) -> Options {
    Options {
        workload,
        shape: Shape {
            records: 10_000,
            value_bytes: 1024,
            batch: 1,
            keys: Keys::Uniform,
        },
        preload: false,
        clients,
        rate: None,
        warm_up: Duration::ZERO,
        time: TIME,
    }
}

/// Writes every record, because random puts leave some out.
fn preload(runtime: &Runtime, cluster: &Cluster) {
    let options = Options {
        preload: true,
        time: Duration::from_millis(100),
        ..options(Workload::Get, 1)
    };
    let target = runtime.block_on(target(cluster));
    runtime
        .block_on(yadkv_load::run(target, options))
        .expect("the load runs");
}

/// Returns what one operation costs the stores.
fn run(runtime: &Runtime, cluster: &Cluster, workload: Workload, clients: usize) -> Usage {
    let target = runtime.block_on(target(cluster));
    let before = Usage::of(cluster);
    let report = runtime
        .block_on(yadkv_load::run(target.clone(), options(workload, clients)))
        .expect("the load runs");
    assert_eq!(report.errors, 0, "{:?}", report.errors_by_kind);
    Usage::of(cluster).per_operation(&before, report.ops_per_s * TIME.as_secs_f64())
}

fn median(mut runs: Vec<Usage>) -> Usage {
    runs.sort_by(|left, right| left.microseconds().total_cmp(&right.microseconds()));
    runs.swap_remove(runs.len() / 2)
}

fn cost_ratio(what: &str, large: &Usage, small: &Usage) -> Measurement {
    Measurement::at_most(
        format!(
            "a put {what}: {}, against {}",
            large.describe(),
            small.describe()
        ),
        COST_RATIO_MAX,
        large.microseconds() / small.microseconds(),
        "times",
    )
}

/// `seconds` is the time for which an operation occupies something that a store has only once.
fn ceiling(what: &str, seconds: f64, target: f64) -> Measurement {
    Measurement::at_least(
        format!("the ceiling of {what}"),
        target / 1000.0,
        1.0 / seconds / 1000.0,
        "thousand per second",
    )
}

/// Adds stores, and spreads the regions over them. PD would leave such small regions where they are for minutes.
fn grow(cluster: &mut Cluster) {
    while cluster.stores.len() < MANY_STORES {
        cluster.add_store();
    }
    let ids = Vec::from_iter((0..MANY_STORES).map(|place| cluster.store_id(place).to_string()));
    let groups = ids.chunks(REPLICAS).cycle();
    for (region, group) in cluster.ctl(&["region"]).iter().zip(groups) {
        let region = region["id"].to_string();
        for (from, to) in ids.iter().zip(group).filter(|(from, to)| from != to) {
            // This fails if PD is moving the region itself, which spreads it too.
            cluster.rows(&["region", "move-peer", &region, from, to]);
        }
    }
    eventually("every store has a replica", Duration::from_secs(60), || {
        let stores = cluster.rows(&["store"])?;
        let has_replica = |store: &serde_json::Value| store["region_count"].as_u64() > Some(0);
        stores.iter().all(has_replica).then_some(())
    });
}

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let mut small_cluster = start_cluster(&TWO_CORES);
    let large_cluster = start_cluster(&THIRTY_TWO_CORES);
    preload(&runtime, &small_cluster);
    preload(&runtime, &large_cluster);
    let (mut small, mut large) = (Vec::new(), Vec::new());
    for _ in 0..RUNS {
        small.push(run(&runtime, &small_cluster, Workload::Put, CLIENTS));
        large.push(run(&runtime, &large_cluster, Workload::Put, CLIENTS));
    }
    drop(large_cluster);
    let (small, large) = (median(small), median(large));
    let busy_runtime = Builder::new_multi_thread()
        .worker_threads(BUSY_THREADS)
        .enable_all()
        .build()
        .expect("a runtime");
    let gets = run(&busy_runtime, &small_cluster, Workload::Get, BUSY_CLIENTS);
    drop(busy_runtime);
    grow(&mut small_cluster);
    let spread = run(&runtime, &small_cluster, Workload::Put, CLIENTS);
    let network = "tokio-rt-worker";
    let connections = (gets.descriptors / REPLICAS as f64).round().max(1.0);
    // Each of the three stores executes every put.
    let per_store = |seconds: f64| seconds / REPLICAS as f64;
    let put = |threads: &str| per_store(small.cpu_seconds[threads]);
    vec![
        cost_ratio("with the threads of 32 cores", &large, &small),
        cost_ratio(&format!("on {MANY_STORES} stores"), &spread, &small),
        ceiling(
            &format!("one client's gets over {connections} connections"),
            gets.cpu_seconds[network] / connections,
            GETS_MIN,
        ),
        ceiling(
            "the Raft log's puts",
            per_store(small.log_seconds),
            PUTS_MIN,
        ),
        ceiling("a network thread's puts", put(network), PUTS_MIN),
        ceiling("a Raft worker's puts", put("worker"), PUTS_MIN),
        ceiling("an apply thread's puts", put("apply"), PUTS_MIN),
    ]
}
