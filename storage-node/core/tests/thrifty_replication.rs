//! Thrifty replication: a saturated worker defers appends to one follower, and its own followers'
//! ticks.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::{Cluster, ResponseSlot};
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::{ApiVersion, RawPutRequest};
use yadkv_storage_core::config::Config;
use yadkv_storage_core::raftstore::message::Input;

/// One key per region.
const KEYS: [&str; 3] = ["a", "b", "c"];

/// Store 1 leads the regions of [`KEYS`], and store 2 a fourth. Store 2 acknowledges before
/// store 3.
fn start_cluster(thrifty_from: usize) -> Cluster {
    start_cluster_with(Config {
        thrifty_from,
        ..Config::default()
    })
}

fn start_cluster_with(config: Config) -> Cluster {
    let mut cluster = Cluster::with_config(&["", "b", "c", "d"], config);
    for (id, store) in [(1, 1), (2, 1), (3, 1), (4, 2)] {
        while cluster.leader(id) != Some(store) {
            let to = cluster.region(id).unwrap().peers[store as usize - 1];
            let region = RegionId(id);
            let leader = cluster.leader(id).unwrap_or(1);
            cluster.input(leader, Input::TransferLeader { region, to });
            cluster.tick();
        }
    }
    cluster.tick();
    cluster
}

fn put(cluster: &mut Cluster, store: u64, key: &'static str) -> ResponseSlot {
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
fn deferred_store(cluster: &mut Cluster, regions: usize) -> Option<u64> {
    let submit = |key: &&'static str| put(cluster, 1, key);
    let responses: Vec<_> = KEYS[..regions].iter().map(submit).collect();
    cluster.settle();
    let last = |store: u64| {
        let worker = &cluster.stores[&store].running.as_ref().unwrap().worker;
        worker.peer(RegionId(1)).unwrap().node().last_index()
    };
    let lacks = |store: &u64| last(*store) < last(1) && !cluster.partitioned.contains(store);
    let deferred_store = [2, 3].into_iter().find(lacks);
    for response in responses {
        assert_eq!(response.take().unwrap().take_region_error(), None);
    }
    cluster.tick();
    deferred_store
}

#[test]
fn slower_store_is_deferred_while_saturated() {
    let mut cluster = start_cluster(3);
    let seen = [2, 2, 3, 3, 3, 2, 2].map(|regions| deferred_store(&mut cluster, regions));
    assert_eq!(seen, [None, None, None, Some(3), Some(3), Some(3), None]);
}

#[test]
fn nothing_is_deferred_if_disabled() {
    let mut cluster = start_cluster(0);
    assert_eq!(
        [3; 3].map(|regions| deferred_store(&mut cluster, regions)),
        [None; 3]
    );
}

#[test]
fn store_that_misses_a_probe_is_deferred_until_the_next() {
    let mut cluster = start_cluster(3);
    cluster.partitioned.insert(2);
    deferred_store(&mut cluster, 3);
    cluster.partitioned.clear();
    let mut seen: Vec<_> = (0..40).map(|_| deferred_store(&mut cluster, 3)).collect();
    assert_eq!(seen[29], Some(2));
    seen.dedup();
    assert!(seen.ends_with(&[Some(2), None, Some(3)]), "{seen:?}");
}

/// Returns the ticks until store 1 compacts the log of the region that it follows.
fn ticks_to_compact(thrifty_from: usize, ticks_before: usize) -> usize {
    let mut cluster = start_cluster_with(Config {
        thrifty_from,
        log_entries: 8,
        ..Config::default()
    });
    let start = |cluster: &Cluster| {
        let worker = &cluster.stores[&1].running.as_ref().unwrap().worker;
        worker.peer(RegionId(4)).unwrap().node().truncated_index()
    };
    for _ in 0..ticks_before {
        deferred_store(&mut cluster, 3);
    }
    let before = start(&cluster);
    for _ in 0..8 {
        put(&mut cluster, 2, "d");
        cluster.settle();
    }
    let is_shorter = |_| {
        deferred_store(&mut cluster, 3);
        start(&cluster) > before
    };
    (0..20).position(is_shorter).expect("the log is compacted")
}

#[test]
fn follower_work_is_delayed_by_at_most_three_ticks() {
    let delay = |before| ticks_to_compact(3, before) - ticks_to_compact(0, before);
    let delays: Vec<_> = (2..14).map(delay).collect();
    assert_eq!(delays.iter().max(), Some(&3), "{delays:?}");
}
