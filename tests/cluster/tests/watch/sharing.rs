//! Many watchers of the same keys.

use crate::watch::fixture::{commit, commit_many, lock_all, metric, numbered};
use crate::watch::remote::RemoteCache;
use crate::watch::service::call;
use futures::future::join_all;
use std::time::Duration;
use yadkv_client::watch::Event;
use yadkv_client::{Api, Client, Options};
use yadkv_proto::watchpb::WatchRequest;
use yadkv_proto::watchpb::watch_client::WatchClient;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::watch::next;
use yadkv_test_kit::{Cluster, http, random_value};

const WATCHERS: usize = 20;

/// Returns the number of times that PD's members have served a method.
fn pd_calls(cluster: &Cluster, call: &str) -> u64 {
    let name = format!("yadkv_pd_request_seconds_count{{call=\"{call}\"}} ");
    let of_member = |address: &String| {
        let (_, metrics) = http::page(address, "/metrics").unwrap();
        let count = metrics.lines().find_map(|line| line.strip_prefix(&name));
        count.map_or(0, |count| count.parse().unwrap())
    };
    cluster.endpoints.iter().map(of_member).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn twenty_caches_share_the_changes_during_their_snapshots() {
    const KEYS: usize = 1200;
    const CHANGES: usize = 800;
    let cluster = Cluster::start(&[]);
    let client = connect(&cluster).await;
    let write = async |count: usize| {
        for numbers in Vec::from_iter(0..count).chunks(50) {
            let pairs = numbers
                .iter()
                .map(|number| (numbered(*number), random_value(*number as u64, 10_000)));
            client.raw().batch_put(pairs).await.unwrap();
        }
    };
    write(KEYS).await;
    let mut caches =
        join_all((0..WATCHERS).map(|_| RemoteCache::start(&cluster.stores[0], false))).await;
    join_all(caches.iter_mut().map(|cache| cache.read_puts(1))).await;
    // Twenty copies of these would be twice the store's limit.
    write(CHANGES).await;
    let end = client.timestamp().await.unwrap().version();
    join_all(caches.iter_mut().map(|cache| cache.reach(end))).await;
    for cache in caches {
        assert_eq!((cache.keys.len(), cache.resets), (KEYS, 1));
        assert!(cache.puts <= KEYS + CHANGES, "{} puts", cache.puts);
    }
    assert_eq!(metric(&cluster, "watch_overflows_total"), 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_watchers_of_a_region_share_its_locks() {
    let cluster = Cluster::start(&["schedule.balance_leaders=false"]);
    let client = connect(&cluster).await;
    let transactions = client.transactions();
    let starts =
        (0..WATCHERS).map(|number| transactions.watch(numbered(number), "m").into_future());
    let mut watches = join_all(starts).await;
    let keys: Vec<_> = (0..40_000).map(numbered).collect();
    lock_all(&client, &keys, Duration::from_secs(600)).await;
    commit(&client, "l", "after the locks").await;
    for watch in &mut watches {
        let watch = watch.as_mut().unwrap();
        while !matches!(next(watch).await.unwrap(), Event::Put { .. }) {}
    }
    let bytes = wait_for("the locks are counted", async || {
        Some(metric(&cluster, "watch_queued_bytes")).filter(|bytes| *bytes > 4e6)
    })
    .await;
    assert!(bytes < 8e6, "{bytes} bytes");
    assert_eq!(metric(&cluster, "watch_overflows_total"), 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_store_serves_two_thousand_idle_watches_over_grpc() {
    let cluster = Cluster::start(&["store.memory=256MiB"]);
    cluster.ctl(&["keyspace", "create", "idle"]);
    let api = Api::V2 {
        keyspace: "idle".into(),
    };
    let client = Client::connect(
        &cluster.endpoints,
        Options {
            api,
            ..Options::default()
        },
    );
    let raw = client.await.unwrap().raw();
    let service = WatchClient::connect(format!("http://{}", cluster.stores[0].address()))
        .await
        .unwrap();
    let start = async |number: usize| {
        let request = WatchRequest {
            keyspace: "idle".into(),
            prefix: numbered(number).into(),
            ordered: number.is_multiple_of(100),
            ..WatchRequest::default()
        };
        service.clone().watch(request).await.unwrap().into_inner()
    };
    // All start at once, as they do after their store has restarted.
    let watches = join_all((0..2000).map(start)).await;
    raw.batch_put((0..2000).map(|number| (numbered(number), "1")))
        .await
        .unwrap();
    let reading = watches
        .into_iter()
        .enumerate()
        .map(async |(number, mut watch)| {
            let event = wait_for("the put arrives", async || {
                watch.message().await.unwrap()?.events.pop()
            })
            .await;
            assert_eq!(event.key, numbered(number));
        });
    join_all(reading).await;
    for call in ["GetStore", "LoadKeyspace"] {
        let served = pd_calls(&cluster, call);
        assert!(
            (1..200).contains(&served),
            "PD has served {call} {served} times"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ordered_watches_take_turns_with_the_memory_for_a_large_transaction() {
    // Together they need more than the store's 80 MiB.
    const WATCHES: usize = 40;
    const KEYS: usize = 300;
    let cluster = Cluster::start(&[]);
    let client = connect(&cluster).await;
    let start = async |_| {
        let called = call(&cluster.stores[0], |request| {
            request.prefix = "k".into();
            request.transactional = true;
            request.ordered = true;
        });
        called.await.unwrap()
    };
    let watches = join_all((0..WATCHES).map(start)).await;
    commit_many(&client, 0..KEYS, 10_000, KEYS).await;
    let reading = watches.into_iter().map(async |mut watch| {
        let mut puts = 0;
        wait_for("the transaction arrives", async || {
            puts += watch.message().await.unwrap()?.events.len();
            (puts == KEYS).then_some(())
        })
        .await;
    });
    join_all(reading).await;
}
