//! Watches at scale: the time of an ordered catch-up by its size, and the memory of idle gRPC watches.

use crate::Measurement;
use crate::watch::start_cluster;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use std::time::Instant;
use yadkv_client::Client;
use yadkv_client::watch::{Event, WatchBuilder};
use yadkv_proto::watchpb::WatchRequest;
use yadkv_proto::watchpb::watch_client::WatchClient;
use yadkv_test_kit::process::resident_mib;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::watch::first_cursor;
use yadkv_test_kit::{Cluster, random_value};

const VALUE_BYTES: usize = 1000;
const KEYS_PER_WRITE: usize = 100;
/// The smallest backlog, which has 12 MB.
const CHANGES: usize = 12_000;
/// The default of the gRPC service.
const BUFFER_BYTES: usize = 4 << 20;
const IDLE_WATCHES: usize = 2000;

/// Writes all over the range, so that the order of keys says nothing about the order in time.
async fn write(client: &Client, is_txn: bool, changes: usize) {
    let write_one = async |number: usize| {
        let value = random_value(number as u64, VALUE_BYTES);
        let keys = (0..KEYS_PER_WRITE).map(|step| {
            let scattered =
                ((number * KEYS_PER_WRITE + step) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            Bytes::from(format!("user{scattered:016x}"))
        });
        if !is_txn {
            let pairs = keys.map(|key| (key, value.clone()));
            return client.raw().batch_put(pairs).await.expect("a batch");
        }
        let transaction = client.transactions().begin().await.expect("a transaction");
        for key in keys {
            transaction.put(key, value.clone()).expect("a put");
        }
        transaction.commit().await.expect("a commit");
    };
    let writes = stream::iter(0..changes / KEYS_PER_WRITE).map(write_one);
    writes.buffer_unordered(8).count().await;
}

async fn seconds_to_read(watch: WatchBuilder, changes: usize) -> f64 {
    let began = Instant::now();
    let mut watch = watch.await.expect("the watch starts");
    let mut puts = 0;
    while puts < changes {
        let event = watch.try_next().await.expect("the watch continues");
        puts += usize::from(matches!(event, Some(Event::Put { .. })));
    }
    began.elapsed().as_secs_f64()
}

/// Returns the time of an ordered catch-up on a new cluster, in seconds.
async fn catch_up(is_txn: bool, changes: usize) -> f64 {
    let cluster = start_cluster(&[]);
    let client = connect(&cluster).await;
    let mut watch = client.raw().watch_prefix("user");
    if is_txn {
        watch = client.transactions().watch_prefix("user");
        for key in ["user4", "user8", "userc"] {
            yadkv_test_kit::regions::split_at(&client.admin(), key).await;
        }
    }
    let watch = watch.clone().after(first_cursor(watch).await);
    write(&client, is_txn, changes).await;
    let ordered =
        seconds_to_read(watch.clone().ordered().buffer_bytes(BUFFER_BYTES), changes).await;
    let immediate = seconds_to_read(watch, changes).await;
    eprintln!(
        "  {changes} changes, transactional {is_txn}: ordered {ordered:.2} s, immediate {immediate:.2} s"
    );
    ordered
}

/// Returns the growth of a store's resident memory per idle watch that it runs, in KiB.
async fn idle_watch_kib() -> f64 {
    let cluster = Cluster::start(&["store.memory=256MiB"]);
    let store = &cluster.stores[0];
    let resident = || store.id().and_then(resident_mib).expect("the store runs");
    let service = WatchClient::connect(format!("http://{}", store.address())).await;
    let service = service.expect("the store listens");
    let start = async |number: usize| {
        let request = WatchRequest {
            prefix: format!("idle/{number}/").into(),
            ..WatchRequest::default()
        };
        let started = service.clone().watch(request).await;
        started.expect("the watch is admitted").into_inner()
    };
    let _first = start(0).await;
    let before = resident();
    let watches: Vec<_> = stream::iter(0..IDLE_WATCHES)
        .map(start)
        .buffered(100)
        .collect()
        .await;
    // Several checkpoints each, so that their polls have allocated all that they need.
    let running = watches.into_iter().map(async |mut watch| {
        for _ in 0..10 {
            watch.message().await.expect("the watch continues");
        }
        watch
    });
    let _watches = futures::future::join_all(running).await;
    (resident() - before) * 1024.0 / IDLE_WATCHES as f64
}

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut results = Vec::new();
    for (kind, is_txn) in [("raw", false), ("transactional", true)] {
        let mut smaller = runtime.block_on(catch_up(is_txn, CHANGES));
        // The first backlog fits into the memtables. Only the second ratio compares two that are read from files.
        for changes in [10 * CHANGES, 100 * CHANGES] {
            let larger = runtime.block_on(catch_up(is_txn, changes));
            let megabytes = changes * VALUE_BYTES / 1_000_000;
            let what =
                format!("ordered catch-up of {megabytes} MB of {kind} changes, against a tenth");
            results.push(Measurement::at_most(what, 12.0, larger / smaller, "×"));
            smaller = larger;
        }
    }
    let what = format!("a store's memory for each of {IDLE_WATCHES} idle gRPC watches");
    results.push(Measurement::at_most(
        what,
        28.0,
        runtime.block_on(idle_watch_kib()),
        "KiB",
    ));
    results
}
