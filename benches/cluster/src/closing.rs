//! The cost of stamps and closing rounds without watches, against an earlier release that lacks them.

use crate::hibernation::{BATCH, REGIONS, SETTLE};
use crate::rolling::older_release;
use crate::watch::{self, percentile};
use crate::{Measurement, regions};
use futures::future::join_all;
use tokio::runtime::Runtime;
use yadkv_tests::scatter::{boundary, split_and_scatter};
use yadkv_tests::{Cluster, Setup};

/// Single runs vary by more than the difference, so the releases take turns.
const PAIRS: usize = 9;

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
    let clusters = [Some(older), None].map(|program| {
        Cluster::start_with(Setup {
            program,
            ..Setup::default()
        })
    });
    let costs = Runtime::new().expect("a runtime").block_on(async {
        for cluster in &clusters {
            for batch in Vec::from_iter((0..REGIONS).map(boundary)).chunks(BATCH) {
                split_and_scatter(cluster, batch).await;
            }
            cluster.wait_for_leader_balance();
        }
        tokio::time::sleep(SETTLE).await;
        join_all(clusters.iter().map(regions::cost)).await
    });
    eprintln!("  MiB and percent of a core, before and now: {costs:.2?}");
    vec![Measurement::at_most(
        "CPU with 10,000 idle regions, against the earlier release",
        1.25,
        costs[1].1 / costs[0].1,
        "×",
    )]
}
