//! Each kind of write gives the same events live, and after resuming from a cursor.

use crate::watch::fixture::{commit, commit_delete, shared};
use std::time::Duration;
use yadkv_client::{Api, Client, Options};
use yadkv_test_kit::regions::split_at;
use yadkv_test_kit::watch::{changes, first_cursor};

#[tokio::test(flavor = "multi_thread")]
async fn raw_writes_in_both_api_versions() {
    let (cluster, v2) = shared().await;
    let v1 = Client::connect(
        &cluster.endpoints,
        Options {
            api: Api::V1,
            ..Options::default()
        },
    )
    .await
    .unwrap();
    for raw in [v2.raw(), v1.raw()] {
        raw.put("e/before", "0").await.unwrap();
        let watch = raw.watch_prefix("e/");
        let (cursor, mut live) = (
            first_cursor(watch.clone()).await,
            watch.clone().await.unwrap(),
        );
        raw.batch_put([("e/a", "0"), ("e/a", "1"), ("e0", "outside")])
            .await
            .unwrap();
        commit(&v2, "e/a", "transactional").await;
        assert!(
            !raw.compare_and_swap("e/a", None, "failed")
                .await
                .unwrap()
                .swapped
        );
        raw.compare_and_swap("e/a", Some("1".into()), "")
            .await
            .unwrap();
        raw.put_with_ttl("e/b", "2", Duration::from_secs(600))
            .await
            .unwrap();
        raw.delete_range("e/b", "e1").await.unwrap();
        raw.delete("e/a").await.unwrap();
        let expected = [
            "e/a=1",
            "e/a=",
            "e/b=2 expiring",
            "delete e/b..e0",
            "delete e/a",
        ];
        assert_eq!(changes(&mut live, 5).await.0, expected);
        assert_eq!(
            changes(&mut watch.after(cursor).ordered().await.unwrap(), 5)
                .await
                .0,
            expected
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_across_regions_with_previous_values() {
    let (_cluster, client) = shared().await;
    let (transactions, long) = (client.transactions(), "x".repeat(1000));
    split_at(&client.admin(), "commits/m").await;
    commit(&client, "commits/a", "0").await;
    let watch = transactions
        .watch_prefix("commits/")
        .ordered()
        .with_previous();
    let (cursor, mut live) = (
        first_cursor(watch.clone()).await,
        watch.clone().await.unwrap(),
    );
    let both = transactions.begin().await.unwrap();
    both.put("commits/z", long.clone()).unwrap();
    both.put("commits/a", "1").unwrap();
    both.commit().await.unwrap();
    let locking = transactions.begin().await.unwrap();
    locking.get_for_update("commits/a").await.unwrap();
    locking.delete("commits/absent").unwrap();
    locking.commit().await.unwrap();
    commit_delete(&client, "commits/z").await;
    let expected = [
        "commits/a=1 was 0".into(),
        format!("commits/z={long}"),
        format!("delete commits/z was {long}"),
    ];
    assert_eq!(changes(&mut live, 3).await.0, expected);
    assert_eq!(
        changes(&mut watch.after(cursor).await.unwrap(), 3).await.0,
        expected
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn many_versions_of_one_key_arrive_in_order_through_a_small_buffer() {
    let (_cluster, client) = shared().await;
    let watches = [
        client.raw().watch_prefix("hot"),
        client.transactions().watch_prefix("hot"),
    ];
    let cursors = futures::future::join_all(watches.clone().map(first_cursor)).await;
    for number in 0..300 {
        client.raw().put("hot", number.to_string()).await.unwrap();
        commit(&client, "hot", number.to_string()).await;
    }
    let expected = Vec::from_iter((0..300).map(|number| format!("hot={number}")));
    for (watch, cursor) in watches.into_iter().zip(cursors) {
        for watch in [watch.clone(), watch.ordered().buffer_bytes(8 << 10)] {
            assert_eq!(
                changes(&mut watch.after(cursor).await.unwrap(), 300)
                    .await
                    .0,
                expected
            );
        }
    }
}
