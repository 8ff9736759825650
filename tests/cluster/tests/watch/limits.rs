//! Stalled consumers, and watches beyond a limit.

use crate::watch::fixture::{assert_contains, commit, metric, shared};
use crate::watch::service::call;
use futures::{StreamExt, stream};
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_client::watch::{Cursor, Event};
use yadkv_client::{ScanOptions, Timestamp};
use yadkv_proto::feedpb::feed_client::FeedClient;
use yadkv_proto::feedpb::{PollRequest, Subscription};
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::watch::{Mirror, next};
use yadkv_test_kit::{Cluster, random_value};

#[tokio::test(flavor = "multi_thread")]
async fn stalled_consumers_hold_bounded_memory_and_catch_up() {
    // Six times the queue of a watch, and more than the buffer of ordered mode.
    const PUTS: usize = 1536;
    let cluster = Cluster::start(&[]);
    let raw = connect(&cluster).await.raw();
    let mut watch = raw.watch_prefix("k").ordered().await.unwrap();
    let mut remote = call(&cluster.stores[0], |request| request.prefix = "k".into())
        .await
        .unwrap();
    for number in 0..PUTS {
        raw.put(
            format!("k{}", number % 50),
            random_value(number as u64, 64 << 10),
        )
        .await
        .unwrap();
    }
    wait_for("both queues overflow", async || {
        (metric(&cluster, "watch_overflows_total") >= 2.0).then_some(())
    })
    .await;
    assert!(metric(&cluster, "watch_queued_bytes") < f64::from(33 << 20));
    let mut mirror = Mirror::default();
    mirror
        .reach(
            &mut watch,
            &raw.scan_all("k", "l", ScanOptions::default())
                .await
                .unwrap(),
        )
        .await;
    assert_eq!(mirror.puts, PUTS);
    let mut stamps = BTreeSet::new();
    while stamps.len() < PUTS {
        stamps.extend(
            remote
                .message()
                .await
                .unwrap()
                .unwrap()
                .events
                .iter()
                .map(|event| event.timestamp),
        );
    }
    drop((watch, remote));
    wait_for("the store forgets the watch", async || {
        (metric(&cluster, "watches") == 0.0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_watches_are_refused_with_their_cause() {
    let (_cluster, client) = shared().await;
    let (raw, all) = (client.raw(), client.raw().watch("", ""));
    let future = Cursor::new(client.cluster_id(), Timestamp::from_version(u64::MAX));
    for (watch, cause) in [
        (raw.watch("b", "a"), "reversed"),
        (raw.watch_prefix(vec![b'k'; 9000]), "8 KiB"),
        (all.clone().with_previous(), "no previous values"),
        (
            all.clone().checkpoint_interval(Duration::ZERO),
            "between 10 ms and 1 s",
        ),
        (all.after(future), "in the future"),
        (
            client.transactions().watch("", "").live_only(),
            "only raw watches",
        ),
    ] {
        assert_contains(watch.await.err().unwrap(), cause);
    }
    let mut watch = client
        .transactions()
        .watch_prefix("large")
        .ordered()
        .buffer_bytes(1000)
        .await
        .unwrap();
    commit(&client, "large", vec![0; 2000]).await;
    loop {
        match next(&mut watch).await {
            Ok(event) => assert!(matches!(event, Event::Checkpoint(_))),
            Err(error) => break assert_contains(error, "exceed the buffer"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_refuses_more_than_ten_thousand_watches() {
    let cluster = Cluster::start(&[]);
    let cluster_id = connect(&cluster).await.cluster_id();
    let feed = FeedClient::connect(format!("http://{}", cluster.stores[0].address()))
        .await
        .unwrap();
    // The subscription names no region, so the store responds at once.
    let open = async |session| {
        let request = PollRequest {
            cluster_id,
            session,
            interval_ms: 1000,
            subscribe: vec![Subscription::default()],
            ..PollRequest::default()
        };
        feed.clone()
            .poll(request)
            .await
            .unwrap()
            .into_inner()
            .refusal
    };
    let refusals: String = stream::iter(0..10_000)
        .map(&open)
        .buffer_unordered(200)
        .collect()
        .await;
    assert_eq!(refusals, "");
    assert_contains(open(10_000).await, "at most 10000 watches");
}
