//! Log compaction by size counts entry bytes, including those of deletions.

use crate::harness::Cluster;
use yadkv_proto::id::{Index, RegionId};
use yadkv_proto::kvrpcpb::{ApiVersion, RawBatchDeleteRequest};
use yadkv_storage_core::config::Config;
use yadkv_storage_core::raftstore::message::{AdminInput, Input};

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
fn truncated_after(cluster: &mut Cluster, keys: u32) -> Index {
    let leader = cluster.leader(1).unwrap();
    let delete = RawBatchDeleteRequest {
        context: Some(Box::new(cluster.context(leader, b"0", ApiVersion::V1))),
        keys: (0..keys).map(|key| format!("{key:0100}").into()).collect(),
        ..Default::default()
    };
    cluster.call(leader, delete.into());
    (0..5).for_each(|_| cluster.tick());
    let worker = &cluster.stores[&leader].running.as_ref().unwrap().worker;
    worker.peer(RegionId(1)).unwrap().node().truncated_index()
}

#[test]
fn log_of_deletions_is_compacted_by_size() {
    let mut cluster = cluster();
    let first = truncated_after(&mut cluster, 1);
    assert_eq!(truncated_after(&mut cluster, 400), first);
    assert!(truncated_after(&mut cluster, 400) > first);
}

/// An overestimate would make a slightly lagging replica need a snapshot.
#[test]
fn new_leader_does_not_count_compacted_bytes() {
    let mut cluster = cluster();
    for _ in 0..10 {
        truncated_after(&mut cluster, 700);
    }
    let before = truncated_after(&mut cluster, 1);
    let leader = cluster.leader(1).unwrap();
    let mut peers = cluster.region(1).unwrap().peers.into_iter();
    let to = peers.find(|peer| peer.store_id != leader).unwrap();
    let region = RegionId(1);
    cluster.input(leader, Input::Admin(region, AdminInput::TransferLeader(to)));
    (0..5).for_each(|_| cluster.tick());
    assert_eq!(cluster.leader(1), Some(to.store_id));
    assert_eq!(truncated_after(&mut cluster, 1), before);
}
