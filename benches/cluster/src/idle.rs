//! The memory and CPU use of an idle store with 100 regions.

use crate::Measurement;
use std::time::{Duration, Instant};
use yadkv_test_kit::Cluster;
use yadkv_test_kit::presplit_setting;
use yadkv_test_kit::process::{cpu_seconds, resident_mib};

const REGIONS: u32 = 100;
const RESIDENT_MIB_MAX: f64 = 150.0;
const PERCENT_OF_A_CORE_MAX: f64 = 2.0;
/// The time allowed for the initial elections and heartbeats.
const SETTLE: Duration = Duration::from_secs(10);
const WINDOW: Duration = Duration::from_secs(30);

pub(crate) fn measure() -> Vec<Measurement> {
    let cluster = Cluster::start(&[&presplit_setting(REGIONS)]);
    cluster.wait_for_leader_balance();
    std::thread::sleep(SETTLE);
    let stores: Vec<u32> = cluster
        .stores
        .iter()
        .filter_map(|store| store.id())
        .collect();
    let used = || -> Vec<f64> { stores.iter().map(|id| cpu_seconds(*id)).collect() };
    let (started, before) = (Instant::now(), used());
    std::thread::sleep(WINDOW);
    let (after, seconds) = (used(), started.elapsed().as_secs_f64());
    let percent = before
        .iter()
        .zip(&after)
        .map(|(before, after)| (after - before) / seconds * 100.0)
        .fold(0.0, f64::max);
    let resident = stores
        .iter()
        .map(|id| resident_mib(*id).expect("the process runs"))
        .fold(0.0, f64::max);
    let of = format!("idle store with {REGIONS} regions");
    vec![
        Measurement::at_most(format!("{of}: RSS"), RESIDENT_MIB_MAX, resident, "MiB"),
        Measurement::at_most(
            format!("{of}: CPU"),
            PERCENT_OF_A_CORE_MAX,
            percent,
            "% of a core",
        ),
    ]
}
