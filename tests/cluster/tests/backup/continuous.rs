//! A continuous backup: undoing a mistake, new keyspaces, gaps, an outage, and what operators see of them.

use std::fs;
use yadkv_backup::repository::clock::utc;
use yadkv_proto::job::physical_ms;
use yadkv_test_kit::backup::*;
use yadkv_test_kit::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_is_undone_from_beside_the_live_keyspace_and_a_gap_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = empty_cluster(&[&destination(&path(folder.path(), "backups"))]);
    let client = connect(&cluster, Some("DEFAULT")).await;
    put_raw(&client, &sample(100, 100)).await;
    run(
        &cluster,
        "backup schedule always --to nightly --continuous --keep 7d",
    );
    wait_until_restorable(&cluster, "DEFAULT", 0);
    put_raw(&client, &sample(200, 10)).await;
    put_txn(&client, &sample(50, 300)).await;
    let before = utc(physical_ms(checkpoint(&client).await) + 1);
    client.raw().delete_range("", "").await.unwrap();
    run(&cluster, "txn delete key000007");
    let future = utc(client.timestamp().await.unwrap().physical_ms + 3_600_000);
    fails(
        &cluster,
        &format!("restore --from nightly --replace --at {future}"),
        "has not reached",
    );
    wait_until_restorable(&cluster, "DEFAULT", checkpoint(&client).await);

    let restore = format!("restore --from nightly --at {before} --keyspace DEFAULT");
    assert!(
        run(&cluster, &format!("{restore} --into copy"))
            .contains(&format!("the data is that of {before}"))
    );
    assert!(contents(&cluster, "copy").await == (sample(200, 10), sample(50, 300)));
    assert_eq!(raw_pairs(&client).await, Pairs::new());

    // A restore into the live keyspace is not a change that the backup can follow.
    run(&cluster, &format!("{restore} --replace"));
    let after = checkpoint(&client).await;
    wait_until_restorable(&cluster, "DEFAULT", after);
    wait_until_restorable(&cluster, "copy", after);
    let listed = windows(&cluster, "DEFAULT");
    assert_eq!(
        Vec::from_iter(listed.iter().map(|row| &row["state"])),
        ["restorable", "gap", "restorable"]
    );
    let within = listed[1]["from_ts"].as_u64().unwrap() + 1;
    fails(
        &cluster,
        &format!("restore --from nightly --replace --at {within}"),
        "is in a gap",
    );
    let plan = run(
        &cluster,
        &format!("restore --from nightly --replace --dry-run --at {before}"),
    );
    assert!(plan.contains("keyspace copy is not restored"), "{plan}");
    run(
        &cluster,
        "restore --from nightly --keyspace DEFAULT --into newest",
    );
    assert!(contents(&cluster, "newest").await == (sample(200, 10), sample(50, 300)));
    wait_for_metric(&cluster, "yadkv_pd_backup_recent_gaps", 0);

    run(&cluster, "backup schedule always --remove");
    eventually("the job ends and releases its barrier", TIMEOUT, || {
        let has_ended = json(&cluster, "backup status")[0]["state"] == "succeeded";
        (has_ended && cluster.ctl(&["gc"])[0]["barriers"] == serde_json::json!([])).then_some(())
    });
    run(&cluster, "backup verify --from nightly");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_backup_outlasts_a_missing_directory_and_a_cancellation_keeps_it() {
    let folder = tempfile::tempdir().unwrap();
    let [repository, away, identity] =
        ["backups", "away", "identity"].map(|name| path(folder.path(), name));
    let recipient = generate_key(&identity);
    let setting = format!(
        r#"backup.destinations={{nightly={{url="{repository}",recipients=["{recipient}"]}}}}"#
    );
    let cluster = empty_cluster(&[&setting, "gc.life=5s"]);
    let client = connect(&cluster, Some("DEFAULT")).await;
    run(&cluster, "backup schedule always --to nightly --continuous");
    let id = wait_for_job(&cluster, "the backup streams", |job| {
        !job["restorable_at"].is_null()
    })["id"]
        .clone();

    // An unmounted file system leaves its mount point behind.
    fs::rename(&repository, &away).unwrap();
    fs::create_dir_all(&repository).unwrap();
    put_raw(&client, &sample(20, 10)).await;
    put_txn(&client, &sample(30, 10)).await;
    let during = checkpoint(&client).await;
    put_txn(&client, &sample(30, 5)).await;
    client.raw().delete_range("", "").await.unwrap();
    wait_for_job(&cluster, "the job reports the cause", |job| {
        job["state"] == "running"
            && job["error"]
                .as_str()
                .is_some_and(|error| error.contains("Repair the destination"))
    });
    wait_for_metric(&cluster, "yadkv_pd_backup_lag_seconds", 15);
    fs::rename(&repository, path(folder.path(), "mount-point")).unwrap();
    fs::rename(&away, &repository).unwrap();
    wait_until_restorable(&cluster, "DEFAULT", checkpoint(&client).await);
    assert_eq!(windows(&cluster, "DEFAULT").len(), 1);
    wait_for_job(&cluster, "the error is gone", |job| job["error"].is_null());

    run(&cluster, &format!("backup cancel {id}"));
    let from = format!("--local --from {repository} --identity {identity}");
    run(
        &cluster,
        &format!("restore {from} --at {during} --keyspace DEFAULT --into copy"),
    );
    assert!(contents(&cluster, "copy").await == (sample(20, 10), sample(30, 10)));
}
