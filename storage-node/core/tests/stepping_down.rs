//! A leader steps down while its proposals are in flight.

use crate::harness::{Cluster, ResponseSlot};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::errorpb::Error;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::{ApiVersion, RawPutRequest, SplitRegionRequest};
use yadkv_proto::yadkvpb::{Envelope, LogEntry, RaftMessage};
use yadkv_storage_core::raftstore::message::{Input, LifecycleInput, RegionLookup, TaskResult};

/// The message types of raft-rs.
const APPEND: u32 = 3;
const HEARTBEAT: u32 = 8;
/// The term of the next leader.
const LATER_TERM: u64 = 99;

/// A cluster of one region, and the store that leads it.
fn start_cluster() -> (Cluster, u64) {
    let mut cluster = Cluster::new(&[""]);
    while cluster.leader(1).is_none() {
        cluster.tick();
    }
    cluster.tick();
    let leader = cluster.leader(1).unwrap();
    (cluster, leader)
}

/// Addresses a message from the next leader to the current one.
fn from_next_leader(cluster: &Cluster, leader: u64, mut message: RaftMessage) -> Envelope {
    let region = cluster.region(1).unwrap();
    let peer = |store| {
        region
            .peers
            .iter()
            .find(|peer| peer.store_id == store)
            .copied()
    };
    let (from, to) = (peer(leader % 3 + 1), peer(leader));
    (message.from, message.to) = (from.unwrap().id, to.unwrap().id);
    message.term = LATER_TERM;
    Envelope {
        region_id: 1,
        from,
        to,
        epoch: region.region_epoch,
        message: Some(message),
        ..Default::default()
    }
}

/// Delivers a higher term to the leader without running a round.
fn depose(cluster: &mut Cluster, leader: u64) {
    let heartbeat = RaftMessage {
        kind: HEARTBEAT,
        ..Default::default()
    };
    cluster.input(
        leader,
        Input::Raft(from_next_leader(cluster, leader, heartbeat)),
    );
}

/// Shows the leader that it has been removed, as a lookup does that finds its successors alive.
fn remove(cluster: &mut Cluster, leader: u64) {
    let worker = &cluster.stores[&leader].running.as_ref().unwrap().worker;
    let view = worker.peer(RegionId(1)).unwrap().view().clone();
    let lookup = RegionLookup::of(&view, cluster.now.moment);
    let mut region = view.region().clone();
    region.peers.retain(|peer| peer.store_id != leader);
    region.region_epoch.as_mut().unwrap().conf_ver += 1;
    cluster.input(
        leader,
        Input::Lifecycle(LifecycleInput::Superseded(lookup.clone())),
    );
    cluster.input(
        leader,
        Input::Lifecycle(LifecycleInput::Located(region, lookup.asked)),
    );
}

/// Requests a split and runs the cluster until it is idle.
fn split(cluster: &mut Cluster, leader: u64, key: &'static str) -> ResponseSlot {
    let context = cluster.context(leader, key.as_bytes(), ApiVersion::V1);
    let split = SplitRegionRequest {
        context: Some(Box::new(context)),
        split_keys: vec![key.into()],
        is_raw_kv: true,
        ..Default::default()
    };
    cluster.call(leader, split.into())
}

/// Returns the input that acknowledges the last split report.
fn reported(cluster: &Cluster) -> Input {
    let epoch = cluster.region(1).unwrap().region_epoch.unwrap();
    Input::Task(TaskResult::SplitReported(RegionId(1), epoch.version))
}

#[track_caller]
fn assert_is_split(response: &ResponseSlot) {
    let Some(StoreResponse::SplitRegion(response)) = response.take() else {
        panic!("no response");
    };
    assert_eq!(response.region_error, None);
    assert_eq!(response.regions.len(), 2);
}

#[track_caller]
fn assert_is_unknown(response: &ResponseSlot) {
    let error = response.take().unwrap().take_region_error().unwrap();
    assert!(error.stale_command.is_some(), "{error:?}");
}

/// The report is still in flight, and a caller answered earlier would find the old boundaries in
/// PD.
#[test]
fn a_split_that_was_applied_just_before_waits_for_the_placement_driver() {
    for is_reported in [true, false] {
        let (mut cluster, leader) = start_cluster();
        cluster.acks_splits = false;
        let response = split(&mut cluster, leader, "m");
        depose(&mut cluster, leader);
        cluster.settle();
        assert_eq!(response.take(), None);
        if is_reported {
            cluster.input(leader, reported(&cluster))
        } else {
            (0..3).for_each(|_| cluster.tick())
        }
        assert_is_split(&response);
    }
}

/// After an error, the caller would retry and find that the key is already a boundary.
#[test]
fn committed_split_succeeds_after_stepping_down() {
    for has_made_a_round in [false, true] {
        let (mut cluster, leader) = start_cluster();
        cluster.stalled.insert(leader);
        let response = split(&mut cluster, leader, "m");
        depose(&mut cluster, leader);
        if has_made_a_round {
            cluster.settle();
        }
        assert_eq!(response.take(), None, "it is committed, and not applied");
        cluster.acks_splits = false;
        cluster.unstall(leader);
        assert_eq!(response.take(), None, "the report to PD comes first");
        cluster.input(leader, reported(&cluster));
        assert_is_split(&response);
    }
}

/// The index is committed, but its entry could be another caller's split.
#[test]
fn overwritten_split_has_an_unknown_outcome() {
    let (mut cluster, leader) = start_cluster();
    let worker = &cluster.stores[&leader].running.as_ref().unwrap().worker;
    let node = worker.peer(RegionId(1)).unwrap().node();
    let (last, term) = (node.last_index().0, node.term().0);
    cluster.partitioned.insert(leader);
    let response = split(&mut cluster, leader, "m");
    assert_eq!(response.take(), None);
    let append = RaftMessage {
        kind: APPEND,
        index: last,
        log_term: term,
        entries: vec![LogEntry {
            index: last + 1,
            term: LATER_TERM,
            ..Default::default()
        }],
        ..Default::default()
    };
    let heartbeat = RaftMessage {
        kind: HEARTBEAT,
        commit: last + 1,
        ..Default::default()
    };
    for message in [append, heartbeat] {
        cluster.input(
            leader,
            Input::Raft(from_next_leader(&cluster, leader, message)),
        );
    }
    cluster.settle();
    assert_is_unknown(&response);
}

/// A report has only the regions that its own split made.
#[test]
fn each_split_waits_for_its_own_report() {
    for first in [0, 1] {
        let (mut cluster, leader) = start_cluster();
        cluster.acks_splits = false;
        let splits = ["m", "t"].map(|key| (split(&mut cluster, leader, key), reported(&cluster)));
        let mut splits = Vec::from(splits);
        splits.rotate_left(first);
        for (response, reported) in splits {
            assert_eq!(response.take(), None);
            cluster.input(leader, reported);
            assert_is_split(&response);
        }
    }
}

#[test]
fn removed_peer_responds_to_its_pending_splits() {
    let (mut cluster, leader) = start_cluster();
    cluster.acks_splits = false;
    let applied = split(&mut cluster, leader, "m");
    cluster.stalled.insert(leader);
    let committed = split(&mut cluster, leader, "t");
    assert_eq!((applied.take(), committed.take()), (None, None));
    remove(&mut cluster, leader);
    assert_is_split(&applied);
    assert_is_unknown(&committed);
}

/// The next leader reports it once more.
#[test]
fn a_split_is_counted_once() {
    let (mut cluster, leader) = start_cluster();
    split(&mut cluster, leader, "m");
    cluster.tick();
    cluster.crash(leader);
    while cluster.leader(1).is_none() {
        cluster.tick();
    }
    assert_eq!(cluster.splits, 1);
}

/// Returns the error of a put whose leader is deposed after `exchanges` message exchanges.
fn put_deposed_after(exchanges: usize) -> Option<Error> {
    let (mut cluster, leader) = start_cluster();
    let put = RawPutRequest {
        context: Some(Box::new(cluster.context(leader, b"k", ApiVersion::V1))),
        key: "k".into(),
        value: "v".into(),
        ..Default::default()
    };
    let response = cluster.submit(leader, put.into());
    for _ in 0..exchanges {
        cluster.exchange();
    }
    assert_eq!(response.take(), None);
    depose(&mut cluster, leader);
    cluster.settle();
    // It waits this long to learn the outcome from the next leader.
    cluster.partitioned.insert(leader);
    (0..15).for_each(|_| cluster.tick());
    let error = response.take().unwrap().take_region_error();
    error.map(|error| *error)
}

/// This happens in a leader transfer, where the vote request closely follows the last
/// acknowledgement.
#[test]
fn a_put_that_is_committed_in_the_same_round_is_done() {
    assert_eq!(put_deposed_after(2), None);
}

#[test]
fn unacknowledged_put_has_an_unknown_outcome() {
    assert!(put_deposed_after(1).unwrap().stale_command.is_some());
}
