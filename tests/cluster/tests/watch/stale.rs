//! Stale reads of the SDK and the command line. `client_go.rs` has those of client-go.

use crate::watch::fixture::{commit, metric};
use futures::TryStreamExt;
use std::time::Duration;
use yadkv_client::{Client, Options, ScanOptions};
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::regions::{connect, locate, split_at, wait_for_hibernation};
use yadkv_test_kit::{Cluster, http};

#[tokio::test(flavor = "multi_thread")]
async fn hibernating_replicas_serve_stale_reads_even_without_a_quorum() {
    let mut cluster =
        Cluster::start(&["region.rest_after=200ms", "schedule.balance_leaders=false"]);
    let client = connect(&cluster).await;
    split_at(&client.admin(), "a").await;
    commit(&client, "k", "old").await;
    let old = client
        .transactions()
        .snapshot(client.timestamp().await.unwrap())
        .stale();
    commit(&client, "k", "new").await;
    wait_for_hibernation(&cluster, &client.admin(), "k").await;
    let new = client
        .transactions()
        .snapshot(client.timestamp().await.unwrap())
        .stale();
    let has_served = |status: &String| {
        !http::page(status, "/metrics")
            .unwrap()
            .1
            .contains("stale_reads_total 0\n")
    };
    wait_for("every replica serves a read", async || {
        assert_eq!(new.get("k").await.unwrap().unwrap(), "new");
        cluster.status.iter().all(has_served).then_some(())
    })
    .await;

    for (words, expected) in [
        ("raw get ready", "1\n"),
        ("raw scan", "ready\t1\n"),
        ("txn get k", "new\n"),
        ("txn scan", "k\tnew\n"),
    ] {
        let command = format!("{words} --stale --pd {}", cluster.pd());
        wait_for(&command, async || {
            let before = metric(&cluster, "stale_reads_total");
            let output = cluster.yadkv(&Vec::from_iter(command.split(' ')));
            (output.stdout == expected.as_bytes() && metric(&cluster, "stale_reads_total") > before)
                .then_some(())
        })
        .await;
    }

    let leader = locate(&client.admin(), "k").await.1.store_id;
    let follower = usize::from(cluster.store_id(0) == leader);
    (0..3)
        .filter(|place| *place != follower)
        .for_each(|place| cluster.stores[place].kill());
    assert_eq!(old.batch_get(["k"]).await.unwrap(), [Some("old".into())]);
    let pairs: Vec<_> = new
        .scan("k", "l", ScanOptions::default())
        .try_collect()
        .await
        .unwrap();
    assert_eq!(pairs[0].value, "new");
    let options = Options {
        timeout: Duration::from_secs(1),
        ..Options::default()
    };
    let raw = Client::connect(&cluster.endpoints, options)
        .await
        .unwrap()
        .raw()
        .stale();
    wait_for("raw keys become too stale", async || {
        raw.get("ready").await.err()
    })
    .await;
}
