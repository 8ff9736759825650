//! PD's CPU, memory, lookup and timestamp latency and restart time with a million regions on a thousand mock
//! stores, over real connections.

use crate::Measurement;
use std::time::{Duration, Instant};
use yadkv_test_kit::mock_stores::MockCluster;
use yadkv_test_kit::process::{cpu_seconds, resident_mib};

const STORES: u64 = 1000;
const REGIONS: u64 = 1_000_000;
/// One region heartbeat interval.
const WINDOW: Duration = Duration::from_secs(60);
/// The time allowed for PD to persist the initial leaders.
const SETTLE: Duration = WINDOW;
const LOOK_UPS: u64 = 5000;
const CORES_MAX: f64 = 0.5;
const RESIDENT_MIB_MAX: f64 = 1536.0;
const LOOK_UP_MS_MAX: f64 = 1.0;
const READY_SECONDS_MAX: f64 = 3.0;

pub(crate) fn measure() -> Vec<Measurement> {
    let mut fleet = MockCluster::start(STORES, REGIONS);
    let id = fleet.pd.id().expect("the process is running");
    std::thread::sleep(SETTLE);
    let (started, before) = (Instant::now(), cpu_seconds(id));
    std::thread::sleep(WINDOW);
    let cores = (cpu_seconds(id) - before) / started.elapsed().as_secs_f64();
    let [took, refused] = fleet.time_lookups(LOOK_UPS);
    let slow = took[took.len() * 99 / 100].as_secs_f64() * 1e3;
    for (what, took) in [("GetRegion", took), ("unimplemented call", refused)] {
        let times = [500, 900, 990, 999].map(|nth| took[took.len() * nth / 1000]);
        eprintln!("  {what} p50, p90, p99, p99.9: {times:.2?}");
    }
    let timestamps = fleet.time_timestamps(LOOK_UPS);
    let slow_timestamp = timestamps[timestamps.len() * 99 / 100].as_secs_f64() * 1e3;
    let resident = resident_mib(id).expect("the process is running");
    fleet.pd.kill();
    fleet.pd.start();
    let started = Instant::now();
    fleet.wait_until_serving();
    let ready = started.elapsed().as_secs_f64();
    let of = format!("{REGIONS} regions on {STORES} stores");
    vec![
        Measurement::at_most(format!("{of}: CPU"), CORES_MAX, cores, "of a core"),
        Measurement::at_most(format!("{of}: RSS"), RESIDENT_MIB_MAX, resident, "MiB"),
        Measurement::at_most(format!("{of}: GetRegion p99"), LOOK_UP_MS_MAX, slow, "ms"),
        Measurement::at_most(
            format!("{of}: timestamp p99"),
            LOOK_UP_MS_MAX,
            slow_timestamp,
            "ms",
        ),
        Measurement::at_most(
            format!("{of}: restart time after SIGKILL"),
            READY_SECONDS_MAX,
            ready,
            "s",
        ),
    ]
}
