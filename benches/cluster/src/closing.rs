//! The cost of stamps and closing rounds without watches, against an earlier release that lacks them.

use crate::Measurement;
use crate::hibernation::{BATCH, REGIONS, SETTLE};
use crate::rolling::older_release;
use crate::watch::{self, percentile};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;
use tokio::runtime::Runtime;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::process::cpu_seconds;
use yadkv_test_kit::scatter::key;
use yadkv_test_kit::{Cluster, NODES, Process, Setup, eventually};

/// Single runs vary by more than the difference, so the releases take turns.
const PAIRS: usize = 9;
const WINDOW: Duration = Duration::from_secs(30);

pub(crate) fn puts() -> Vec<Measurement> {
    let Some(older) = older_release() else {
        return Vec::new();
    };
    let (runtime, clusters) = (
        Runtime::new().expect("a runtime"),
        [Some(older), None].map(|program| watch::start_cluster(program, &[])),
    );
    let cpu = |cluster| {
        let report = runtime.block_on(async {
            watch::put(watch::target(cluster).await, watch::WRITERS, None).await
        });
        report.server_us_per_op.expect("the servers are local")
    };
    let pairs = [(); PAIRS].map(|()| clusters.each_ref().map(cpu));
    eprintln!("  server CPU per put in µs, before and now: {pairs:.1?}");
    let ratio = percentile(&mut pairs.map(|[before, now]| now / before), 50);
    vec![Measurement::at_most(
        "CPU per raw put, against the earlier release",
        1.03,
        ratio,
        "×",
    )]
}

pub(crate) fn idle() -> Vec<Measurement> {
    let Some(older) = older_release() else {
        return Vec::new();
    };
    // Two clusters of this size would overload a small machine, so they run one after the other.
    let [before, now] = [Some(older), None].map(idle_cpu_seconds);
    eprintln!("  CPU seconds of all stores in {WINDOW:?}: {before:.2} before, {now:.2} now");
    vec![Measurement::at_most(
        "CPU with 10,000 idle regions, against the earlier release",
        1.25,
        now / before,
        "×",
    )]
}

/// Returns the CPU time that the stores use within [`WINDOW`], once all regions hibernate.
fn idle_cpu_seconds(program: Option<PathBuf>) -> f64 {
    let cluster = Cluster::start_with(Setup {
        // Balancing would keep regions awake for minutes, and the total cost does not depend on it.
        settings: &["schedule.balance_leaders=false"],
        program,
        ..Setup::default()
    });
    let wait_for_hibernation = |regions: usize| {
        eventually("the regions hibernate", TIMEOUT, || {
            let replicas = cluster.metric("yadkv_store_resting_replicas")?;
            (replicas >= (NODES * regions) as f64).then_some(())
        });
    };
    let (pd, keys) = (cluster.pd(), Vec::from_iter((0..REGIONS).map(key)));
    for (number, batch) in keys.chunks(BATCH).enumerate() {
        // Thousands of regions that are awake at once overload two cores, and then lose their leaders.
        wait_for_hibernation(number.saturating_sub(1) * BATCH);
        let command = ["ctl", "--pd", &pd, "region", "split"].into_iter();
        cluster.run(&Vec::from_iter(
            command.chain(batch.iter().map(String::as_str)),
        ));
    }
    sleep(SETTLE);
    wait_for_hibernation(REGIONS);
    let cpu = || {
        cluster
            .stores
            .iter()
            .filter_map(Process::id)
            .map(cpu_seconds)
            .sum::<f64>()
    };
    let start = cpu();
    sleep(WINDOW);
    cpu() - start
}
