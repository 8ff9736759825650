//! Leases and their fences.

use crate::{SECOND, assert_fails, put, start, text};
use futures::future::try_join_all;
use std::time::Duration;
use yadkv_client::{Isolation, TransactionError};

#[tokio::test]
async fn a_lease_lasts_while_it_is_renewed_and_its_fence_serializes_nothing() {
    let (cluster, db) = start().await;
    let first = db
        .acquire_lease("leader", "first host", 2 * SECOND)
        .await
        .unwrap();
    let contender = db.clone();
    let second = tokio::spawn(async move {
        contender
            .acquire_lease("leader", "second", 2 * SECOND)
            .await
    });
    let write = async |number: u8| {
        let transaction = db.begin().await?;
        first.fence(&transaction).await?;
        transaction.put([number], "fenced")?;
        cluster.advance(SECOND).await;
        transaction.commit().await
    };
    try_join_all((1..8).map(write)).await.unwrap();
    assert!(first.is_held() && !second.is_finished());
    assert_eq!(
        db.lease_holder("leader").await.unwrap().unwrap().holder,
        "first host"
    );

    let token = first.token();
    drop(first);
    assert!(second.await.unwrap().unwrap().token() > token);
}

#[tokio::test]
async fn a_paused_holder_learns_of_its_loss_and_commits_nothing() {
    let (cluster, db) = start().await;
    for isolation in [Isolation::Snapshot, Isolation::Serializable] {
        let paused = db.acquire_lease("leader", "paused", SECOND).await.unwrap();
        let transaction = db.with_isolation(isolation).begin().await.unwrap();
        paused.fence(&transaction).await.unwrap();
        transaction.put("report", "late").unwrap();
        cluster.advance(100 * SECOND).await;
        paused.lost().await;

        let next = db
            .acquire_lease("leader", "next", 30 * SECOND)
            .await
            .unwrap();
        assert!(matches!(
            transaction.commit().await,
            Err(TransactionError::Conflict { .. })
        ));
        let fenced = db
            .run(async |transaction| paused.fence(&transaction).await)
            .await;
        assert!(matches!(fenced, Err(TransactionError::LeaseLost { .. })));
        paused.release().await.unwrap();
        assert_eq!(
            db.lease_holder("leader").await.unwrap().unwrap().token,
            next.token()
        );
        next.release().await.unwrap();
    }
    assert_eq!(text(&db, "report").await, None);

    put(&db, "data", "precious", Duration::ZERO).await;
    assert_fails(db.acquire_lease("data", "", SECOND).await, "is no lease");
    assert_fails(
        db.acquire_lease("leader", "", Duration::ZERO).await,
        "between 1 s and a day",
    );
}
