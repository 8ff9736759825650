//! Put throughput and store memory with thousands of concurrent clients.
//!
//! Each of [`APPLICATIONS`] applications has its own connections. The benchmark cycles through
//! three levels of concurrency and compares their median throughput. No request may fail.

use crate::Measurement;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use yadkv_client::{Client, Options, RawClient};
use yadkv_test_kit::process::resident_mib;
use yadkv_test_kit::{Cluster, presplit_setting};

const APPLICATIONS: usize = 64;
/// The levels of concurrency per application.
const CLIENTS: [usize; 3] = [4, 16, 64];
const ROUNDS: usize = 3;
const ROUND: Duration = Duration::from_secs(8);
const REGIONS: u32 = 8;
const KEYS: u64 = 50_000;
const VALUE_BYTES: usize = 1024;
const RATIO_MIN: f64 = 0.85;
const MORE_MIB_MAX: f64 = 300.0;

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (rates, more) = runtime.block_on(compare());
    let best = rates.iter().copied().fold(0.0, f64::max);
    let all = APPLICATIONS * CLIENTS[CLIENTS.len() - 1];
    vec![
        Measurement::at_least(
            format!("puts of {all} clients, relative to the peak (medians of {ROUNDS})"),
            RATIO_MIN,
            rates[CLIENTS.len() - 1] / best,
            "times",
        ),
        Measurement::at_most(
            format!("growth of a store's RSS with {all} clients"),
            MORE_MIB_MAX,
            more,
            "MiB",
        ),
    ]
}

/// Returns the median puts per second at each level, and the largest growth of a store's memory in
/// MiB.
async fn compare() -> ([f64; 3], f64) {
    let cluster = Cluster::start(&[&presplit_setting(REGIONS), "store.memory=512MiB"]);
    let mut applications = Vec::new();
    for _ in 0..APPLICATIONS {
        let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
        applications.push(connecting.await.expect("the cluster is available").raw());
    }
    // Warm up, so that memtables and caches are full before memory is compared.
    round(&applications, CLIENTS[1]).await;
    let (mut rates, mut more) = ([const { Vec::new() }; 3], 0.0_f64);
    for _ in 0..ROUNDS {
        let before = resident(&cluster);
        for (place, clients) in CLIENTS.into_iter().enumerate() {
            let rate = round(&applications, clients).await;
            eprintln!(
                "  {} clients: {rate:.0} puts/s, a store has {:.0} MiB",
                clients * APPLICATIONS,
                resident(&cluster)
            );
            rates[place].push(rate);
        }
        more = more.max(resident(&cluster) - before);
    }
    let median = |mut rates: Vec<f64>| {
        rates.sort_by(f64::total_cmp);
        rates[ROUNDS / 2]
    };
    (rates.map(median), more)
}

/// Returns the largest resident set size of any store, in MiB.
fn resident(cluster: &Cluster) -> f64 {
    let ids = cluster.stores.iter().filter_map(|store| store.id());
    ids.filter_map(resident_mib).fold(0.0, f64::max)
}

/// Returns the puts per second with `clients` clients per application.
async fn round(applications: &[RawClient], clients: usize) -> f64 {
    let (done, started) = (Arc::new(AtomicU64::new(0)), Instant::now());
    let mut running = JoinSet::new();
    for (number, raw) in applications
        .iter()
        .cycle()
        .take(clients * applications.len())
        .enumerate()
    {
        running.spawn(put(
            raw.clone(),
            number as u64,
            done.clone(),
            started + ROUND,
        ));
    }
    running.join_all().await;
    done.load(Ordering::Relaxed) as f64 / started.elapsed().as_secs_f64()
}

async fn put(raw: RawClient, client: u64, done: Arc<AtomicU64>, until: Instant) {
    let mut state = client + 1;
    while Instant::now() < until {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let key = (state >> 33) % KEYS;
        // The first two bytes choose the region.
        let mut name = ((key * 0x1_0000 / KEYS) as u16).to_be_bytes().to_vec();
        name.extend(key.to_be_bytes());
        let value = state.to_le_bytes().repeat(VALUE_BYTES / 8);
        raw.put(name, value).await.expect("no request fails");
        done.fetch_add(1, Ordering::Relaxed);
    }
}
