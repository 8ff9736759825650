//! Snapshot throughput while a store is decommissioned under load, and the time to replace a lost
//! store.
//!
//! Three stores hold all regions and a fourth is empty. After compaction has finished and the
//! baseline latency is measured, one store is decommissioned, which moves all its replicas to the
//! fourth. Then another store is killed, and a fifth replaces it.

use crate::Measurement;
use crate::foreground::{Foreground, Load, TIMEOUT, fill, is_idle, mib, wait_until_moved_off};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options};
use yadkv_test_kit::{Cluster, eventually, presplit_setting};

const REGIONS: u32 = 200;
/// This gives 1 GiB in total, about 5 MiB per region.
const RECORDS: u32 = 65_536;
const LOAD: Load = Load {
    clients: 16,
    records: RECORDS,
    half: false,
};
const BASELINE: Duration = Duration::from_secs(10);
const MIB_A_SECOND_MIN: f64 = 60.0;
const P99_TIMES_MAX: f64 = 3.0;
const REPLACED_SECONDS_MAX: f64 = 60.0;

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let dead = [
        "schedule.store_disconnect_time=20s",
        "schedule.store_dead_time=20s",
    ];
    let mut cluster = Cluster::start(&[
        &presplit_setting(REGIONS),
        dead[0],
        dead[1],
        // Keep the fourth store empty until the decommission.
        "schedule.balance_data=false",
    ]);
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = runtime
        .block_on(connecting)
        .expect("the cluster is available");
    runtime.block_on(fill(&client.raw(), RECORDS));
    cluster.add_store();
    let (leaving, lost) = (cluster.store_id(0), cluster.store_id(1));
    cluster.wait_for_leader_balance();
    eventually("compaction has finished", TIMEOUT, || is_idle(&cluster));

    let mib = mib(RECORDS);
    let before = Foreground::start(&runtime, &client.raw(), LOAD);
    std::thread::sleep(BASELINE);
    let before = before.stop(&runtime);
    let during = Foreground::start(&runtime, &client.raw(), LOAD);
    let started = Instant::now();
    cluster.run(&[
        "ctl",
        "--pd",
        &cluster.pd(),
        "store",
        "remove",
        &leaving.to_string(),
    ]);
    wait_until_moved_off(&runtime, &client, leaving);
    let seconds = started.elapsed().as_secs_f64();
    let during = during.stop(&runtime);
    eprintln!(
        "  {mib:.0} MiB moved in {seconds:.1} s; p99 {before:.2} ms before, {during:.2} ms meanwhile"
    );

    cluster.add_store();
    cluster.stores[1].kill();
    let killed = Instant::now();
    wait_until_moved_off(&runtime, &client, lost);
    let replaced = killed.elapsed().as_secs_f64();
    vec![
        Measurement::at_least(
            format!("{mib:.0} MiB of {REGIONS} regions moved by snapshots"),
            MIB_A_SECOND_MIN,
            mib / seconds,
            "MiB/s",
        ),
        Measurement::at_most(
            "client p99 relative to baseline",
            P99_TIMES_MAX,
            during / before,
            "times",
        ),
        Measurement::at_most(
            format!("lost store, dead time 20 s: {REGIONS} regions re-replicated"),
            REPLACED_SECONDS_MAX,
            replaced,
            "s",
        ),
    ]
}
