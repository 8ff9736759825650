//! A whole cluster that is returned to a copy of its directories continues no cursor or backup of the lost history.

use super::fixture::{roll_back, snapshot};
use std::path::PathBuf;
use yadkv_client::watch::{Event, WatchError};
use yadkv_test_kit::Cluster;
use yadkv_test_kit::backup::{TIMEOUT, connect, empty_cluster, fails, path, run};
use yadkv_test_kit::poll::eventually_ok;
use yadkv_test_kit::watch::{Mirror, assert_too_old, first_cursor, next};

fn stop(cluster: &mut Cluster) {
    cluster
        .servers()
        .into_iter()
        .for_each(|server| server.kill());
}

fn start(cluster: &mut Cluster) {
    cluster
        .servers()
        .into_iter()
        .for_each(|server| server.start());
    eventually_ok("the cluster serves", TIMEOUT, || {
        cluster.command("raw put started 1")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn cursors_watches_and_backups_of_the_lost_history_start_again() {
    let mut cluster = empty_cluster(&[]);
    let repository = path(cluster.folder.path(), "backups");
    let back_up =
        format!("backup create --local --to {repository} --incremental --keep-history 1h");
    let client = connect(&cluster, Some("DEFAULT")).await;
    let watch = || client.raw().watch_prefix("app/");
    run(&cluster, "raw put app/kept 1");
    run(&cluster, &back_up);
    let before_copy = first_cursor(watch()).await;
    stop(&mut cluster);
    let copies: Vec<PathBuf> = cluster
        .servers()
        .into_iter()
        .map(|server| snapshot(server))
        .collect();
    start(&mut cluster);

    // A restart alone loses nothing.
    first_cursor(watch().after(before_copy)).await;
    run(&cluster, "raw put app/lost 1");
    run(&cluster, &back_up);
    let mut running = watch().with_snapshot().await.unwrap();
    let mut plain = watch().await.unwrap();
    let mut mirror = Mirror::default();
    let cursor = mirror.advance(&mut running).await;
    assert_eq!(mirror.data.len(), 2);
    stop(&mut cluster);
    for (server, copy) in cluster.servers().into_iter().zip(&copies) {
        roll_back(server, copy);
    }
    start(&mut cluster);

    let cause = "returned to an earlier copy";
    assert_too_old(watch().after(cursor), cause).await;
    first_cursor(watch().after(before_copy)).await;
    let mut resumed = watch().after(cursor).with_snapshot().await.unwrap();
    assert!(matches!(next(&mut resumed).await, Ok(Event::Reset(_))));
    let restarted = client.timestamp().await.unwrap().version();
    while mirror.advance(&mut running).await.timestamp().version() < restarted {}
    assert_eq!(Vec::from_iter(mirror.data.keys()), ["app/kept"]);
    let ended = loop {
        match next(&mut plain).await {
            Ok(Event::Checkpoint(cursor)) => assert!(cursor.timestamp().version() < restarted),
            other => break other,
        }
    };
    assert!(
        matches!(&ended, Err(WatchError::TooOld { reason, .. }) if reason.contains(cause)),
        "{ended:?}"
    );

    fails(&cluster, &back_up, "use a new destination");
    run(
        &cluster,
        &format!("restore --local --from {repository} --keyspace DEFAULT --into copy"),
    );
    assert_eq!(run(&cluster, "raw get app/lost --keyspace copy"), "1\n");
}
