//! A closure fails with the application's own error.

use futures::future::try_join_all;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use yadkv_client::{Bytes, TransactionClient, TransactionError};
use yadkv_test_kit::assert_has;
use yadkv_test_kit::shared_cluster::OwnKeyspace;

#[derive(Debug, PartialEq)]
enum ShopError {
    SoldOut,
    /// It does not say whether the cause was a conflict.
    Storage(String),
}

impl From<TransactionError> for ShopError {
    fn from(error: TransactionError) -> Self {
        Self::Storage(error.to_string())
    }
}

fn number(value: Option<Bytes>) -> u8 {
    value.map_or(0, |value| value[0])
}

async fn buy(shop: &TransactionClient, customer: &str) -> Result<(), ShopError> {
    shop.run(async |transaction| {
        transaction.put(customer, "bought")?;
        let left = number(transaction.get("stock").await?)
            .checked_sub(1)
            .ok_or(ShopError::SoldOut)?;
        Ok(transaction.put("stock", vec![left])?)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_of_the_application_discards_the_writes_and_a_conflict_does_not_reach_it() {
    let keyspace = OwnKeyspace::create("run-errors");
    let shop = keyspace.connect().await.transactions();
    let stocked = shop
        .run_with_timestamp(async |transaction| transaction.put("stock", vec![5]))
        .await
        .unwrap();
    let customers = Vec::from_iter((0..12).map(|number| format!("customer {number}")));
    let purchases = customers.iter().cloned().map(|customer| {
        let shop = shop.clone();
        tokio::spawn(async move { buy(&shop, &customer).await })
    });
    let results = try_join_all(purchases).await.unwrap();

    assert_eq!(
        results.iter().filter(|result| result.is_ok()).count(),
        5,
        "{results:?}"
    );
    for (customer, result) in customers.iter().zip(results) {
        let receipt = shop.get(customer).await.unwrap();
        assert_eq!(result, receipt.map(drop).ok_or(ShopError::SoldOut));
    }
    assert_eq!(
        number(shop.snapshot(stocked.timestamp).get("stock").await.unwrap()),
        5
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conflict_inside_the_closure_is_retried_whatever_error_it_becomes() {
    let keyspace = OwnKeyspace::create("run-conflicts");
    let shop = keyspace.connect().await.transactions();
    for commits_itself in [false, true] {
        let attempts = AtomicU32::new(0);
        let result = shop.run(async |transaction| {
            transaction.get("stock").await?;
            if attempts.fetch_add(1, Ordering::Relaxed) == 0 {
                shop.run(async |other| other.put("stock", vec![u8::from(commits_itself)]))
                    .await?;
            }
            if commits_itself {
                transaction.put("stock", "mine")?;
                transaction.commit().await?;
            } else {
                transaction.get_for_update("stock").await?;
            }
            Ok::<_, ShopError>(())
        });
        assert_eq!(result.await, Ok(()));
        assert_eq!(attempts.into_inner(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_ends_every_clone_and_frees_the_locks() {
    let keyspace = OwnKeyspace::create("run-rollback");
    let shop = keyspace.connect().await.transactions();
    let kept = Mutex::new(None);
    let failed = shop.run(async |transaction| {
        transaction.get_for_update("stock").await?;
        transaction.put("stock", vec![1])?;
        *kept.lock().unwrap() = Some(transaction);
        Err::<(), _>(ShopError::SoldOut)
    });
    assert_eq!(failed.await, Err(ShopError::SoldOut));

    let next = shop.begin().await.unwrap();
    assert_eq!(next.get_for_update("stock").await.unwrap(), None);
    let refusal = kept
        .into_inner()
        .unwrap()
        .unwrap()
        .commit()
        .await
        .unwrap_err();
    assert_has(&refusal.to_string(), &["it was rolled back"]);

    // It does not undo a commit.
    next.put("stock", vec![2]).unwrap();
    next.clone().commit().await.unwrap();
    next.rollback();
    assert_eq!(number(shop.get("stock").await.unwrap()), 2);
}
