//! Leases and their fences.

use crate::{SECOND, assert_fails, put, start, text};
use futures::future::try_join_all;
use std::time::Duration;
use yadkv_client::{Isolation, Options, Timestamp, TransactionClient, TransactionError};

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

#[tokio::test]
async fn contenders_that_keep_giving_up_get_the_lease_of_a_dead_holder() {
    let (cluster, db) = start().await;
    let duration = 5 * SECOND;
    // A holder that is paused for this long never renews again.
    let abandon = async |name| {
        std::mem::forget(db.acquire_lease(name, "dead", duration).await.unwrap());
        cluster.advance(61 * SECOND).await;
    };
    let attempt = async |db: &TransactionClient, name| {
        let acquire = db.acquire_lease(name, "impatient", duration);
        tokio::time::timeout(SECOND / 2, acquire)
            .await
            .ok()
            .map(Result::unwrap)
    };
    abandon("cron").await;
    // Its last renewal is then older than the duration and the margin, so one look suffices.
    cluster.advance(duration).await;
    let other = cluster
        .connect(Options::default())
        .await
        .unwrap()
        .transactions();
    let acquire = other.acquire_lease("cron", "new", duration);
    let began = cluster.client().timestamp().await.unwrap();
    let token = Timestamp::from_version(acquire.await.unwrap().token());
    assert!(token.physical_ms - began.physical_ms < 4000);

    put(
        &db,
        "loop",
        &format!("1 {} 5000 dead", token.version()),
        Duration::ZERO,
    )
    .await;
    while attempt(&db, "loop").await.is_none() {
        cluster.advance(2 * SECOND).await;
    }
    assert!(cluster.client().timestamp().await.unwrap().physical_ms - token.physical_ms < 50_000);
}

#[tokio::test]
async fn an_acquisition_that_is_cancelled_or_undetermined_leaves_no_holder_behind() {
    let (cluster, db) = start().await;
    let hour = 3600 * SECOND;
    for wait_ms in 0..12 {
        let acquire = db.acquire_lease([wait_ms], "cancelled", hour);
        drop(tokio::time::timeout(Duration::from_millis(wait_ms.into()), acquire).await);
    }
    cluster.advance(2 * SECOND).await;
    for name in 0..12 {
        assert_eq!(db.lease_holder([name]).await.unwrap(), None);
    }
    cluster.leave_next_write_undetermined();
    assert!(
        db.acquire_lease("leader", "", hour)
            .await
            .unwrap()
            .is_held()
    );
}
