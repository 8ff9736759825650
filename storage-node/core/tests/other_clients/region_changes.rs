//! Requests that wait for a thread while their region changes its membership and then splits, and the
//! transactional state that such changes carry over.

use crate::harness::{Cluster, ResponseSlot, Running};
use crate::other_clients::{key, response, ts};
use yadkv_proto::eraftpb::ConfChangeType;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::*;
use yadkv_proto::metapb::Peer;
use yadkv_proto::pdpb::ChangePeer;
use yadkv_storage_core::raftstore::message::{AdminInput, ConfChangeTask, Input};
use yadkv_storage_core::raftstore::read::ConfirmedRead;
use yadkv_storage_core::request::responder::{Kind, Responder};
use yadkv_storage_core::txn::scheduler::Scheduler;

fn leader(cluster: &Cluster) -> &Running {
    let store = &cluster.stores[&cluster.leader(1).unwrap()];
    store.running.as_ref().unwrap()
}

fn add_learner(cluster: &mut Cluster) {
    let learner = Peer {
        id: 1000,
        store_id: 4,
        ..Default::default()
    };
    let task = ConfChangeTask {
        epoch: cluster.region(1).unwrap().region_epoch.unwrap(),
        changes: vec![ChangePeer {
            peer: Some(learner),
            change_type: ConfChangeType::AddLearnerNode as i32,
        }],
    };
    let store = cluster.leader(1).unwrap();
    cluster.input(
        store,
        Input::Admin(RegionId(1), AdminInput::ChangePeers(task)),
    );
    cluster.settle();
    assert_eq!(cluster.region(1).unwrap().peers.len(), 4);
}

fn split(cluster: &mut Cluster) {
    let done: SplitRegionResponse = cluster.ask(SplitRegionRequest {
        context: cluster.route("a"),
        split_keys: vec![key("f")],
        ..Default::default()
    });
    assert_eq!((done.region_error, done.regions.len()), (None, 2));
}

#[test]
fn a_delayed_lock_request_does_not_wait_in_the_queue_of_the_old_range() {
    let mut cluster = Cluster::of_two_regions();
    cluster.lock(ts(0), "a", "a");
    let request = PessimisticLockRequest {
        wait_timeout: 500,
        ..cluster.lock_request(ts(1), "a", "a")
    };
    let pending = cluster.submit(cluster.leader(1).unwrap(), request.into());
    let delayed = leader(&cluster).commands.next().unwrap();
    add_learner(&mut cluster);
    split(&mut cluster);
    leader(&cluster).commands.schedule(delayed);
    cluster.ticks(10);
    let error = response::<PessimisticLockResponse>(&pending).region_error;
    assert!(error.unwrap().epoch_not_match.is_some());
}

/// Another store may lead the new region by then, so the local data proves nothing.
#[test]
fn a_delayed_read_is_not_served_for_the_old_range() {
    let mut cluster = Cluster::of_two_regions();
    let pending = ResponseSlot::default();
    let slot = pending.0.clone();
    let reply = Box::new(move |response| *slot.lock().unwrap() = Some(response));
    let request = GetRequest {
        context: cluster.route("a"),
        key: key("a"),
        version: ts(0),
        ..Default::default()
    };
    let peer = leader(&cluster).worker.peer(RegionId(1)).unwrap();
    let delayed = ConfirmedRead {
        view: peer.view().clone(),
        leader_term: Some(peer.node().term()),
        request: request.into(),
        responder: Responder::new(Kind::KvGet, reply),
    };
    add_learner(&mut cluster);
    split(&mut cluster);
    let engine = cluster.stores[&cluster.leader(1).unwrap()].kv.clone();
    delayed.serve(&(std::sync::Arc::new(engine) as _));
    let error = response::<GetResponse>(&pending).region_error;
    assert!(error.unwrap().epoch_not_match.is_some());
}

#[test]
fn a_membership_change_keeps_the_queue_of_the_lock_resolver() {
    let mut cluster = Cluster::of_two_regions();
    cluster.prewrite(PrewriteRequest {
        use_async_commit: true,
        ..cluster.prewrite_request(ts(0), "z", "a")
    });
    cluster.send(ResolveLockRequest {
        context: cluster.route("a"),
        start_version: ts(0),
        ..Default::default()
    });
    add_learner(&mut cluster);
    assert_eq!(cluster.handed_to_resolver("a").len(), 1);
}

#[test]
fn a_split_divides_the_garbage_estimate_and_leaves_no_part_without() {
    for (overwrites, share) in [(0, 0), (1, 1), (8, 4)] {
        let mut cluster = Cluster::of_two_regions();
        for round in 0..=overwrites {
            cluster.prewrite(cluster.prewrite_request(ts(2 * round), "a", "a"));
            cluster.commit(ts(2 * round), ts(2 * round + 1), &["a"]);
        }
        split(&mut cluster);
        let views = leader(&cluster).dispatcher.store_state.regions.all();
        let parts = views.iter().filter(|view| view.id() != RegionId(2));
        let estimates: Vec<u64> = parts.map(|view| view.applied().garbage()).collect();
        assert_eq!(estimates, [share, share], "{overwrites} overwrites");
    }
}
