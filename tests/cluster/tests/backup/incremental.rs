//! Incremental backups, and restores to the times between them.

use serde_json::Value;
use yadkv_backup::repository::clock::utc;
use yadkv_proto::job::physical_ms;
use yadkv_test_kit::backup::*;
use yadkv_test_kit::regions::split_at;
use yadkv_test_kit::{Cluster, NODES, Setup, eventually};

fn column(rows: &[Value], field: &str) -> Vec<Value> {
    rows.iter().map(|row| row[field].clone()).collect()
}

/// Waits until GC has passed a timestamp, or is held at it by a barrier.
fn wait_for_gc(cluster: &Cluster, ts: u64) {
    eventually("GC advances", TIMEOUT, || {
        (cluster.ctl(&["gc"])[0]["safe_point"].as_u64()? >= ts).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_changes_are_written_for_as_long_as_the_history_is_kept() {
    let cluster = empty_cluster(&["gc.life=5s"]);
    let repository = path(cluster.folder.path(), "backups");
    let (from, create) = (
        format!("--local --from {repository}"),
        format!("backup create --local --to {repository} --incremental"),
    );
    let list = || json(&cluster, &format!("backup list {from}"));
    let client = connect(&cluster, Some("DEFAULT")).await;
    put_raw(&client, &sample(1000, 1000)).await;
    put_txn(&client, &sample(1000, 1000)).await;
    run(&cluster, "ctl region split key000500");
    assert!(
        run(&cluster, &format!("{create} --keep-history 1h")).contains("this is a full backup")
    );

    put_raw(&client, &sample(10, 999)).await;
    put_txn(&client, &sample(10, 999)).await;
    let (before, between) = (
        contents(&cluster, "DEFAULT").await,
        checkpoint(&client).await,
    );
    client
        .raw()
        .delete_range("key000400", "key000600")
        .await
        .unwrap();
    run(&cluster, "txn delete key000001");
    split_at(&client.admin(), "key000005").await;
    wait_for_gc(&cluster, list()[0]["ts"].as_u64().unwrap());
    run(&cluster, &create);
    let (second, listed) = (contents(&cluster, "DEFAULT").await, list());
    let stored = |position: usize| listed[position]["stored_bytes"].as_u64().unwrap();
    assert!(
        listed[1]["parent"] == listed[0]["id"] && stored(1) * 50 < stored(0),
        "{listed:?}"
    );
    assert_eq!(cluster.ctl(&["gc"])[0]["barriers"], serde_json::json!([]));

    // Without a barrier, the history of the one region that changes is gone.
    run(&cluster, "raw put key000999 late");
    let lost = client.timestamp().await.unwrap();
    wait_for_gc(&cluster, lost.version() + (5000 << 18));
    assert!(run(&cluster, &create).contains("some regions were copied whole"));
    assert_eq!(list()[2]["rows"], 400);
    let windows = json(&cluster, &format!("backup list --windows {from}"));
    assert_eq!(
        column(&windows, "state"),
        ["restorable", "gap", "restorable"]
    );
    assert_eq!(
        [&windows[0]["from_ts"], &windows[0]["to_ts"]],
        [&listed[0]["ts"], &listed[1]["ts"]]
    );

    run(
        &cluster,
        &format!("backup prune {from} --keep 0s --grace 0s"),
    );
    assert!(run(&cluster, &format!("backup verify {from}")).contains("backups checked: 3"));
    let third = contents(&cluster, "DEFAULT").await;
    for (options, expected) in [
        (format!(" --at {between}"), before),
        (
            format!(" --or-earlier --at {}", utc(lost.physical_ms)),
            second,
        ),
        (String::new(), third),
    ] {
        run(
            &cluster,
            &format!("restore {from} --keyspace DEFAULT --into copy --replace{options}"),
        );
        assert!(contents(&cluster, "copy").await == expected, "{options}");
    }
    run(
        &cluster,
        &format!("backup create --local --to {repository}"),
    );
    run(
        &cluster,
        &format!("backup prune {from} --keep 0s --grace 0s"),
    );
    assert_eq!(column(&list(), "kind"), ["full"]);
}

#[test]
fn a_schedule_takes_incremental_backups_between_its_full_ones() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = empty_cluster(&[&destination(&path(folder.path(), "backups"))]);
    fails(
        &cluster,
        "backup schedule often --to nightly --every 2d",
        "must be shorter than --full-every",
    );
    fails(
        &cluster,
        "backup schedule often --to nightly --every 1h --continuous",
        "cannot be used with",
    );
    let schedule = &json(
        &cluster,
        "backup schedule often --to nightly --every 2s --full-every 1h",
    )[0];
    assert_eq!(
        [&schedule["incremental_every_s"], &schedule["full_every_s"]],
        [2, 3600]
    );
    let wait_for = |kinds: &[&str]| {
        eventually("the backups are taken", TIMEOUT, || {
            let listed = try_run(&cluster.pd(), "backup list --from nightly --json").ok()?;
            let rows = Vec::from_iter(
                listed
                    .lines()
                    .map(|line| serde_json::from_str(line).unwrap()),
            );
            column(&rows, "kind")
                .windows(kinds.len())
                .any(|found| found == kinds)
                .then_some(())
        });
    };
    wait_for(&["full", "incremental", "incremental"]);
    run(
        &cluster,
        "backup schedule often --to nightly --every 2s --full-every 3s",
    );
    wait_for(&["incremental", "full"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn times_are_those_of_the_wall_clock_while_timestamps_are_ahead_of_it() {
    let cluster = Cluster::start_with(Setup {
        clocks: true,
        ..Setup::default()
    });
    for number in 0..NODES {
        cluster
            .clocks
            .as_ref()
            .unwrap()
            .set(&format!("pd-{number}"), -3600);
    }
    let repository = path(cluster.folder.path(), "backups");
    let from = format!("--local --from {repository}");
    let mut times = Vec::new();
    for value in ["first", "second"] {
        run(&cluster, &format!("raw put key {value}"));
        run(
            &cluster,
            &format!("backup create --local --to {repository}"),
        );
        let listed = json(&cluster, &format!("backup list {from}"))
            .pop()
            .unwrap();
        let [taken_at, ts] = ["taken_at", "ts"].map(|field| listed[field].as_u64().unwrap());
        assert!(
            (3500..=3601).contains(&(physical_ms(ts) / 1000 - taken_at)),
            "{listed}"
        );
        times.push((taken_at + 1, value));
        let wall_s = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - 3600;
        eventually("the second is over", TIMEOUT, || {
            (wall_s() > taken_at + 2).then_some(())
        });
    }
    for (at, value) in times {
        run(
            &cluster,
            &format!(
                "restore {from} --replace --or-earlier --at {}",
                utc(at * 1000)
            ),
        );
        assert_eq!(run(&cluster, "raw get key"), format!("{value}\n"));
    }
    fails(
        &cluster,
        &format!("restore {from} --at 2026-05-01T17:00:00"),
        "without a zone is ambiguous",
    );
}
