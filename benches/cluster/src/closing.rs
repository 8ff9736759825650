//! The cost of stamps and closing rounds without watches, against an earlier release that lacks them.

use crate::Measurement;
use crate::hibernation::{BATCH, REGIONS, SETTLE};
use crate::rolling::older_release;
use crate::watch::{self, percentile};
use std::thread::sleep;
use std::time::Duration;
use tokio::runtime::Runtime;
use yadkv_tests::process::cpu_seconds;
use yadkv_tests::regions::TIMEOUT;
use yadkv_tests::scatter::key;
use yadkv_tests::{Cluster, Process, Setup, eventually};

/// Single runs vary by more than the difference, so the releases take turns.
const PAIRS: usize = 9;
const WINDOW: Duration = Duration::from_secs(30);

pub(crate) fn puts() -> Vec<Measurement> {
    let Some(older) = older_release() else {
        return Vec::new();
    };
    let (runtime, clusters) = (
        Runtime::new().expect("a runtime"),
        [Some(older), None].map(watch::start_cluster),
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
    // Balancing would keep regions awake for minutes, and the total cost does not depend on it.
    let settings = &["schedule.balance_leaders=false"];
    let clusters = [Some(older), None].map(|program| {
        Cluster::start_with(Setup {
            settings,
            program,
            ..Setup::default()
        })
    });
    for batch in Vec::from_iter((0..REGIONS).map(key)).chunks(BATCH) {
        let command = Vec::from_iter(
            ["region", "split"]
                .into_iter()
                .chain(batch.iter().map(String::as_str)),
        );
        for cluster in &clusters {
            eventually("the regions split", TIMEOUT, || cluster.rows(&command));
        }
    }
    sleep(SETTLE);
    let cpu = |cluster: &Cluster| {
        cluster
            .stores
            .iter()
            .filter_map(Process::id)
            .map(cpu_seconds)
            .sum::<f64>()
    };
    let start = clusters.each_ref().map(cpu);
    sleep(WINDOW);
    let [before, now] = [0, 1].map(|index| cpu(&clusters[index]) - start[index]);
    eprintln!("  CPU seconds of all stores in {WINDOW:?}: {before:.2} before, {now:.2} now");
    vec![Measurement::at_most(
        "CPU with 10,000 idle regions, against the earlier release",
        1.25,
        now / before,
        "×",
    )]
}
