//! Watches that start while a transaction holds locks.

use crate::watch::fixture::{command, commit, commit_many, lock, next_change};
use crate::watch::remote::RemoteCache;
use crate::watch::service::call;
use std::time::Duration;
use yadkv_test_kit::Cluster;
use yadkv_test_kit::program::Program;
use yadkv_test_kit::regions::connect;

#[tokio::test(flavor = "multi_thread")]
async fn an_immediate_watch_starts_despite_a_lock_and_a_large_transaction() {
    const KEYS: usize = 40_000;
    let cluster = Cluster::start(&[]);
    let client = connect(&cluster).await;
    commit(&client, "k/before", "1").await;
    lock(&client, "k/locked", Duration::from_secs(600)).await;

    let mut program = Program::start(command(&cluster, "txn watch --prefix k/"));
    program.find(|line| line.starts_with("checkpoint")).await;
    commit(&client, "k/after", "2").await;
    assert_eq!(next_change(&mut program).await, "put\tk/after\t2");
    // A snapshot gets its rows too. Only its checkpoint waits for the lock.
    let mut cache = RemoteCache::start(&cluster.stores[0], true).await;
    cache.read_puts(2).await;
    assert_eq!(cache.request.cursor, "");

    // The buffer is too small for any page of the transaction.
    let start = async || {
        let started = call(&cluster.stores[1], |request| {
            request.prefix = "k".into();
            request.transactional = true;
            request.buffer_bytes = 1000;
        });
        let first = started.await.unwrap().message().await.unwrap().unwrap();
        assert!(first.events.is_empty() && !first.cursor.is_empty());
    };
    tokio::select! {
        () = commit_many(&client, 0..KEYS, 100, KEYS) => {}
        _ = async { loop { start().await } } => {}
    }
    tokio::select! {
        () = cache.read_puts(2 + KEYS) => {}
        _ = async { loop { start().await } } => {}
    }
}
