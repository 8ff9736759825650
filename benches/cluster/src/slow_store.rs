//! Pauses one store for 90 % of every second, for two minutes under load.
//!
//! The benchmark measures the memory that the other stores buffer for it, client stalls, and the
//! time until all replicas are consistent again. The history must be linearizable.

use crate::Measurement;
use rustix::process::Signal;
use std::time::{Duration, Instant};
use yadkv_test_kit::process::resident_mib;
use yadkv_test_kit::recorder::Recorder;
use yadkv_test_kit::{Cluster, presplit_setting, repair, seed};

const CLIENTS: usize = 64;
const REGIONS: u32 = 16;
const SLOW: Duration = Duration::from_secs(120);
const PAUSED: Duration = Duration::from_millis(900);
const RUNNING: Duration = Duration::from_millis(100);
/// The index of the slow store.
const STORE: usize = 1;
/// 1.5 times `store.memory` to allow for the allocator, plus the process's fixed overhead.
const RESIDENT_MIB_MAX: f64 = 128.0 * 1.5 + 64.0;
const SECONDS_MAX: f64 = 4.0;
const CAUGHT_UP_SECONDS_MAX: f64 = 60.0;

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(slow())
}

async fn slow() -> Vec<Measurement> {
    let cluster = Cluster::start(&[&presplit_setting(REGIONS)]);
    cluster.wait_for_leader_balance();
    let recorder = Recorder::start(&cluster.endpoints, CLIENTS, seed()).await;
    recorder.wait_for_progress(1000, "before");
    let (started, mut most) = (Instant::now(), 0.0_f64);
    while started.elapsed() < SLOW {
        cluster.stores[STORE].signal(Signal::STOP);
        tokio::time::sleep(PAUSED).await;
        cluster.stores[STORE].signal(Signal::CONT);
        tokio::time::sleep(RUNNING).await;
        let ids = cluster.stores.iter().filter_map(|store| store.id());
        most = ids.filter_map(resident_mib).fold(most, f64::max);
    }
    recorder.wait_for_progress(1000, "while a store is slow");
    let released = Instant::now();
    let seen = recorder.stop().await;
    while !repair::is_healthy(&cluster) {
        assert!(released.elapsed() < repair::TIMEOUT, "{}", cluster.logs());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let caught_up = released.elapsed().as_secs_f64();
    cluster.assert_no_crashes();
    eprintln!(
        "  {} operations while a store was slow, {} writes with unknown outcome",
        seen.answered, seen.unknown
    );
    let of = "a store at a tenth of its speed for 2 min";
    vec![
        Measurement::at_most(
            format!("{of}: resident memory of any store"),
            RESIDENT_MIB_MAX,
            most,
            "MiB",
        ),
        Measurement::at_most(
            format!("{of}: longest client stall"),
            SECONDS_MAX,
            seen.gap.as_secs_f64(),
            "s",
        ),
        Measurement::at_most(
            format!("{of}: failed requests"),
            0.0,
            seen.failed as f64,
            "",
        ),
        Measurement::at_most(
            format!("{of}: caught up after"),
            CAUGHT_UP_SECONDS_MAX,
            caught_up,
            "s",
        ),
    ]
}
