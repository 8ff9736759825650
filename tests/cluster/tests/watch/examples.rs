//! The Rust program of the manual's page on watches that counts every change once.

use crate::watch::fixture::{commit, shared};
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_client::watch::Cursor;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::program::Program;

#[tokio::test(flavor = "multi_thread")]
async fn the_counter_is_exact_although_its_processes_overlap_and_are_killed() {
    let (cluster, client) = shared().await;
    let count = async || {
        client
            .transactions()
            .begin()
            .await
            .ok()?
            .get("stats/users")
            .await
            .ok()?
    };
    let mut running = [
        Program::example("exactly_once", &cluster),
        Program::example("exactly_once", &cluster),
    ];
    wait_for("the counter exists", &count).await;
    for round in 0..10 {
        for number in 0..20 {
            commit(&client, format!("user/{}", round * 10 + number), "").await;
        }
        running[round % 2] = Program::example("exactly_once", &cluster);
    }
    let transactions = client.transactions();
    let delete = transactions.run_with_timestamp(async |transaction| transaction.delete("user/0"));
    let end = delete.await.unwrap().timestamp;
    let saved = async || transactions.get("stats/cursor").await.unwrap().unwrap();
    wait_for("the cursor passes the last change", async || {
        let cursor: Cursor = str::from_utf8(&saved().await).unwrap().parse().unwrap();
        (cursor.timestamp() >= end).then_some(())
    })
    .await;
    assert_eq!(count().await.unwrap(), "109");

    // Without changes, each process saves the cursor at most once more, after its restart.
    let mut cursors = BTreeSet::new();
    for _ in 0..20 {
        cursors.insert(saved().await);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(cursors.len() <= 3, "{cursors:?}");
}
