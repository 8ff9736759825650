//! A cursor survives failures and moves, and is refused once its history is gone.

use crate::watch::fixture::{assert_contains, commit, metric};
use yadkv_client::ScanOptions;
use yadkv_client::watch::Cursor;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::regions::{connect, wire_key};
use yadkv_test_kit::watch::{
    Mirror, assert_too_old, assert_watches_work, changes, first_cursor, next,
};
use yadkv_test_kit::{Cluster, Process};

#[tokio::test(flavor = "multi_thread")]
async fn raw_history_survives_a_crash_of_all_servers_a_split_and_a_move() {
    let mut cluster = Cluster::start(&[
        "schedule.balance_leaders=false",
        "schedule.balance_data=false",
        "schedule.interval=200ms",
    ]);
    let raw = connect(&cluster).await.raw();
    let watch = raw.watch("a", "n").ordered();
    let (cursor, mut live) = (
        first_cursor(watch.clone()).await,
        watch.clone().await.unwrap(),
    );
    raw.put("a", "1").await.unwrap();
    raw.delete_range("a", "b").await.unwrap();
    raw.put("m", "2").await.unwrap();
    cluster.servers().into_iter().for_each(Process::kill);
    cluster.servers().into_iter().for_each(Process::start);
    wait_for("the region splits", async || {
        cluster.rows(&["region", "split", "c"])
    })
    .await;
    let added = cluster.add_store();
    let [from, to] = [0, added].map(|place| cluster.store_id(place).to_string());
    let region = cluster.ctl(&["region", "--key", "a"])[0]["id"].to_string();
    wait_for("the move starts", async || {
        cluster.rows(&["region", "move-peer", &region, &from, &to])
    })
    .await;
    cluster.transfer_leader(&region, &to);
    assert!(raw.compare_and_swap("a", None, "3").await.unwrap().swapped);
    let expected = ["a=1", "delete a..b", "m=2", "a=3"];
    assert_eq!(
        changes(&mut watch.after(cursor).await.unwrap(), 4).await.0,
        expected
    );
    assert_eq!(changes(&mut live, 4).await.0, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn gc_ends_cursors_and_recording_but_spares_unchanged_regions() {
    let cluster = Cluster::start(&[]);
    let client = connect(&cluster).await;
    let (raw, transactions) = (client.raw(), client.transactions());
    cluster.ctl(&["region", "split", "c", "d"]);
    let unrecorded = first_cursor(raw.watch_prefix("a").live_only()).await;
    raw.put("a0", "0").await.unwrap();
    assert_too_old(raw.watch_prefix("a").after(unrecorded), "not recorded").await;

    let mut mirror = Mirror::default();
    let cursor = mirror
        .advance(&mut raw.watch_prefix("a").with_snapshot().await.unwrap())
        .await;
    let unchanged = first_cursor(raw.watch_prefix("c").live_only()).await;
    raw.delete("a0").await.unwrap();
    commit(&client, "a", "1").await;
    commit(&client, "a", "2").await;
    let is_recording = || {
        cluster
            .ctl(&["watch"])
            .iter()
            .any(|store| store["recorded"][0].is_object())
    };
    assert!(is_recording());
    cluster.ctl(&["config", "set", "gc.life=1s"]); // Each attempt keeps the region recording.
    wait_for("GC deletes the recorded change", async || {
        next(&mut raw.watch_prefix("a").after(cursor).await.ok()?)
            .await
            .err()
    })
    .await;
    assert!(is_recording());
    wait_for(
        "recording stops, and the old version is collected",
        async || {
            raw.put("a1", "1").await.unwrap();
            let versions = client.admin().versions(wire_key("a")).await.ok()?;
            (!is_recording() && versions.writes.len() == 1).then_some(())
        },
    )
    .await;

    assert_too_old(raw.watch_prefix("a").after(cursor), "not recorded").await;
    assert_too_old(
        transactions
            .watch_prefix("a")
            .after(Cursor::new(client.cluster_id(), cursor.timestamp())),
        "GC has deleted",
    )
    .await;
    first_cursor(raw.watch_prefix("c").after(unchanged)).await;
    let mut resumed = raw
        .watch_prefix("a")
        .after(cursor)
        .with_snapshot()
        .await
        .unwrap();
    mirror
        .reach(
            &mut resumed,
            &raw.scan_all("a", "b", ScanOptions::default())
                .await
                .unwrap(),
        )
        .await;
    assert_eq!(mirror.resets, 1);
    wait_for("the refusals are counted", async || {
        (metric(&cluster, "watch_too_old_total") == 5.0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_ends_older_cursors_in_the_same_cluster_and_in_another() {
    let (source, other) = (Cluster::start(&[]), Cluster::start(&[]));
    let (client, folder) = (
        connect(&source).await,
        source.folder.path().join("backups").display().to_string(),
    );
    commit(&client, "a", "backed up").await;
    source.run(&[
        "backup",
        "--pd",
        &source.pd(),
        "create",
        "--local",
        "--to",
        &folder,
    ]);
    commit(&client, "a", "undone").await;
    let cursor = first_cursor(client.raw().watch("", "")).await;
    let of_transactions = first_cursor(client.transactions().watch("", "")).await;
    let before = client
        .transactions()
        .snapshot(client.timestamp().await.unwrap());
    for (cluster, cause) in [
        (&source, "a restore or import"),
        (&other, "belongs to cluster"),
    ] {
        cluster.run(&[
            "restore",
            "--pd",
            &cluster.pd(),
            "--local",
            "--from",
            &folder,
            "--replace",
        ]);
        let client = connect(cluster).await;
        assert_too_old(client.raw().watch("", "").after(cursor), cause).await;
        assert_too_old(
            client.transactions().watch("", "").after(of_transactions),
            cause,
        )
        .await;
        assert_watches_work(cluster).await;
    }
    let error = before.stale().get("a").await.unwrap_err();
    assert_contains(error, "too old: a restore or import has replaced the keys");
}
