//! The shared cluster, and the writes and checks that several tests make.

use bytes::Bytes;
use std::sync::Arc;
use yadkv_client::Client;
use yadkv_test_kit::Cluster;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::shared_cluster::SharedCluster;

/// Each test uses its own key prefix.
pub(crate) async fn shared() -> (Arc<Cluster>, Client) {
    static CLUSTER: SharedCluster = SharedCluster::new(&[]);
    let cluster = CLUSTER.get();
    let client = connect(&cluster).await;
    (cluster, client)
}

pub(crate) async fn commit(client: &Client, key: impl Into<Bytes>, value: impl Into<Bytes>) {
    let transaction = client.transactions().begin().await.unwrap();
    transaction.put(key, value).unwrap();
    transaction.commit().await.unwrap();
}

pub(crate) async fn commit_delete(client: &Client, key: &'static str) {
    client
        .transactions()
        .retry(async |transaction| transaction.delete(key))
        .await
        .unwrap();
}

pub(crate) fn metric(cluster: &Cluster, name: &str) -> f64 {
    cluster.metric(&format!("yadkv_store_{name} ")).unwrap()
}

#[track_caller]
pub(crate) fn assert_contains(text: impl ToString, expected: &str) {
    let text = text.to_string();
    assert!(text.contains(expected), "expected {expected:?} in: {text}");
}
