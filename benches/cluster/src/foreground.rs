//! A data set of incompressible 16 KiB records, and a foreground workload for measuring the impact
//! of background work.
//!
//! A failed request or a missing record aborts the benchmark.

use crate::clients::{Clients, Reporter};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use yadkv_client::RawClient;
use yadkv_test_kit::Cluster;

const VALUE_BYTES: usize = 16 << 10;
const LOADERS: u32 = 8;
/// Stores that write less than this per second count as idle.
const IDLE_BYTES_MAX: u64 = 4 << 20;
/// The time allowed for moving replicas.
pub(super) const TIMEOUT: Duration = Duration::from_secs(600);

/// Returns the size of `records` values in MiB.
pub(super) fn mib(records: u32) -> f64 {
    f64::from(records) * VALUE_BYTES as f64 / 1_048_576.0
}

/// Succeeds if the stores write almost nothing during the next second.
pub(super) fn is_idle(cluster: &Cluster) -> Option<()> {
    let before = written(cluster);
    std::thread::sleep(Duration::from_secs(1));
    (written(cluster) - before < IDLE_BYTES_MAX).then_some(())
}

/// Returns the total bytes that the stores have written to disk.
fn written(cluster: &Cluster) -> u64 {
    let stores = cluster.stores.iter();
    let running = stores.filter_map(|store| store.id());
    let counts = running.map(|id| {
        let counts = std::fs::read_to_string(format!("/proc/{id}/io")).expect("a store runs");
        let field = counts
            .lines()
            .find_map(|line| line.strip_prefix("write_bytes: "));
        let bytes: u64 = field
            .and_then(|bytes| bytes.parse().ok())
            .expect("a number");
        bytes
    });
    counts.sum()
}

/// Returns the key of a record. Keys are spread evenly over the regions.
fn key(number: u32) -> Vec<u8> {
    let mut key = (number as u16).to_be_bytes().to_vec();
    key.extend(number.to_be_bytes());
    key
}

/// Returns an incompressible value.
fn value(number: u32) -> Vec<u8> {
    let mut state = u64::from(number) + 1;
    let mut value = Vec::with_capacity(VALUE_BYTES);
    while value.len() < VALUE_BYTES {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        value.extend((state ^ (state >> 29)).to_le_bytes());
    }
    value
}

pub(super) async fn fill(raw: &RawClient, records: u32) {
    let mut loaders = JoinSet::new();
    for loader in 0..LOADERS {
        let raw = raw.clone();
        loaders.spawn(async move {
            for number in (loader..records).step_by(LOADERS as usize) {
                let put = raw.put(key(number), value(number));
                put.await.expect("the cluster is available");
            }
        });
    }
    while let Some(ended) = loaders.join_next().await {
        ended.expect("no request fails");
    }
}

/// The parameters of the foreground workload.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) clients: u32,
    pub(super) records: u32,
    pub(super) pace: Pace,
}

#[derive(Clone, Copy)]
pub(super) enum Pace {
    /// Each client sleeps after a request for as long as it took.
    Half,
    /// All clients together send this many requests per second. A request that has to wait for its predecessor counts
    /// that time too, or a stall would hide the requests that it delays.
    Rate(u32),
}

/// Clients that alternate between reads and writes and record their latencies.
pub(super) struct Foreground {
    clients: Clients<Vec<Duration>>,
}

impl Foreground {
    pub(super) fn start(runtime: &Runtime, raw: &RawClient, of: Load) -> Self {
        let mut clients = Clients::default();
        for number in 0..of.clients {
            clients.spawn(runtime, |reporter| work(raw.clone(), reporter, of, number));
        }
        Self { clients }
    }

    /// Stops the clients and returns their p99 latency in milliseconds.
    pub(super) fn stop(self, runtime: &Runtime) -> f64 {
        let mut calls: Vec<Duration> = self.clients.stop(runtime).concat();
        calls.sort_unstable();
        calls[calls.len() * 99 / 100].as_secs_f64() * 1e3
    }
}

async fn work(raw: RawClient, mut reporter: Reporter, of: Load, client: u32) -> Vec<Duration> {
    let mut calls = Vec::new();
    let mut number = client;
    let mut due = Instant::now() + Duration::from_micros(u64::from(client) * 500);
    while reporter.is_running() {
        let mut started = due;
        if due > Instant::now() {
            tokio::time::sleep_until(due.into()).await;
            started = Instant::now();
        }
        if calls.len() % 2 == 0 {
            let found = raw.get(key(number)).await.expect("no request fails");
            assert!(found.is_some(), "record {number} is lost");
        } else {
            let mut key = key(number);
            key.extend(client.to_be_bytes());
            let put = raw.put(key, vec![b'x'; 1000]);
            put.await.expect("no request fails");
        }
        let took = started.elapsed();
        calls.push(took);
        reporter.responded();
        number = (number + 2063 * of.clients) % of.records;
        due = match of.pace {
            Pace::Half => Instant::now() + took,
            Pace::Rate(rate) => due + Duration::from_secs(of.clients.into()) / rate,
        };
    }
    calls
}
