//! Thrifty replication: a saturated worker defers appends to one follower, and its own followers'
//! ticks.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::{Answer, Cluster};
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::{ApiVersion, RawPutRequest};
use yadkv_storage_core::config::Config;
use yadkv_storage_core::message::Input;

/// One key per region.
const KEYS: [&str; 3] = ["a", "b", "c"];

/// Store 1 leads the regions of [`KEYS`], and store 2 a fourth. Store 2 acknowledges before
/// store 3.
fn led(thrifty_from: usize) -> Cluster {
    led_with(Config {
        thrifty_from,
        ..Config::default()
    })
}

fn led_with(config: Config) -> Cluster {
    let mut cluster = Cluster::with_config(&["", "b", "c", "d"], config);
    for (id, store) in [(1, 1), (2, 1), (3, 1), (4, 2)] {
        while cluster.leader(id) != Some(store) {
            let to = cluster.region(id).unwrap().peers[store as usize - 1];
            let region = RegionId(id);
            let leads = cluster.leader(id).unwrap_or(1);
            cluster.input(leads, Input::TransferLeader { region, to });
            cluster.tick();
        }
    }
    cluster.tick();
    cluster
}

fn put(cluster: &mut Cluster, store: u64, key: &'static str) -> Answer {
    let put = RawPutRequest {
        context: Some(Box::new(cluster.context(
            store,
            key.as_bytes(),
            ApiVersion::V1,
        ))),
        key: key.into(),
        value: "v".into(),
        ..Default::default()
    };
    cluster.submit(store, put.into())
}

/// Writes to `regions` regions in one round and ticks. Returns the store whose appends were
/// deferred.
fn put_off(cluster: &mut Cluster, regions: usize) -> Option<u64> {
    let submit = |key: &&'static str| put(cluster, 1, key);
    let answers: Vec<_> = KEYS[..regions].iter().map(submit).collect();
    cluster.settle();
    let last = |store: u64| {
        let worker = &cluster.stores[&store].running.as_ref().unwrap().worker;
        worker.peer(RegionId(1)).unwrap().node().last_index()
    };
    let lacks = |store: &u64| last(*store) < last(1) && !cluster.cut.contains(store);
    let put_off = [2, 3].into_iter().find(lacks);
    for answer in answers {
        assert_eq!(answer.take().unwrap().take_region_error(), None);
    }
    cluster.tick();
    put_off
}

#[test]
fn the_slower_store_is_put_off_while_rounds_are_crowded() {
    let mut cluster = led(3);
    let seen = [2, 2, 3, 3, 3, 2, 2].map(|regions| put_off(&mut cluster, regions));
    assert_eq!(seen, [None, None, None, Some(3), Some(3), Some(3), None]);
}

#[test]
fn nobody_is_if_that_is_turned_off() {
    let mut cluster = led(0);
    assert_eq!(
        [3; 3].map(|regions| put_off(&mut cluster, regions)),
        [None; 3]
    );
}

#[test]
fn who_was_silent_in_a_race_is_put_off_until_the_next() {
    let mut cluster = led(3);
    cluster.cut.insert(2);
    put_off(&mut cluster, 3);
    cluster.cut.clear();
    let mut seen: Vec<_> = (0..40).map(|_| put_off(&mut cluster, 3)).collect();
    assert_eq!(seen[29], Some(2));
    seen.dedup();
    assert!(seen.ends_with(&[Some(2), None, Some(3)]), "{seen:?}");
}

/// Returns the ticks until store 1 compacts the log of the region that it follows.
fn ticks_to_shorten(thrifty_from: usize, ticks_before: usize) -> usize {
    let mut cluster = led_with(Config {
        thrifty_from,
        log_entries: 8,
        ..Config::default()
    });
    let start = |cluster: &Cluster| {
        let worker = &cluster.stores[&1].running.as_ref().unwrap().worker;
        worker.peer(RegionId(4)).unwrap().node().truncated_index()
    };
    for _ in 0..ticks_before {
        put_off(&mut cluster, 3);
    }
    let before = start(&cluster);
    for _ in 0..8 {
        put(&mut cluster, 2, "d");
        cluster.settle();
    }
    let is_shorter = |_| {
        put_off(&mut cluster, 3);
        start(&cluster) > before
    };
    (0..20).position(is_shorter).expect("the log is compacted")
}

#[test]
fn its_own_followers_wait_for_three_ticks_at_most() {
    let delay = |before| ticks_to_shorten(3, before) - ticks_to_shorten(0, before);
    let delays: Vec<_> = (2..14).map(delay).collect();
    assert_eq!(delays.iter().max(), Some(&3), "{delays:?}");
}
