//! A leader steps down while its proposals are in flight.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::{Answer, Cluster};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::errorpb::Error;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::{ApiVersion, RawPutRequest, SplitRegionRequest};
use yadkv_proto::yadkvpb::{Envelope, LogEntry, RaftMessage};
use yadkv_storage_core::message::Input;

/// The message types of raft-rs.
const APPEND: u32 = 3;
const HEARTBEAT: u32 = 8;
/// The term of the next leader.
const LATER_TERM: u64 = 99;

/// A cluster of one region, and the store that leads it.
fn led() -> (Cluster, u64) {
    let mut cluster = Cluster::new(&[""]);
    while cluster.leader(1).is_none() {
        cluster.tick();
    }
    cluster.tick();
    let leads = cluster.leader(1).unwrap();
    (cluster, leads)
}

/// Addresses a message from the next leader to the current one.
fn from_the_next(cluster: &Cluster, leads: u64, mut message: RaftMessage) -> Envelope {
    let region = cluster.region(1).unwrap();
    let peer = |store| {
        region
            .peers
            .iter()
            .find(|peer| peer.store_id == store)
            .copied()
    };
    let (from, to) = (peer(leads % 3 + 1), peer(leads));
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
fn depose(cluster: &mut Cluster, leads: u64) {
    let heartbeat = RaftMessage {
        kind: HEARTBEAT,
        ..Default::default()
    };
    cluster.input(leads, Input::Raft(from_the_next(cluster, leads, heartbeat)));
}

/// Notifies the leader that it has been removed.
fn remove(cluster: &mut Cluster, leads: u64) {
    let mut gone = from_the_next(cluster, leads, RaftMessage::default());
    (gone.message, gone.gone) = (None, true);
    gone.epoch.as_mut().unwrap().conf_ver += 1;
    cluster.input(leads, Input::Raft(gone));
}

/// Requests a split and runs the cluster until it is idle.
fn split(cluster: &mut Cluster, leads: u64, key: &'static str) -> Answer {
    let context = cluster.context(leads, key.as_bytes(), ApiVersion::V1);
    let split = SplitRegionRequest {
        context: Some(Box::new(context)),
        split_keys: vec![key.into()],
        is_raw_kv: true,
        ..Default::default()
    };
    cluster.call(leads, split.into())
}

/// Returns the input that acknowledges the last split report.
fn reported(cluster: &Cluster) -> Input {
    let epoch = cluster.region(1).unwrap().region_epoch.unwrap();
    Input::SplitReported(RegionId(1), epoch.version)
}

#[track_caller]
fn assert_is_cut(answer: &Answer) {
    let Some(StoreResponse::SplitRegion(answer)) = answer.take() else {
        panic!("no response");
    };
    assert_eq!(answer.region_error, None);
    assert_eq!(answer.regions.len(), 2);
}

#[track_caller]
fn assert_is_unknown(answer: &Answer) {
    let error = answer.take().unwrap().take_region_error().unwrap();
    assert!(error.stale_command.is_some(), "{error:?}");
}

/// The report is still in flight, and a caller answered earlier would find the old boundaries in
/// PD.
#[test]
fn a_split_that_was_applied_just_before_waits_for_the_placement_driver() {
    for is_reported in [true, false] {
        let (mut cluster, leads) = led();
        cluster.driver = false;
        let answer = split(&mut cluster, leads, "m");
        depose(&mut cluster, leads);
        cluster.settle();
        assert_eq!(answer.take(), None);
        match is_reported {
            true => cluster.input(leads, reported(&cluster)),
            false => (0..3).for_each(|_| cluster.tick()),
        }
        assert_is_cut(&answer);
    }
}

/// After an error, the caller would retry and find that the key is already a boundary.
#[test]
fn a_split_that_is_committed_and_applied_after_is_no_refusal() {
    for has_made_a_round in [false, true] {
        let (mut cluster, leads) = led();
        cluster.stalled.insert(leads);
        let answer = split(&mut cluster, leads, "m");
        depose(&mut cluster, leads);
        if has_made_a_round {
            cluster.settle();
        }
        assert_eq!(answer.take(), None, "it is committed, and not applied");
        cluster.driver = false;
        cluster.unstall(leads);
        assert_eq!(answer.take(), None, "the report to PD comes first");
        cluster.input(leads, reported(&cluster));
        assert_is_cut(&answer);
    }
}

/// The index is committed, but its entry could be another caller's split.
#[test]
fn a_split_whose_place_the_next_leader_has_taken_is_unknown() {
    let (mut cluster, leads) = led();
    let worker = &cluster.stores[&leads].running.as_ref().unwrap().worker;
    let node = worker.peer(RegionId(1)).unwrap().node();
    let (last, term) = (node.last_index().0, node.term().0);
    cluster.cut.insert(leads);
    let answer = split(&mut cluster, leads, "m");
    assert_eq!(answer.take(), None);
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
        cluster.input(leads, Input::Raft(from_the_next(&cluster, leads, message)));
    }
    cluster.settle();
    assert_is_unknown(&answer);
}

/// A report has only the regions that its own split made.
#[test]
fn each_split_waits_for_its_own_report() {
    for first in [0, 1] {
        let (mut cluster, leads) = led();
        cluster.driver = false;
        let cuts = ["m", "t"].map(|key| (split(&mut cluster, leads, key), reported(&cluster)));
        let mut cuts = Vec::from(cuts);
        cuts.rotate_left(first);
        for (answer, reported) in cuts {
            assert_eq!(answer.take(), None);
            cluster.input(leads, reported);
            assert_is_cut(&answer);
        }
    }
}

#[test]
fn a_replica_that_ends_says_what_it_knows_of_its_splits() {
    let (mut cluster, leads) = led();
    cluster.driver = false;
    let applied = split(&mut cluster, leads, "m");
    cluster.stalled.insert(leads);
    let committed = split(&mut cluster, leads, "t");
    assert_eq!((applied.take(), committed.take()), (None, None));
    remove(&mut cluster, leads);
    assert_is_cut(&applied);
    assert_is_unknown(&committed);
}

/// The next leader reports it once more.
#[test]
fn a_split_is_counted_once() {
    let (mut cluster, leads) = led();
    split(&mut cluster, leads, "m");
    cluster.tick();
    cluster.crash(leads);
    while cluster.leader(1).is_none() {
        cluster.tick();
    }
    assert_eq!(cluster.splits, 1);
}

/// Returns the error of a put whose leader is deposed after `exchanges` message exchanges.
fn put_deposed_after(ways: usize) -> Option<Error> {
    let (mut cluster, leads) = led();
    let put = RawPutRequest {
        context: Some(Box::new(cluster.context(leads, b"k", ApiVersion::V1))),
        key: "k".into(),
        value: "v".into(),
        ..Default::default()
    };
    let answer = cluster.submit(leads, put.into());
    for _ in 0..ways {
        cluster.exchange();
    }
    assert_eq!(answer.take(), None);
    depose(&mut cluster, leads);
    cluster.settle();
    // It waits this long to learn the outcome from the next leader.
    cluster.cut.insert(leads);
    (0..15).for_each(|_| cluster.tick());
    let error = answer.take().unwrap().take_region_error();
    error.map(|error| *error)
}

/// This happens in a leader transfer, where the vote request closely follows the last
/// acknowledgement.
#[test]
fn a_put_that_is_committed_in_the_same_round_is_done() {
    assert_eq!(put_deposed_after(2), None);
}

#[test]
fn a_put_that_nobody_has_acknowledged_is_unknown() {
    assert!(put_deposed_after(1).unwrap().stale_command.is_some());
}
