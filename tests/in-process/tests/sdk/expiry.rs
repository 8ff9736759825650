//! Transactional keys that expire.

use crate::{SECOND, assert_fails, put, start, text};
use futures::TryStreamExt;
use std::time::Duration;
use yadkv_client::{Isolation, Pair, Timestamp, TransactionError};

#[tokio::test]
async fn every_read_compares_the_expiry_with_its_own_timestamp() {
    let (cluster, db) = start().await;
    put(&db, "kept", "1", Duration::ZERO).await;
    put(&db, "long", &"x".repeat(1000), 20 * SECOND).await;
    let written = put(&db, "short", "1", 20 * SECOND).await;
    assert!(text(&db, "short").await.is_some());
    cluster.advance(21 * SECOND).await;
    cluster.change_leaders().await;

    let now = cluster.client().timestamp().await.unwrap();
    // The last is how TiKV's clients read the latest version.
    for (timestamp, count) in [
        (written, 3),
        (now, 1),
        (Timestamp::from_version(u64::MAX), 1),
    ] {
        let snapshot = db.snapshot(timestamp);
        assert_eq!(snapshot.get("short").await.unwrap().is_some(), count == 3);
        let values = snapshot.batch_get(["kept", "long", "short"]).await.unwrap();
        assert_eq!(values.iter().flatten().count(), count);
        let pairs: Vec<Pair> = snapshot
            .scan("", "", Default::default())
            .try_collect()
            .await
            .unwrap();
        assert_eq!(pairs.len(), count);
        assert_eq!(snapshot.count_prefix("").await.unwrap(), count as u64);
    }
    assert_eq!(text(&db, "long").await, None);
}

#[tokio::test]
async fn a_write_takes_an_expired_key_for_absent() {
    let (cluster, db) = start().await;
    let insert = async || {
        db.run(async |transaction| transaction.insert_with_ttl("seat", "ada", 20 * SECOND))
            .await
    };
    insert().await.unwrap();
    assert!(matches!(
        insert().await,
        Err(TransactionError::AlreadyExists { .. })
    ));
    cluster.advance(21 * SECOND).await;
    let deleted = db
        .run(async |transaction| transaction.delete_existing("seat"))
        .await;
    assert!(matches!(deleted, Err(TransactionError::NotFound { .. })));
    assert_eq!(
        db.run(async |transaction| transaction.get_for_update("seat").await)
            .await
            .unwrap(),
        None
    );
    insert().await.unwrap();

    put(&db, "seat", "for good", Duration::ZERO).await;
    cluster.advance(21 * SECOND).await;
    assert_eq!(text(&db, "seat").await.unwrap(), "for good");
    assert_fails(
        db.begin()
            .await
            .unwrap()
            .put_with_ttl("seat", "", Duration::MAX),
        "a TTL is at most",
    );
}

#[tokio::test]
async fn a_transaction_cannot_rely_on_a_value_that_expires_before_its_commit() {
    let (cluster, db) = start().await;
    let cases = [
        (Isolation::Serializable, false, "payment"),
        (Isolation::Serializable, false, "seat"),
        (Isolation::Snapshot, false, "seat"),
        (Isolation::Snapshot, true, "payment"),
    ];
    for case @ (isolation, locks, written) in cases {
        for is_late in [false, true] {
            put(&db, "seat", "reserved", 20 * SECOND).await;
            let transaction = db.with_isolation(isolation).begin().await.unwrap();
            let seat = if locks {
                transaction.get_for_update("seat").await
            } else {
                transaction.get("seat").await
            };
            assert!(seat.unwrap().is_some());
            transaction.put(written, "confirmed").unwrap();
            if is_late {
                cluster.advance(21 * SECOND).await;
            }
            match transaction.commit().await {
                Err(TransactionError::Conflict { key }) if is_late => assert_eq!(key, "seat"),
                Ok(_) if !is_late => {}
                ended => panic!("{case:?}, late {is_late}: {ended:?}"),
            }
        }
    }
}

#[tokio::test]
async fn gc_frees_what_has_expired_and_nothing_else() {
    let (cluster, db) = start().await;
    let hour = 3600 * SECOND;
    put(&db, "a/long", &"x".repeat(1000), hour).await;
    put(&db, "a/short", "x", hour).await;
    put(&db, "b", &"x".repeat(1000), 100 * hour).await;
    // The first pass finds nothing to delete, and must still lead to another.
    for (skipped, is_freed) in [(hour / 2, false), (hour, true)] {
        cluster.advance(skipped).await;
        for _ in 0..3 {
            cluster.advance(59 * SECOND).await;
        }
        assert_eq!(db.estimate_size("a", "b").await.unwrap() == 0, is_freed);
    }
    assert_eq!(text(&db, "b").await.unwrap().len(), 1000);
}
