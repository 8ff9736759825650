//! Regions that have lost their quorum, and stores with a corrupt Raft log.

use crate::recovery::bank::Bank;
use crate::recovery::fixture::*;
use serde_json::Value;
use std::process::Command;
use yadkv_test_kit::doctor::{self, Diagnosis, Symptom};
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::watch::{assert_too_old, assert_watches_work, first_cursor};
use yadkv_test_kit::{Cluster, binary, eventually, http};

pub(super) fn commands(cluster: &Cluster, lost: &str, plan_id: &str) -> [Vec<String>; 2] {
    procedure(
        "Lost stores",
        &[
            ("$PD", &cluster.pd()),
            ("$LOST", lost),
            ("$PLAN_ID", plan_id),
        ],
    )
}

/// Returns the dry run's ranges, and the command that applies its plan.
pub(super) fn dry_run(cluster: &Cluster, lost: &str) -> (Vec<Value>, Vec<String>) {
    let report = json(cluster, &commands(cluster, lost, "")[0]).remove(0);
    let [_, apply] = commands(cluster, lost, report["plan_id"].as_str().unwrap());
    (report["ranges"].as_array().unwrap().clone(), apply)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_survivor_loses_only_what_the_dry_run_reports() {
    let mut cluster = Cluster::start(QUICK);
    let (mut bank, lost) = (Bank::open(&cluster).await, store_ids(&cluster, &[1, 2]));
    let [show, mistyped] = commands(&cluster, &lost, "0123");
    fails(&cluster, &show, &[], "is not lost");
    cluster.stores[0].kill();
    bank.wait_for_transfers();
    let client = connect(&cluster).await;
    let watches = [
        client.raw().watch("", ""),
        client.transactions().watch("", ""),
    ];
    let cursors = futures::future::join_all(watches.clone().map(first_cursor)).await;
    cluster.stores[1..]
        .iter_mut()
        .for_each(|store| store.kill());
    cluster.stores[0].start();

    let text = attempt(&cluster, &show, &[]).unwrap();
    assert_contains(
        &text,
        "may be lost, by the stores' clocks:\n  keyspace DEFAULT: transactional keys from 1/0/ and below 2/0/\n",
    );
    fails(&cluster, &mistyped, &[], "differs from the confirmed one");
    let (ranges, apply) = dry_run(&cluster, &lost);
    let mut interrupted = Command::new(binary()).args(&apply).spawn().unwrap();
    eventually("the store is told to freeze", TIMEOUT, || {
        cluster.stores[0].log().contains("FREEZE").then_some(())
    });
    interrupted.kill().unwrap();
    interrupted.wait().unwrap();
    for _ in 0..2 {
        assert_eq!(json(&cluster, &apply)[0]["applied"], true);
    }
    bank.wait_for_transfers();

    cluster.stores[1..]
        .iter_mut()
        .for_each(|store| store.start());
    for store in &mut cluster.stores[1..] {
        assert!(!store.wait(TIMEOUT));
        assert_contains(&store.log(), "can never rejoin");
    }
    bank.close().await;
    cluster.add_store();
    cluster.add_store();
    wait_for_replicas(&cluster);
    assert!(bank.losses_within(&cluster, &ranges).await > 0);
    for (watch, cursor) in watches.into_iter().zip(cursors) {
        assert_too_old(watch.after(cursor), "disaster recovery").await;
    }
    assert_watches_work(&cluster).await;
    cluster.assert_no_crashes();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_without_a_survivor_needs_consent_and_healthy_regions_are_kept() {
    let mut cluster = Cluster::start(&[
        "schedule.check_replicas=false",
        "schedule.balance_data=false",
    ]);
    let (bank, lost) = (Bank::open(&cluster).await, store_ids(&cluster, &[0]));
    let region = cluster.ctl(&["region", "--key", "ready"])[0]["id"].to_string();
    for (place, left) in [(1, 2), (2, 1)] {
        eventually("the replica is removed", TIMEOUT, || {
            cluster.transfer_leader(&region, &lost);
            cluster.rows(&[
                "region",
                "remove-peer",
                &region,
                &store_ids(&cluster, &[place]),
            ]);
            let is_destroyed = http::page(&cluster.status[place], &format!("/regions/{region}"))
                .ok()?
                .0
                == 404;
            (is_destroyed
                && cluster.rows(&["region", &region])?[0]["peers"]
                    .as_array()?
                    .len()
                    == left)
                .then_some(())
        });
    }
    cluster.stores[0].kill();
    let (mut ranges, apply) = dry_run(&cluster, &lost);
    ranges.retain(|range| range["outcome"] != "complete");
    assert!(
        ranges.len() == 1
            && ranges[0]["outcome"] == "empty"
            && names_key(&ranges[0]["keys"], "raw", "ready"),
        "{ranges:?}"
    );
    fails(&cluster, &apply, &[], "--accept-empty");
    attempt(&cluster, &apply, &["--accept-empty"]).unwrap();
    assert_eq!(connect(&cluster).await.raw().get("ready").await, Ok(None));
    bank.wait_for_transfers();
    bank.assert_exact(&cluster).await;

    cluster.stores[0].start();
    assert!(!cluster.stores[0].wait(TIMEOUT));
    assert_contains(&cluster.stores[0].log(), "can never rejoin");
}

/// Corrupts the log of the first store, and returns the output of the check that precedes its salvage.
fn corrupt_and_salvage(cluster: &mut Cluster, ids: &str) -> String {
    let variables = [
        ("$PD", &cluster.pd()[..]),
        ("$STORE_ID", ids),
        ("$DIR", &path(cluster, "store-0")),
    ];
    let [check, salvage] = procedure("A corrupt Raft log", &variables);
    fails(cluster, &salvage, &[], "in use");
    cluster.stores[0].kill();
    fails(cluster, &salvage, &[], "is intact");
    corrupt(&cluster.stores[0].data().join("raft"), b"\0read");
    cluster.stores[0].start();
    assert!(!cluster.stores[0].wait(TIMEOUT));
    assert_contains(
        &cluster.stores[0].log(),
        "Do not erase the data directory unless",
    );
    let checked = attempt(cluster, &check, &[]).unwrap();
    assert_contains(&attempt(cluster, &salvage, &[]).unwrap(), ".log offset");
    cluster.stores[0].start();
    doctor::assert_names(cluster, Symptom::SalvagedLog, "store");
    doctor::assert_names(cluster, Symptom::FrozenStore, "store");
    assert_eq!(Diagnosis::of(cluster).problems("versions"), "");
    checked
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_a_corrupt_log_gives_back_the_last_copy() {
    let mut cluster = Cluster::start(QUICK);
    let bank = Bank::open(&cluster).await;
    let (both, lost) = (store_ids(&cluster, &[0, 2]), store_ids(&cluster, &[2]));
    // From here on, every write needs the first store, and the second one misses it.
    cluster.stores[1].kill();
    bank.wait_for_transfers();
    cluster.stores[2].kill();
    cluster.stores[0].signal(rustix::process::Signal::STOP);
    cluster.stores[1].start();
    assert_contains(&corrupt_and_salvage(&mut cluster, &both), "may be lost");
    json(&cluster, &dry_run(&cluster, &lost).1);
    bank.wait_for_transfers();
    bank.assert_exact(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_salvaged_store_gets_new_replicas_of_healthy_regions() {
    let mut cluster = Cluster::start(QUICK);
    let (bank, id) = (Bank::open(&cluster).await, store_ids(&cluster, &[0]));
    assert_contains(&corrupt_and_salvage(&mut cluster, &id), "No range depends");
    let report = cluster.ctl(&["recover"]).remove(0);
    cluster.ctl(&["recover", "--apply", report["plan_id"].as_str().unwrap()]);
    wait_for_replicas(&cluster);
    bank.assert_exact(&cluster).await;
}
