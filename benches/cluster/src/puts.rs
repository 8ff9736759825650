//! Closed-loop puts from the load generator, on a cluster whose keys have eight regions.

use std::sync::Arc;
use std::time::Duration;
use yadkv_load::report::Report;
use yadkv_load::targets::{Target, yadkv::Yadkv};
use yadkv_load::workload::{Shape, Workload};
use yadkv_load::{Keys, Options};
use yadkv_test_kit::{Cluster, Process, Setup};

const TIME: Duration = Duration::from_secs(5);
const WRITERS: usize = 64;

pub(crate) fn percentile(samples: &mut [f64], percent: usize) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[samples.len() * percent / 100]
}

/// Starts a cluster in which the keys have eight regions.
pub(crate) fn start_cluster(settings: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(Setup {
        settings: &[&["store.memory=1GiB"], settings].concat(),
        ..Setup::default()
    });
    cluster.ctl(&[
        "region", "split", "user2", "user4", "user6", "user8", "usera", "userc", "usere",
    ]);
    cluster.wait_for_leader_balance();
    cluster
}

pub(crate) async fn target(cluster: &Cluster) -> Arc<dyn Target> {
    let servers = cluster
        .stores
        .iter()
        .chain(&cluster.pds)
        .filter_map(Process::id)
        .collect();
    Arc::new(
        Yadkv::connect(&cluster.pd(), servers, yadkv_client::Options::default())
            .await
            .expect("the cluster is available"),
    )
}

/// Runs [`WRITERS`] writers for [`TIME`].
pub(crate) async fn put(target: Arc<dyn Target>) -> Report {
    let shape = Shape {
        records: 100_000,
        value_bytes: 256,
        batch: 1,
        keys: Keys::Uniform,
    };
    let options = Options {
        workload: Workload::Put,
        shape,
        preload: false,
        clients: WRITERS,
        rate: None,
        warm_up: Duration::ZERO,
        time: TIME,
    };
    let report = yadkv_load::run(target, options)
        .await
        .expect("the load runs");
    assert_eq!(report.errors, 0, "{:?}", report.errors_by_kind);
    report
}
