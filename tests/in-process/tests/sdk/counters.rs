//! Raw increments, and `add`, `min` and `max` in transactions.

use crate::{SECOND, assert_fails, put, split, start, text};
use futures::TryStreamExt;
use futures::future::try_join_all;
use std::time::Duration;
use yadkv_client::{Pair, TransactionError};

#[tokio::test]
async fn a_raw_increment_happens_once_and_keeps_its_first_expiry() {
    let (cluster, _) = start().await;
    let raw = cluster.client().raw();
    cluster.lose_next_response();
    let mut numbers = try_join_all((0..20).map(|_| raw.increment_with_ttl("n", 1, 30 * SECOND)))
        .await
        .unwrap();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=20));
    cluster.advance(16 * SECOND).await;
    assert_eq!(
        raw.increment_with_ttl("n", -30, 30 * SECOND).await.unwrap(),
        -10
    );
    cluster.advance(16 * SECOND).await;
    assert_eq!(raw.increment("n", i64::MAX).await.unwrap(), i64::MAX);

    assert_fails(raw.increment("n", 1).await, "overflow");
    raw.put("word", "one").await.unwrap();
    assert_fails(raw.increment("word", 1).await, "no decimal 64-bit integer");
    assert_eq!(raw.get("word").await.unwrap().unwrap(), "one");
}

#[tokio::test]
async fn concurrent_counters_never_conflict() {
    let (cluster, db) = start().await;
    split(&cluster, "m").await;
    cluster.lose_next_response();
    let count = async |number: i64| {
        let transaction = db.begin().await?;
        if number % 3 == 0 {
            transaction.get("unrelated").await?;
        }
        transaction.put(
            format!("{}/{number}", if number % 2 == 0 { "a" } else { "x" }),
            "order",
        )?;
        transaction.add("count", 1)?;
        transaction.min("least", number)?;
        transaction.max("greatest", number)?;
        transaction.commit().await
    };
    try_join_all((1..=120).map(count)).await.unwrap();
    for (key, number) in [("count", "120"), ("least", "1"), ("greatest", "120")] {
        assert_eq!(text(&db, key).await.unwrap(), number);
    }
}

#[tokio::test]
async fn a_transaction_that_reads_its_counter_sees_its_changes_and_conflicts() {
    let (_cluster, db) = start().await;
    put(&db, "n", "10", Duration::ZERO).await;
    let transaction = db.begin().await.unwrap();
    transaction.add("n", 5).unwrap();
    transaction.max("new", -3).unwrap();
    let before = transaction.savepoint();
    transaction.add("n", 100).unwrap();
    transaction.roll_back_to(before);
    assert_eq!(transaction.get("n").await.unwrap().unwrap(), "15");
    let pairs: Vec<Pair> = transaction
        .scan("", "", Default::default())
        .try_collect()
        .await
        .unwrap();
    assert_eq!(
        Vec::from_iter(pairs.iter().map(|pair| &pair.value)),
        ["15", "-3"]
    );

    db.run(async |other| other.add("n", 1)).await.unwrap();
    assert!(matches!(
        transaction.commit().await,
        Err(TransactionError::Conflict { .. })
    ));
    assert_eq!(text(&db, "n").await.unwrap(), "11");
}

#[tokio::test]
async fn a_counter_keeps_its_expiry_and_a_bad_one_commits_nothing() {
    let (cluster, db) = start().await;
    for reads in [false, true] {
        let add = async |key: &str, amount| {
            db.run(async |transaction| {
                if reads {
                    transaction.get("unrelated").await?;
                }
                transaction.put("trace", key.to_owned())?;
                transaction.add(key, amount)
            })
            .await
        };
        put(&db, "n", "1", 20 * SECOND).await;
        add("n", 1).await.unwrap();
        assert_eq!(text(&db, "n").await.unwrap(), "2");
        cluster.advance(21 * SECOND).await;
        assert_eq!(text(&db, "n").await, None);
        add("n", i64::MAX).await.unwrap();

        put(&db, "word", "one", Duration::ZERO).await;
        put(&db, "trace", "kept", Duration::ZERO).await;
        assert_fails(add("n", 1).await, "overflow");
        assert_fails(
            add("word", 1).await,
            "the counter \"word\" cannot be changed",
        );
        assert_eq!(text(&db, "trace").await.unwrap(), "kept");
    }
}
