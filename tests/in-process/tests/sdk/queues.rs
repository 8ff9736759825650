//! The scan that skips locked keys.

use crate::{SECOND, split, start};
use futures::future::try_join_all;
use std::time::Duration;
use yadkv_client::{Bytes, Options, Transaction, TransactionClient, TransactionResult};

async fn fill(db: &TransactionClient, jobs: usize) {
    let put = |transaction: &Transaction, job| transaction.put(format!("job/{job:03}"), "work");
    db.run(async |transaction| (0..jobs).try_for_each(|job| put(&transaction, job)))
        .await
        .unwrap();
    // The read resolves the locks that the commit has left for later.
    db.run(async |transaction| {
        transaction
            .batch_get((0..jobs).map(|job| format!("job/{job:03}")))
            .await
    })
    .await
    .unwrap();
}

async fn take(transaction: &Transaction, limit: usize) -> Vec<Bytes> {
    let jobs = transaction.scan_skip_locked("job/", limit).await.unwrap();
    jobs.into_iter().map(|job| job.key).collect()
}

#[tokio::test]
async fn consumers_take_each_job_once_without_a_conflict() {
    let (cluster, db) = start().await;
    split(&cluster, "job/100").await;
    fill(&db, 150).await;
    let consume = async |_| -> TransactionResult<Vec<Bytes>> {
        let mut done = Vec::new();
        loop {
            let transaction = db.begin().await?;
            let jobs = take(&transaction, 2).await;
            if jobs.is_empty() {
                return Ok(done);
            }
            jobs.iter().try_for_each(|job| transaction.delete(job))?;
            transaction.commit().await?;
            done.extend(jobs);
        }
    };
    let mut done = try_join_all((0..8).map(consume)).await.unwrap().concat();
    done.sort();
    assert_eq!(
        done,
        Vec::from_iter((0..150).map(|job| format!("job/{job:03}")))
    );
}

#[tokio::test]
async fn a_held_job_is_skipped_until_its_consumer_is_gone() {
    let (cluster, db) = start().await;
    fill(&db, 3).await;
    let other = cluster
        .connect(Options::default())
        .await
        .unwrap()
        .transactions();
    let holder = other.begin().await.unwrap();
    assert_eq!(take(&holder, 1).await, ["job/000"]);
    cluster.advance(10 * SECOND).await;
    let second = db.begin().await.unwrap();
    assert_eq!(take(&second, 9).await, ["job/001", "job/002"]);
    second.rollback();
    holder.rollback();
    db.wait_for_background(Duration::MAX).await.unwrap();
    other.wait_for_background(Duration::MAX).await.unwrap();
    assert_eq!(take(&db.begin().await.unwrap(), 1).await, ["job/000"]);
}
