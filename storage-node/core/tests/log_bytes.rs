//! Log compaction by size counts entry bytes, including those of deletions.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::Cluster;
use yadkv_proto::id::{Index, RegionId};
use yadkv_proto::kvrpcpb::{ApiVersion, RawBatchDeleteRequest};
use yadkv_storage_core::config::Config;
use yadkv_storage_core::message::Input;

/// One region whose log is compacted at 64 KiB.
fn cluster() -> Cluster {
    let config = Config {
        log_bytes: 64 << 10,
        ..Config::default()
    };
    let mut cluster = Cluster::with_config(&[""], config);
    while cluster.leader(1).is_none() {
        cluster.tick();
    }
    cluster
}

/// Deletes `keys` keys of 100 bytes and returns the leader's truncated index.
fn begins_after(cluster: &mut Cluster, keys: u32) -> Index {
    let leads = cluster.leader(1).unwrap();
    let delete = RawBatchDeleteRequest {
        context: Some(Box::new(cluster.context(leads, b"0", ApiVersion::V1))),
        keys: (0..keys).map(|key| format!("{key:0100}").into()).collect(),
        ..Default::default()
    };
    cluster.call(leads, delete.into());
    (0..5).for_each(|_| cluster.tick());
    let worker = &cluster.stores[&leads].running.as_ref().unwrap().worker;
    worker.peer(RegionId(1)).unwrap().node().truncated_index()
}

#[test]
fn a_log_of_deletions_is_shortened_by_its_bytes() {
    let mut cluster = cluster();
    let first = begins_after(&mut cluster, 1);
    assert_eq!(begins_after(&mut cluster, 400), first);
    assert!(begins_after(&mut cluster, 400) > first);
}

/// An overestimate would make a slightly lagging replica need a snapshot.
#[test]
fn who_comes_to_lead_does_not_count_what_has_left_its_log() {
    let mut cluster = cluster();
    for _ in 0..10 {
        begins_after(&mut cluster, 700);
    }
    let before = begins_after(&mut cluster, 1);
    let leads = cluster.leader(1).unwrap();
    let mut peers = cluster.region(1).unwrap().peers.into_iter();
    let to = peers.find(|peer| peer.store_id != leads).unwrap();
    let region = RegionId(1);
    cluster.input(leads, Input::TransferLeader { region, to });
    (0..5).for_each(|_| cluster.tick());
    assert_eq!(cluster.leader(1), Some(to.store_id));
    assert_eq!(begins_after(&mut cluster, 1), before);
}
