//! The SDK's patterns on the cluster in this process, with default options.

#![allow(clippy::unwrap_used)]

mod cluster;
mod counters;
mod expiry;
mod leases;
mod limits;
mod once;
mod queues;
mod ranges;

use std::time::Duration;
use yadkv_client::{Timestamp, TransactionClient};
use yadkv_test_cluster::TestCluster;

const SECOND: Duration = Duration::from_secs(1);

async fn start() -> (TestCluster, TransactionClient) {
    let cluster = TestCluster::start().await;
    let db = cluster.client().transactions();
    (cluster, db)
}

/// Splits the transactional keys at `key`.
async fn split(cluster: &TestCluster, key: &str) {
    let client = cluster.client();
    let boundary = client.own_space(true).routing_key(key.as_bytes());
    client
        .admin()
        .split_regions([boundary], None)
        .await
        .unwrap();
}

async fn put(db: &TransactionClient, key: &str, value: &str, ttl: Duration) -> Timestamp {
    let transaction = db.begin().await.unwrap();
    transaction
        .put_with_ttl(key, value.to_owned(), ttl)
        .unwrap();
    transaction.commit().await.unwrap()
}

async fn text(db: &TransactionClient, key: &str) -> Option<String> {
    db.get(key)
        .await
        .unwrap()
        .map(|value| String::from_utf8(value.into()).unwrap())
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug, E: std::error::Error>(result: Result<T, E>, cause: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(cause), "{error}");
}
