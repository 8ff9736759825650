//! Runs the SDK's doc examples, which `build.rs` extracts, one after another against a cluster.

use futures::TryStreamExt;
use std::time::Duration;
use yadkv_client::{Client, Options};
use yadkv_test_kit::Cluster;

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)]
mod examples {
    include!(concat!(env!("OUT_DIR"), "/examples.rs"));

    pub(super) async fn run(client: &yadkv_client::Client) -> usize {
        run_all(client).await
    }
}

/// Empties the cluster before each example, except for the account `ada` that transfers draw on.
async fn reset_data(client: &Client) {
    client.raw().delete_range("", "").await.unwrap();
    let transaction = client.transactions().begin().await.unwrap();
    let left = transaction.scan("", "", Default::default());
    for pair in left.try_collect::<Vec<_>>().await.unwrap() {
        transaction.delete(pair.key).unwrap();
    }
    transaction.put("ada", vec![9]).unwrap();
    transaction.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn sdk_examples_succeed() {
    let folder = tempfile::tempdir().unwrap();
    let destination = format!(
        "backup.destinations={{nightly={{url={:?}}}}}",
        folder.path()
    );
    let cluster = Cluster::start(&[&destination]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = client.await.unwrap();
    let finished = tokio::time::timeout(Duration::from_secs(300), examples::run(&client)).await;
    let count = finished.expect("every example ends, even that of a watch");
    assert!(count > 50, "only {count} were found");
}
