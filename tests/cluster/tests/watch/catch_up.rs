//! Backlogs that are larger than a watch's memory.

use crate::watch::fixture::{metric, numbered};
use futures::TryStreamExt;
use yadkv_client::watch::{Event, ResumePoint, Update};
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::regions::{connect, split_at};
use yadkv_test_kit::watch::{first_cursor, next};
use yadkv_test_kit::{Cluster, random_value};

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_watch_gets_each_change_of_a_backlog_once_from_the_stores() {
    const ROUNDS: usize = 120;
    const KEYS_PER_ROUND: usize = 100;
    const CHANGES: usize = ROUNDS * KEYS_PER_ROUND;
    let cluster = Cluster::start(&["schedule.balance_leaders=false"]);
    let client = connect(&cluster).await;
    let (raw, transactions) = (client.raw(), client.transactions());
    for number in [2000, 4000, 6000, 8000, 10_000] {
        split_at(&client.admin(), &numbered(number)).await;
        cluster.ctl(&["region", "split", &numbered(number)]);
    }
    let mut watches = Vec::new();
    for watch in [raw.watch_prefix("k"), transactions.watch_prefix("k")] {
        watches.push(watch.clone().after(first_cursor(watch).await));
    }
    // Every round writes all over the range, and the first keys last.
    for round in (0..ROUNDS).rev() {
        let keys = (0..KEYS_PER_ROUND).map(|step| numbered(step * ROUNDS + round));
        let pairs: Vec<_> = keys
            .map(|key| (key, random_value(round as u64, 1000)))
            .collect();
        raw.batch_put(pairs.clone()).await.unwrap();
        let transaction = transactions.begin().await.unwrap();
        for (key, value) in pairs {
            transaction.put(key, value).unwrap();
        }
        transaction.commit().await.unwrap();
    }
    for watch in watches {
        let before = metric(&cluster, "watch_events_total");
        let mut watch = watch.ordered().buffer_bytes(2 << 20).await.unwrap();
        let (mut puts, mut last) = (0, 0);
        while puts < CHANGES {
            if let Event::Put { timestamp, .. } = next(&mut watch).await.unwrap() {
                assert!(timestamp.version() >= last);
                (puts, last) = (puts + 1, timestamp.version());
            }
        }
        drop(watch);
        wait_for("the stores have counted the whole watch", async || {
            (metric(&cluster, "watches") == 0.0
                && metric(&cluster, "watch_events_total") - before >= CHANGES as f64)
                .then_some(())
        })
        .await;
        let sent = metric(&cluster, "watch_events_total") - before;
        assert!(sent <= 1.25 * CHANGES as f64, "{sent} changes were sent");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_catch_up_resumes_inside_one_large_transaction() {
    const KEYS: usize = 3000;
    let cluster = Cluster::start(&[]);
    let transactions = connect(&cluster).await.transactions();
    let watch = transactions.watch_prefix("k");
    let mut saved = ResumePoint::from(first_cursor(watch.clone()).await);
    let mut live = watch.clone().await.unwrap();
    let transaction = transactions.begin().await.unwrap();
    for number in 0..KEYS {
        transaction.put(numbered(number), vec![0; 1000]).unwrap();
    }
    transaction.commit().await.unwrap();
    // A checkpoint shows that the locks are gone.
    yadkv_test_kit::watch::changes(&mut live, KEYS).await;

    // Each watch ends at its first resume point inside the transaction, where no checkpoint can be.
    let (mut keys, mut watches) = (Vec::new(), 0);
    while keys.len() < KEYS {
        let mut watch = watch.clone().resume(saved.clone()).await.unwrap();
        while keys.len() < KEYS {
            match watch.try_next().await.unwrap().unwrap() {
                Update::Event(Event::Put { key, .. }) => keys.push(key),
                Update::ResumePoint(point) if point.cursor().is_none() => {
                    saved = point.to_string().parse().unwrap();
                    break;
                }
                _ => {}
            }
        }
        watches += 1;
    }
    assert_eq!(keys, Vec::from_iter((0..KEYS).map(numbered)));
    assert!(watches > 5, "{watches} watches");
}
