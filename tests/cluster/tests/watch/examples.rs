//! The Rust program of the manual's page on watches that counts every change once.

use crate::watch::fixture::{commit, commit_delete, shared};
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
    commit_delete(&client, "user/0").await;
    let end = client.timestamp().await.unwrap();
    wait_for("the cursor passes the last change", async || {
        let saved = client
            .transactions()
            .begin()
            .await
            .ok()?
            .get("stats/cursor")
            .await
            .ok()??;
        let cursor: yadkv_client::watch::Cursor = str::from_utf8(&saved).ok()?.parse().unwrap();
        (cursor.timestamp() > end).then_some(())
    })
    .await;
    assert_eq!(count().await.unwrap(), "109");
}
