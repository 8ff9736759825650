//! Mirrors all groups through an ordered watch, which restarts from its cursor or from a new snapshot.
//!
//! At every checkpoint the mirror must have exact bank totals, and equal a scan at that timestamp.

use crate::mixed_clients::coverage::Event;
use crate::mixed_clients::history::{INITIAL_BALANCE, Value};
use crate::mixed_clients::run::{CALL_LIMIT, Run, block_on, within};
use futures::TryStreamExt;
use std::time::{Duration, Instant};
use yadkv_client::{Client, Options, ScanOptions, Timestamp};
use yadkv_test_kit::random::Random;
use yadkv_test_kit::watch::Mirror;

const START: &str = "group/";
const END: &str = "group0";

/// Runs until a checkpoint has passed the last commit of the stopped run.
pub(crate) fn mirror_groups(run: &Run) {
    let (mut mirror, mut random) = (Mirror::default(), Random::new(run.seed));
    while !is_done(run, &mirror) {
        if random.chance(100) {
            mirror = Mirror::default();
        }
        block_on(follow(run, &mut mirror, random.millis(1000, 12_000)));
    }
}

fn is_done(run: &Run, mirror: &Mirror) -> bool {
    run.is_stopped()
        && mirror
            .cursor
            .is_some_and(|cursor| cursor.timestamp().version() >= run.state().acknowledged)
}

async fn follow(run: &Run, mirror: &mut Mirror, time: Duration) {
    let options = Options {
        timeout: CALL_LIMIT,
        ..Options::default()
    };
    let client = Client::connect(&run.target.endpoints, options)
        .await
        .unwrap();
    run.count(
        mirror
            .cursor
            .map_or(Event::WatchSnapshot, |_| Event::WatchResumed),
    );
    let watch = client
        .transactions()
        .watch(START, END)
        .after(mirror.cursor)
        .with_snapshot()
        .ordered();
    let (mut watch, began) = (
        watch
            .checkpoint_interval(Duration::from_secs(1))
            .await
            .unwrap(),
        Instant::now(),
    );
    while began.elapsed() < time && !is_done(run, mirror) {
        let timestamp = mirror.advance(&mut watch).await.timestamp();
        verify(&client, mirror, timestamp).await;
        run.count(Event::CheckpointVerified);
    }
}

async fn verify(client: &Client, mirror: &Mirror, timestamp: Timestamp) {
    assert_eq!(mirror.resets, 0, "the history must exist");
    let gains = mirror
        .data
        .values()
        .map(|text| Value::parse(str::from_utf8(text).unwrap()).balance - INITIAL_BALANCE);
    assert_eq!(gains.sum::<i64>(), 0, "the bank total at {timestamp:?}");
    // A read from the leaders would keep them from hibernating.
    let scan =
        client
            .transactions()
            .snapshot(timestamp)
            .stale()
            .scan(START, END, ScanOptions::default());
    let scanned: Vec<_> = within(CALL_LIMIT, "the watcher's scan", scan.try_collect())
        .await
        .unwrap();
    let wrong = scanned
        .iter()
        .find(|pair| mirror.data.get(&pair.key) != Some(&pair.value));
    assert!(
        mirror.equals(&scanned),
        "the mirror differs at {timestamp:?}: {wrong:?}"
    );
}
