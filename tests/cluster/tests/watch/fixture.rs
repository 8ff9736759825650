//! The shared cluster, and the writes and checks that several tests make.

use bytes::Bytes;
use std::ops::Range;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Channel;
use yadkv_client::Client;
use yadkv_proto::kvrpcpb::{ApiVersion, Context, DeleteRangeRequest, Mutation, PrewriteRequest};
use yadkv_proto::tikvpb::tikv_client::TikvClient;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::program::Program;
use yadkv_test_kit::regions::{connect, locate, wire_key};
use yadkv_test_kit::shared_cluster::SharedCluster;
use yadkv_test_kit::{Cluster, binary, random_value};

/// Each test uses its own key prefix.
pub(crate) async fn shared() -> (Arc<Cluster>, Client) {
    static CLUSTER: SharedCluster = SharedCluster::new(&[]);
    let cluster = CLUSTER.get();
    let client = connect(&cluster).await;
    (cluster, client)
}

pub(crate) async fn commit(client: &Client, key: impl AsRef<[u8]>, value: impl Into<Bytes>) {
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

pub(crate) fn command(cluster: &Cluster, words: &str) -> Command {
    let mut command = Command::new(binary());
    command
        .args(words.split(' '))
        .args(["--pd", &cluster.pd()])
        .current_dir(cluster.folder.path());
    command
}

pub(crate) async fn next_change(program: &mut Program) -> String {
    program.find(|line| !line.contains("checkpoint")).await
}

pub(crate) fn numbered(number: usize) -> String {
    format!("k{number:05}")
}

/// Commits the numbered keys, with `per_transaction` of them at a time.
pub(crate) async fn commit_many(
    client: &Client,
    numbers: Range<usize>,
    value_bytes: usize,
    per_transaction: usize,
) {
    let transactions = client.transactions();
    for numbers in Vec::from_iter(numbers).chunks(per_transaction) {
        let written = transactions.retry(async |transaction| {
            for number in numbers {
                transaction.put(numbered(*number), random_value(*number as u64, value_bytes))?;
            }
            Ok(())
        });
        written.await.unwrap();
    }
}

/// Connects to the leader of a transactional key, for calls that the SDK does not offer.
async fn leader_of(client: &Client, key: &str) -> Option<(TikvClient<Channel>, Box<Context>)> {
    let (region, leader) = locate(&client.admin(), key).await;
    let context = Context {
        region_id: region.id,
        region_epoch: region.region_epoch,
        peer: Some(leader),
        api_version: ApiVersion::V2.into(),
        ..Context::default()
    };
    let (store, _) = client.admin().store(leader.store_id).await.ok()??;
    let connected = TikvClient::connect(format!("http://{}", store.address)).await;
    Some((connected.ok()?, context.into()))
}

/// Prewrites a key without committing it, and returns the start timestamp.
pub(crate) async fn lock(client: &Client, key: &str, ttl: Duration) -> u64 {
    lock_all(client, &[key.to_owned()], ttl).await
}

/// Does the same for several keys of one region.
pub(crate) async fn lock_all(client: &Client, keys: &[String], ttl: Duration) -> u64 {
    let start_ts = client.timestamp().await.unwrap().version();
    let put = |key: &String| Mutation {
        key: wire_key(key),
        value: "never".into(),
        ..Mutation::default()
    };
    for batch in keys.chunks(2000) {
        wait_for("the keys are locked", async || {
            let (mut store, context) = leader_of(client, &batch[0]).await?;
            let request = PrewriteRequest {
                context: Some(context),
                mutations: batch.iter().map(put).collect(),
                primary_lock: wire_key(&keys[0]),
                start_version: start_ts,
                lock_ttl: ttl.as_millis() as u64,
                ..PrewriteRequest::default()
            };
            let response = store.kv_prewrite(request).await.ok()?.into_inner();
            assert_eq!(response.errors, []);
            response.region_error.is_none().then_some(())
        })
        .await;
    }
    start_ts
}

/// Deletes a range of transactional keys in one region, with all their versions.
pub(crate) async fn destroy(client: &Client, start: &str, end: &str) {
    wait_for("the range is deleted", async || {
        let (mut store, context) = leader_of(client, start).await?;
        let request = DeleteRangeRequest {
            context: Some(context),
            start_key: wire_key(start),
            end_key: wire_key(end),
            ..DeleteRangeRequest::default()
        };
        let response = store.kv_delete_range(request).await.ok()?.into_inner();
        assert_eq!(response.error, "");
        response.region_error.is_none().then_some(())
    })
    .await;
}
