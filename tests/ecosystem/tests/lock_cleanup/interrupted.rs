//! Stops the upstream Rust client at a chosen point of its commit, without changing it or enabling its failpoints.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use tikv_client::transaction::HeartbeatOption;
use tikv_client::{
    CheckLevel, Config, Timestamp, Transaction, TransactionClient, TransactionOptions,
};
use yadkv_client::AdminClient;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::regions::wire_key;

/// A commit that makes no progress until it is awaited. Dropping it is the client's death.
pub(crate) type PausedCommit =
    Pin<Box<dyn Future<Output = tikv_client::Result<Option<Timestamp>>>>>;

pub(crate) async fn connect(endpoints: Vec<String>) -> TransactionClient {
    let config = Config::default().with_default_keyspace();
    let client = TransactionClient::new_with_config(endpoints, config);
    client.await.unwrap()
}

/// Returns the options of an optimistic transaction that sends no heartbeats and may be dropped unfinished.
pub(crate) fn options() -> TransactionOptions {
    TransactionOptions::new_optimistic()
        .heartbeat_option(HeartbeatOption::NoHeartbeat)
        .drop_check(CheckLevel::None)
}

/// Writes each key with its own name as the value.
pub(crate) async fn put_all(txn: &mut Transaction, keys: &[String]) {
    for key in keys {
        txn.put(key.clone(), key.clone()).await.unwrap();
    }
}

/// Runs a two-phase commit until all of its keys are prewritten.
///
/// The caller's runtime must have a single thread. The client fetches a commit timestamp between its two phases, and the
/// task that delivers the timestamp then cannot run during a poll. So no poll goes from an unfinished prewrite to a commit.
pub(crate) async fn pause_after_prewrite(
    admin: &AdminClient,
    mut txn: Transaction,
    keys: &[String],
) -> PausedCommit {
    let mut commit: PausedCommit = Box::pin(async move { txn.commit().await });
    wait_for("all keys are prewritten", async || {
        let locks = admin.locks(usize::MAX).await.unwrap();
        let is_locked = |key: &String| locks.iter().any(|lock| lock.key == wire_key(key));
        if keys.iter().all(is_locked) {
            return Some(());
        }
        let polled = poll_fn(|context| Poll::Ready(commit.as_mut().poll(context))).await;
        assert!(polled.is_pending(), "the commit ended early: {polled:?}");
        None
    })
    .await;
    commit
}

/// Runs an async-commit transaction in a client that dies the moment its `commit` returns.
///
/// The client commits its keys in a background task. That task never runs, because its runtime has one thread and ends first.
pub(crate) async fn async_commit_and_die(
    endpoints: Vec<String>,
    work: impl AsyncFnOnce(&mut Transaction) + Send + 'static,
) -> Result<Timestamp, Box<tikv_client::Error>> {
    let client = tokio::task::spawn_blocking(move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().build().unwrap().block_on(async {
            let client = connect(endpoints).await;
            let txn = client.begin_with_options(options().use_async_commit());
            let mut txn = txn.await.unwrap();
            work(&mut txn).await;
            txn.commit().await.map(Option::unwrap).map_err(Box::new)
        })
    });
    client.await.unwrap()
}
