//! `run_once`.

use crate::{SECOND, assert_fails, put, start, text};
use futures::future::try_join_all;
use std::time::Duration;
use yadkv_client::{Options, TransactionClient, TransactionError, TransactionResult};

async fn pay(db: &TransactionClient, id: &str) -> TransactionResult<Option<u64>> {
    db.run_once(id, 30 * SECOND, async |transaction| {
        // A copy that runs beside the first one fails here if it is late, and with a conflict otherwise.
        if transaction.get_for_update("voucher").await?.is_none() {
            return Err(TransactionError::NotFound {
                key: "voucher".into(),
            });
        }
        transaction.delete("voucher")?;
        transaction.add("paid", 1)?;
        Ok(Some(transaction.start().await?.version()))
    })
    .await
}

#[tokio::test]
async fn copies_of_a_request_get_the_first_result_until_it_expires() {
    let (cluster, db) = start().await;
    assert_fails(pay(&db, "id").await, "voucher");
    put(&db, "voucher", "1", Duration::ZERO).await;
    let copy = async |_| {
        pay(
            &cluster.connect(Options::default()).await?.transactions(),
            "id",
        )
        .await
    };
    let results = try_join_all((0..8).map(copy)).await.unwrap();
    assert_eq!(results, [pay(&db, "id").await.unwrap(); 8]);
    assert_eq!(text(&db, "paid").await.unwrap(), "1");

    cluster.advance(31 * SECOND).await;
    put(&db, "voucher", "1", Duration::ZERO).await;
    assert_ne!(pay(&db, "id").await.unwrap(), results[0]);
}

#[tokio::test]
async fn a_mistake_is_refused_and_repeats_nothing() {
    let (_cluster, db) = start().await;
    assert_fails(pay(&db, "").await, "the request id is empty");
    put(&db, "other", "{}", Duration::ZERO).await;
    assert_fails(pay(&db, "other").await, "holds no result");
    let unfit = db.run_once("nan", SECOND, async |transaction| {
        transaction.add("n", 1).map(|()| f64::NAN)
    });
    assert_fails(unfit.await, "cannot be stored as JSON");
    let commits = db.run_once("commits", SECOND, async |transaction| {
        transaction.add("n", 1)?;
        transaction.commit().await.map(drop)
    });
    assert_fails(commits.await, "cannot commit");
    let writes_id = db.run_once("n", SECOND, async |transaction| transaction.put("n", "1"));
    assert_fails(writes_id.await, "where its result is stored");
    assert_eq!(text(&db, "n").await, None);

    let small = 1.555_634_918_610_404_7e-7_f64;
    let stored = db.run_once("float", SECOND, async |_| TransactionResult::Ok(small));
    assert_eq!(stored.await.unwrap().to_bits(), small.to_bits());
}
