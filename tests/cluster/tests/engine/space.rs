//! An idle store frees the space of expired and deleted data.

use super::{MIB, TIMEOUT, assert_present, assert_replicas_agree, connect, fill};
use std::ops::RangeBounds;
use std::time::Duration;
use yadkv_test_kit::{Cluster, eventually, presplit_setting};

fn start() -> Cluster {
    Cluster::start_with_short_timers(&[
        &presplit_setting(2),
        "store.memory=64MiB",
        "region.heartbeat_interval=1s",
    ])
}

fn wait_for_sst_mib(cluster: &Cluster, wanted: impl RangeBounds<u64> + std::fmt::Debug) {
    for store in &cluster.stores {
        eventually(
            &format!("{} has {wanted:?} MiB", store.name()),
            TIMEOUT,
            || {
                let bytes: u64 = store.sst_files().iter().map(|file| file.0).sum();
                wanted.contains(&(bytes >> 20)).then_some(())
            },
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_values_leave_the_disk_and_the_region_sizes() {
    let mut cluster = start();
    let raw = connect(&cluster).await.raw();
    fill(&raw, 0..MIB, None).await;
    fill(&raw, MIB..2 * MIB, Some(Duration::from_hours(1))).await;
    fill(&raw, 2 * MIB..32 * MIB, Some(Duration::from_secs(20))).await;
    wait_for_sst_mib(&cluster, 8..);
    // This store has to find the values without having applied them.
    cluster.stores[0].kill();
    cluster.stores[0].start();
    wait_for_sst_mib(&cluster, ..4);
    eventually("the regions have shrunk", TIMEOUT, || {
        let regions = cluster.rows(&["region"])?;
        let bytes: Option<u64> = regions
            .iter()
            .map(|region| region["approximate_bytes"].as_u64())
            .sum();
        (2..4).contains(&(bytes? >> 20)).then_some(())
    });
    assert_replicas_agree(&cluster);
    assert_present(&raw, 0..2 * MIB).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_range_leaves_the_disk() {
    let cluster = start();
    let raw = connect(&cluster).await.raw();
    fill(&raw, 0..16 * MIB, None).await;
    wait_for_sst_mib(&cluster, 8..);
    raw.delete_range(vec![1], "").await.unwrap();
    wait_for_sst_mib(&cluster, ..1);
    assert_present(&raw, 0..1).await;
}
