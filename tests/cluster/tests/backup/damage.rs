//! A damaged newest backup displaces no older one, and a deleted keyspace outlasts an outage of its backup.

use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use yadkv_test_kit::backup::*;
use yadkv_test_kit::{Cluster, eventually};

/// Flips one byte in a data file of a backup, and returns the file.
fn flip(repository: &str, backup_id: &Value) -> PathBuf {
    let is_data = |file: &PathBuf| fs::read(file).unwrap().starts_with(b"YADKVDAT");
    let mut own = files(format!("{repository}/data/{backup_id}"));
    own.sort();
    let file = own.into_iter().find(is_data).unwrap();
    let mut bytes = fs::read(&file).unwrap();
    bytes[20] ^= 1;
    fs::write(&file, bytes).unwrap();
    file
}

fn states(cluster: &Cluster, from: &str) -> Vec<Value> {
    let rows = json(cluster, &format!("backup list {from}"));
    Vec::from_iter(rows.iter().map(|row| row["state"].clone()))
}

#[test]
fn pruning_reads_the_newest_backup_back() {
    let folder = tempfile::tempdir().unwrap();
    let repository = path(folder.path(), "backups");
    let cluster = empty_cluster(&[&destination(&repository)]);
    let back_up = |value: &str, options: &str| {
        run(&cluster, &format!("raw put key {value}"));
        json(&cluster, &format!("backup create --to nightly{options}"))[0]["id"].clone()
    };
    let sources = [
        "--from nightly".to_owned(),
        format!("--local --from {repository}"),
    ];
    for (from, is_verified_first) in sources.iter().zip([false, true]) {
        let prune = format!("backup prune {from} --keep 0s --grace 0s");
        back_up("older", "");
        run(&cluster, &prune);
        let parent = back_up("newer", " --keep-history 1h");
        back_up("newest", " --incremental");
        if is_verified_first {
            run(&cluster, &format!("backup verify {from}"));
        }
        flip(&repository, &parent);
        fails(&cluster, &prune, "The older backups stay");
        assert_eq!(states(&cluster, from), ["complete", "damaged", "damaged"]);
        run(&cluster, &format!("restore {from} --replace --or-earlier"));
        assert_eq!(run(&cluster, "raw get key"), "older\n");

        // The second flip repairs the file.
        flip(&repository, &parent);
        run(&cluster, &format!("backup verify {from}"));
        assert_eq!(states(&cluster, from), ["complete"; 3]);
        flip(&repository, &parent);
        fails(&cluster, &format!("backup verify {from}"), "is corrupt");
        assert_eq!(states(&cluster, from), ["complete", "damaged", "damaged"]);
    }

    // A backup that has been verified is not read again.
    back_up("last", "");
    let read_bytes =
        || json(&cluster, "backup prune --from nightly --keep 0s --dry-run")[0]["bytes"].clone();
    assert_ne!(read_bytes(), 0);
    // The mark must be later than the files, by the clock of the file system.
    eventually("nothing is read", TIMEOUT, || {
        (read_bytes() == 0).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_is_deleted_during_an_outage_is_backed_up_whole() {
    let folder = tempfile::tempdir().unwrap();
    let [repository, away] = ["backups", "away"].map(|name| path(folder.path(), name));
    let cluster = Cluster::start_with_short_timers(&[&destination(&repository)]);
    run(&cluster, "ctl keyspace create shop");
    run(&cluster, "backup schedule always --to nightly --continuous");
    wait_until_restorable(&cluster, "shop", 0);
    fs::rename(&repository, &away).unwrap();
    fs::create_dir_all(&repository).unwrap();
    wait_for_job(&cluster, "the job notices the outage", |job| {
        !job["error"].is_null()
    });
    let shop = connect(&cluster, Some("shop")).await;
    put_raw(&shop, &sample(20, 10)).await;
    put_txn(&shop, &sample(30, 10)).await;
    let written = checkpoint(&shop).await;
    delete_keyspace(&cluster, "shop");
    let has_removed = || {
        cluster.stores.iter().any(|store| {
            store
                .log()
                .contains("removing the keys of a deleted keyspace")
        })
    };

    // Without a backup, the stores remove the keys well within this time.
    let deleted_ms = connect(&cluster, None)
        .await
        .timestamp()
        .await
        .unwrap()
        .physical_ms;
    eventually("the outage has lasted", TIMEOUT, || {
        (std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() > u128::from(deleted_ms + 6000))
            .then_some(())
    });
    fs::rename(&repository, path(folder.path(), "mount-point")).unwrap();
    fs::rename(&away, &repository).unwrap();
    wait_until_restorable(&cluster, "shop", written);
    run(&cluster, "restore --from nightly --keyspace shop");
    assert!(contents(&cluster, "shop").await == (sample(20, 10), sample(30, 10)));
    eventually("the keys are removed afterwards", TIMEOUT, || {
        has_removed().then_some(())
    });
}
