//! Which follower the leaders of a crowded worker put off, and when.
#![allow(clippy::unwrap_used, missing_docs)]

mod harness;

use harness::Cluster;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::{ApiVersion, RawPutRequest};
use yadkv_storage_core::config::Config;
use yadkv_storage_core::message::Input;

/// One of each region.
const KEYS: [&str; 3] = ["a", "b", "c"];

/// Store 1 leads all regions. Of the others store 2 is the first to answer.
fn led(thrifty_from: usize) -> Cluster {
    let config = Config {
        thrifty_from,
        ..Config::default()
    };
    let mut cluster = Cluster::with_config(&["", "b", "c"], config);
    for id in 1..=3 {
        while cluster.leader(id) != Some(1) {
            let (region, to) = (RegionId(id), cluster.region(id).unwrap().peers[0]);
            let leads = cluster.leader(id).unwrap_or(1);
            cluster.input(leads, Input::TransferLeader { region, to });
            cluster.tick();
        }
    }
    cluster.tick();
    cluster
}

/// A tick with one round of puts into so many regions; the store that was not sent them at once.
fn put_off(cluster: &mut Cluster, regions: usize) -> Option<u64> {
    let submit = |key: &&'static str| {
        let put = RawPutRequest {
            context: Some(Box::new(cluster.context(1, key.as_bytes(), ApiVersion::V1))),
            key: (*key).into(),
            value: "v".into(),
            ..Default::default()
        };
        cluster.submit(1, put.into())
    };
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
