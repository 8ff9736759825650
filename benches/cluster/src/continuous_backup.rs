//! The size of an incremental backup, and the lag and the cost for writers of a continuous one.
//!
//! Two clusters take turns, of which one is backed up to a directory.

use crate::Measurement;
use crate::puts::{self, percentile};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::runtime::Runtime;
use yadkv_client::AdminClient;
use yadkv_load::targets::Target;
use yadkv_load::targets::transactions::{ReadMode, Transactions};
use yadkv_proto::job::physical_ms;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::{Cluster, eventually, random_value};

const RECORDS: u64 = 50_000;
const VALUE_BYTES: usize = 1024;
/// Each cluster's turn spans one interval of the backup, so that it includes one upload and one commit.
const RUNS_PER_TURN: usize = 2;
const TURNS: usize = 5;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn measure() -> Vec<Measurement> {
    let (folder, runtime) = (
        tempfile::tempdir().expect("a temporary folder"),
        Runtime::new().expect("a runtime"),
    );
    let destination = |name: &str| {
        format!(
            "backup.destinations={{disk={{url={:?}}}}}",
            folder.path().join(name)
        )
    };
    let mut results =
        vec![runtime.block_on(incremental(Cluster::start(&[&destination("incremental")])))];
    let clusters = [
        puts::start_cluster(&[]),
        puts::start_cluster(&[&destination("continuous")]),
    ];
    let backed_up = &clusters[1];
    backed_up.run(&[
        "backup",
        "--pd",
        &backed_up.pd(),
        "schedule",
        "always",
        "--to",
        "disk",
        "--continuous",
    ]);
    let admin = runtime.block_on(connect(backed_up)).admin();
    eventually("the backup is restorable", Duration::from_secs(60), || {
        runtime.block_on(lag_s(&admin))
    });
    let (sender, lags) = std::sync::mpsc::channel();
    let sampler = runtime.spawn(async move {
        while sender
            .send(lag_s(&admin).await.expect("the backup is listed"))
            .is_ok()
        {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    });
    for (kind, target) in [("raw", 0.65), ("transactional", 0.85)] {
        let rate = |cluster| runtime.block_on(puts_per_second(cluster, kind == "raw"));
        let pairs = [(); TURNS].map(|()| clusters.each_ref().map(rate));
        eprintln!("  {kind} puts per second, without and with the backup: {pairs:.0?}");
        let ratio = percentile(&mut pairs.map(|[without, with]| with / without), 50);
        results.push(Measurement::at_least(
            format!("{kind} puts with a continuous backup"),
            target,
            ratio,
            "×",
        ));
    }
    sampler.abort();
    let lag = percentile(&mut Vec::from_iter(lags.try_iter()), 99);
    results.push(Measurement::at_most(
        "age of the newest restorable time, p99",
        30.0,
        lag,
        "s",
    ));
    results
}

/// Returns the age of the newest time that the destination's catalog lists.
async fn lag_s(admin: &AdminClient) -> Option<f64> {
    let backup = admin
        .backups("disk")
        .await
        .ok()?
        .pop()
        .filter(|backup| backup.complete)?;
    let now = UNIX_EPOCH.elapsed().ok()?.as_secs_f64();
    Some(now - physical_ms(backup.end_ts()) as f64 / 1000.0)
}

async fn puts_per_second(cluster: &Cluster, is_raw: bool) -> f64 {
    let target: Arc<dyn Target> = if is_raw {
        puts::target(cluster).await
    } else {
        let connected = Transactions::connect(
            &cluster.pd(),
            Vec::new(),
            yadkv_client::Options::default(),
            ReadMode::PerTransaction,
        )
        .await;
        Arc::new(connected.expect("the cluster is available"))
    };
    let mut sum = 0.0;
    for _ in 0..RUNS_PER_TURN {
        sum += puts::put(target.clone()).await.ops_per_s;
    }
    sum / RUNS_PER_TURN as f64
}

/// Changes every hundredth raw and transactional record between two backups.
async fn incremental(cluster: Cluster) -> Measurement {
    let client = connect(&cluster).await;
    for step in [1, 100] {
        let record = |number| {
            (
                format!("user{number:010}"),
                random_value(number + step * RECORDS, VALUE_BYTES),
            )
        };
        for records in Vec::from_iter((0..RECORDS).step_by(step as usize).map(record)).chunks(500) {
            client
                .raw()
                .batch_put(records.to_vec())
                .await
                .expect("no request fails");
            let put_all = |transaction: yadkv_client::Transaction| async move {
                records
                    .iter()
                    .cloned()
                    .try_for_each(|(key, value)| transaction.put(key, value))
            };
            client
                .transactions()
                .retry(put_all)
                .await
                .expect("no request fails");
        }
        cluster.run(&[
            "backup",
            "--pd",
            &cluster.pd(),
            "create",
            "--to",
            "disk",
            "--incremental",
            "--keep-history",
            "1h",
        ]);
    }
    let backups = client
        .admin()
        .backups("disk")
        .await
        .expect("the backups are listed");
    let [full, changes] = [0, 1].map(|position| backups[position].stored_bytes as f64);
    eprintln!("  stored bytes: {full} in the full backup, {changes} in the incremental one");
    Measurement::at_most(
        "size of an incremental backup after changing 1 %",
        2.0,
        100.0 * changes / full,
        "% of a full one",
    )
}
