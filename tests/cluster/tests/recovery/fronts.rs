//! The log of etcd fronts after a recovery.

use super::fixture::{QUICK, json, store_ids, wait_for_replicas};
use super::lost_stores::dry_run;
use yadkv_test_kit::etcd::Etcd;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{Cluster, assert_has};

#[tokio::test(flavor = "multi_thread")]
async fn a_front_uses_no_revision_again_that_a_recovery_has_lost() {
    let mut cluster = Cluster::start(QUICK);
    let lost_stores = store_ids(&cluster, &[1, 2]);
    let mut fronts = Fronts::start(&cluster, 1);
    let etcd = Etcd::of(&fronts, 0);
    etcd.fill(1000, 0).await;
    // Two stores acknowledge a write, so the survivor may have none of the log yet.
    wait_for_replicas(&cluster);
    cluster.stores[0].kill();
    let lost = yadkv_test_kit::poll::wait_for("two stores take a write", async || {
        etcd.put("lost", "1").await.ok()
    })
    .await;
    fronts.processes[0].kill();
    cluster.stores[1].kill();
    cluster.stores[2].kill();
    cluster.stores[0].start();
    let (_, apply) = dry_run(&cluster, &lost_stores);
    assert_eq!(json(&cluster, &apply)[0]["applied"], true);

    fronts.processes[0].start();
    assert!(!fronts.processes[0].wait(TIMEOUT));
    assert_has(&fronts.processes[0].log(), &["yadkv etcd advance"]);
    cluster
        .command(&format!("etcd advance --keyspace {}", fronts.keyspace))
        .unwrap();
    fronts.processes[0].start();
    fronts.wait_until_healthy();
    let etcd = Etcd::of(&fronts, 0);
    assert_eq!(etcd.get("lost").await.unwrap(), None);
    assert!(etcd.put("new", "1").await.unwrap() > lost);
}
