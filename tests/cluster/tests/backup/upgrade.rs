//! The backups that a store of 0.5.0 may have served, whose scans could miss a write.

use crate::earlier_release::{self, FORMAT_5, PORTS, replace_directories, unpack};
use serde_json::Value;
use std::sync::PoisonError;
use yadkv_test_kit::backup::*;
use yadkv_test_kit::{Cluster, Process, assert_has, eventually};

/// Takes a backup with `--incremental`. Returns the command's output, and the kind of backup that it has taken.
fn back_up(cluster: &Cluster, repository: &str) -> (String, Value) {
    let create = format!("backup create --local --to {repository} --incremental");
    let output = run(cluster, &create);
    let listed = json(cluster, &format!("backup list --local --from {repository}"));
    (output, listed.last().unwrap()["kind"].clone())
}

/// PD knows the last store as one of 0.5.0 until it starts, just as in a rolling upgrade.
#[test]
fn no_backup_from_before_the_last_stores_upgrade_is_continued_after_it() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let backups = unpack("backup-0.5.tar.gz");
    let [before, during, continuous] =
        ["backups", "during", "continuous"].map(|name| path(backups.path(), name));
    let mut cluster = Cluster::start(&[&destination(&continuous)]);
    replace_directories(&mut cluster, unpack("format-5.tar.gz").path());
    cluster.pds.iter_mut().for_each(Process::start);
    cluster.stores[..2].iter_mut().for_each(Process::start);
    eventually("the cluster serves", TIMEOUT, || {
        cluster.command("txn checksum").ok()
    });

    // A full backup would be no better yet, so the chains go on.
    let (warning, kind) = back_up(&cluster, &during);
    assert_eq!(kind, "full");
    assert_eq!(back_up(&cluster, &during).1, "incremental");
    run(&cluster, "backup schedule always --to nightly --continuous");
    let streaming = wait_for_job(&cluster, "the backup streams", |job| {
        job["state"] == "running" && !job["restorable_at"].is_null()
    });

    cluster.stores[2].start();
    eventually("all replicas respond", TIMEOUT, || {
        cluster.rows(&["region", "check"])
    });
    for repository in [&before, &during] {
        let (output, kind) = back_up(&cluster, repository);
        assert_eq!(kind, "full", "{output}");
        assert_has(&output, &["a scan of 0.5.0 has missed"]);
        let (output, kind) = back_up(&cluster, repository);
        assert_eq!(kind, "incremental", "{output}");
    }
    assert_has(&warning, &["upgrade or remove store"]);

    wait_for_job(&cluster, "the schedule starts again", |job| {
        job["id"] != streaming["id"] && job["state"] == "running" && !job["restorable_at"].is_null()
    });
    let jobs = json(&cluster, "backup status");
    let ended = jobs
        .iter()
        .find(|job| job["id"] == streaming["id"])
        .unwrap();
    assert_eq!(ended["state"], "succeeded");
    assert_has(&ended.to_string(), &["its schedule starts a full one"]);

    run(
        &cluster,
        &format!("restore --local --from {before} --replace"),
    );
    assert_eq!(earlier_release::contents(&cluster.pd(), "shop"), FORMAT_5);
}
