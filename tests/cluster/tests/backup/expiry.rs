//! Every copy of a transactional key keeps its expiry, and sees a range deletion.

use futures::TryStreamExt;
use std::time::Duration;
use yadkv_client::Client;
use yadkv_client::watch::Event;
use yadkv_proto::backuppb::Row;
use yadkv_proto::key::KeyRange;
use yadkv_test_kit::backup::*;
use yadkv_test_kit::poll::wait_for;

async fn rows(client: &Client) -> Vec<Row> {
    let now = client
        .transactions()
        .snapshot(client.timestamp().await.unwrap());
    now.rows(KeyRange::default()).try_collect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_files_and_watches_carry_expiries_and_range_deletions() {
    let cluster = empty_cluster(&[]);
    let client = connect(&cluster, Some("DEFAULT")).await;
    let db = client.transactions();
    let repository = path(cluster.folder.path(), "backups");
    let long = "x".repeat(1000);
    for line in [
        "put gone/1 a",
        "put gone/2 b",
        "put full value --ttl 3600",
        "put short-lived value --ttl 1",
    ] {
        run(&cluster, &format!("txn {line}"));
    }
    run(
        &cluster,
        &format!("backup create --local --to {repository}"),
    );
    run(&cluster, &format!("txn put incremental {long} --ttl 7200"));
    run(&cluster, "txn delete-range --prefix gone/");
    run(
        &cluster,
        &format!("backup create --local --to {repository} --incremental"),
    );
    wait_for("the key expires", async || {
        db.get("short-lived").await.unwrap().is_none().then_some(())
    })
    .await;
    let expected = rows(&client).await;
    assert_eq!(
        Vec::from_iter(
            expected
                .iter()
                .map(|row| (&row.key[..], row.expires_ms > 0))
        ),
        [(&b"full"[..], true), (b"incremental", true)]
    );

    run(
        &cluster,
        &format!("restore --local --from {repository} --keyspace DEFAULT --into restored"),
    );
    assert_eq!(
        rows(&connect(&cluster, Some("restored")).await).await,
        expected
    );

    let file = path(cluster.folder.path(), "keys.tsv");
    run(&cluster, &format!("txn export --out {file}"));
    for (keyspace, option) in [("live", ""), ("bulk", " --bulk")] {
        run(&cluster, &format!("ctl keyspace create {keyspace}"));
        run(
            &cluster,
            &format!("txn import {file} --keyspace {keyspace}{option}"),
        );
        let imported = rows(&connect(&cluster, Some(keyspace)).await).await;
        assert_eq!(imported.len(), expected.len());
        for (copy, original) in imported.iter().zip(&expected) {
            assert!(
                copy.expires_ms.abs_diff(original.expires_ms) < 120_000,
                "{copy:?}"
            );
        }
    }

    // The snapshot of a watch lacks the key that has expired.
    let mut watch = db.watch("", "").with_snapshot().await.unwrap();
    let mut seen = Vec::new();
    let is_deleted = loop {
        let event = tokio::time::timeout(Duration::from_secs(60), watch.try_next()).await;
        match event.unwrap().unwrap().unwrap() {
            Event::Put {
                key,
                value,
                expires_ms,
                ..
            } => {
                seen.push(Row {
                    key,
                    value: Some(value),
                    expires_ms: expires_ms.unwrap(),
                });
                if seen.len() == expected.len() {
                    db.delete_prefix("full").await.unwrap();
                }
            }
            Event::Delete { key, .. } => break key == "full",
            _ => {}
        }
    };
    assert!(is_deleted);
    assert_eq!(seen, expected);
}
