//! Tests of the published read lease.

use crate::harness::Cluster;
use yadkv_proto::eraftpb::ConfChangeType;
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::Peer;
use yadkv_proto::pdpb::ChangePeer;
use yadkv_storage_core::raftstore::message::{AdminInput, ConfChangeTask, Input};

#[test]
fn lease_survives_a_membership_change() {
    let mut cluster = Cluster::new(&[""]);
    while cluster.leader(1).is_none() {
        cluster.tick();
    }
    cluster.tick();
    let leader = cluster.leader(1).unwrap();
    let learner = ChangePeer {
        peer: Some(Peer {
            id: 1001,
            store_id: 4,
            ..Peer::default()
        }),
        change_type: ConfChangeType::AddLearnerNode as i32,
    };
    let task = ConfChangeTask {
        epoch: cluster.region(1).unwrap().region_epoch.unwrap(),
        changes: vec![learner],
    };
    cluster.input(
        leader,
        Input::Admin(RegionId(1), AdminInput::ChangePeers(task)),
    );
    cluster.settle();
    let worker = &cluster.stores[&leader].running.as_ref().unwrap().worker;
    let view = worker.peer(RegionId(1)).unwrap().view();
    assert_eq!(view.region().peers.len(), 4);
    let delegate = view
        .lease()
        .delegate()
        .expect("it need not wait for a renewal");
    assert!(delegate.covers(cluster.now.moment));
}
