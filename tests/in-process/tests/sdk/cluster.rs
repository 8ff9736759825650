//! The test cluster's own faults.

use crate::{assert_fails, split, start, text};
use std::sync::atomic::{AtomicU32, Ordering};
use yadkv_client::{CommitOutcome, Error, Transaction, TransactionError, TransactionResult};

/// Blind and validated, in one region and in two.
const SHAPES: [(bool, &str); 4] = [(false, "b"), (false, "x"), (true, "b"), (true, "x")];

async fn write(
    transaction: &Transaction,
    (reads, second): (bool, &str),
    value: &str,
) -> TransactionResult<()> {
    if reads {
        transaction.get("other").await?;
    }
    transaction.put("a", value.to_owned())?;
    transaction.put(second, value.to_owned())
}

#[tokio::test]
async fn each_fault_hits_a_commit_of_every_protocol_once() {
    let (cluster, db) = start().await;
    split(&cluster, "m").await;
    for shape in SHAPES {
        let attempts = AtomicU32::new(0);
        cluster.conflict_next_commit();
        cluster.lose_next_response();
        let work = async |transaction| {
            attempts.fetch_add(1, Ordering::Relaxed);
            write(&transaction, shape, "first").await
        };
        db.run(work).await.unwrap();
        assert_eq!(attempts.into_inner(), 2, "{shape:?}");

        cluster.change_leaders().await;
        cluster.leave_next_write_undetermined();
        let ended = db
            .run(async |transaction| write(&transaction, shape, "second").await)
            .await;
        let Err(TransactionError::Undetermined { token, .. }) = ended else {
            panic!("{shape:?}: {ended:?}");
        };
        let outcome = db.outcome(&token).await;
        assert!(
            matches!(outcome, Ok(CommitOutcome::Committed(_))),
            "{shape:?}: {outcome:?}"
        );
        assert_eq!(text(&db, shape.1).await.unwrap(), "second");
    }
}

#[tokio::test]
async fn an_undetermined_commit_is_executed_although_one_of_its_keys_has_to_wait() {
    let (cluster, db) = start().await;
    split(&cluster, "m").await;
    // The first commit leaves a lock on "x", so the second locks its primary key long before that one.
    for primary in ["a", "b"] {
        let transaction = db.begin().await.unwrap();
        transaction.put(primary, primary).unwrap();
        transaction.put("x", primary).unwrap();
        cluster.leave_next_write_undetermined();
        let ended = transaction.commit().await;
        assert!(
            matches!(ended, Err(TransactionError::Undetermined { .. })),
            "{ended:?}"
        );
    }
    assert_eq!(text(&db, "x").await.unwrap(), "b");
}

#[tokio::test]
async fn a_raw_write_can_be_undetermined_and_a_client_fails_after_its_cluster() {
    let (cluster, db) = start().await;
    let raw = cluster.client().raw();
    cluster.leave_next_write_undetermined();
    assert!(matches!(
        raw.put("a", "1").await,
        Err(Error::OutcomeUnknown { .. })
    ));
    assert_eq!(raw.get("a").await.unwrap().unwrap(), "1");
    drop(cluster);
    assert_fails(raw.get("a").await, "the test cluster has stopped");
    db.run(async |transaction| transaction.put("a", "1"))
        .await
        .unwrap_err();
}
