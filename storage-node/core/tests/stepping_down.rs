//! A leader that loses its office while something that it proposed is under way.
#![allow(clippy::unwrap_used, missing_docs)]

mod harness;

use harness::Cluster;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::errorpb::Error;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::{ApiVersion, RawPutRequest, SplitRegionRequest};
use yadkv_proto::yadkvpb::{Envelope, RaftMessage};
use yadkv_storage_core::message::Input;

/// raft-rs's number.
const HEARTBEAT: u32 = 8;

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

/// The leader hears of a later term, and has made no round since.
fn depose(cluster: &mut Cluster, leads: u64) {
    let region = cluster.region(1).unwrap();
    let peer = |store| {
        region
            .peers
            .iter()
            .find(|peer| peer.store_id == store)
            .copied()
    };
    let (from, to) = (peer(leads % 3 + 1), peer(leads));
    let message = RaftMessage {
        kind: HEARTBEAT,
        from: from.unwrap().id,
        to: to.unwrap().id,
        term: 99,
        ..Default::default()
    };
    let heartbeat = Envelope {
        region_id: 1,
        from,
        to,
        epoch: region.region_epoch,
        message: Some(message),
        ..Default::default()
    };
    cluster.input(leads, Input::Raft(heartbeat));
}

fn split(cluster: &Cluster, leads: u64) -> StoreRequest {
    let split = SplitRegionRequest {
        context: Some(Box::new(cluster.context(leads, b"m", ApiVersion::V1))),
        split_keys: vec!["m".into()],
        is_raw_kv: true,
        ..Default::default()
    };
    split.into()
}

/// Its report is under way whoever leads, and a caller who is answered before finds the old borders in the map.
#[test]
fn a_split_that_was_applied_just_before_waits_for_the_placement_driver() {
    for is_reported in [true, false] {
        let (mut cluster, leads) = led();
        cluster.driver = false;
        let answer = cluster.call(leads, split(&cluster, leads));
        depose(&mut cluster, leads);
        cluster.settle();
        assert_eq!(answer.take(), None);
        match is_reported {
            true => cluster.input(leads, Input::SplitReported(RegionId(1))),
            false => (0..3).for_each(|_| cluster.tick()),
        }
        let Some(StoreResponse::SplitRegion(answer)) = answer.take() else {
            panic!("no answer");
        };
        assert_eq!(answer.regions.len(), 2);
    }
}

/// Told that nothing has happened, its caller asks again, and hears that the key is a border already.
#[test]
fn a_split_that_is_applied_just_after_is_no_refusal() {
    let (mut cluster, leads) = led();
    cluster.stalled.insert(leads);
    let answer = cluster.call(leads, split(&cluster, leads));
    assert_eq!(answer.take(), None, "it is committed, and not applied");
    depose(&mut cluster, leads);
    cluster.driver = false;
    cluster.unstall(leads);
    assert_eq!(answer.take(), None, "the placement driver is told first");
    cluster.input(leads, Input::SplitReported(RegionId(1)));
    let Some(StoreResponse::SplitRegion(answer)) = answer.take() else {
        panic!("no answer");
    };
    assert_eq!(answer.region_error, None);
    assert_eq!(answer.regions.len(), 2);
}

/// The next leader reports it once more.
#[test]
fn a_split_is_counted_once() {
    let (mut cluster, leads) = led();
    cluster.call(leads, split(&cluster, leads));
    cluster.tick();
    cluster.crash(leads);
    while cluster.leader(1).is_none() {
        cluster.tick();
    }
    assert_eq!(cluster.splits, 1);
}

/// What a put is told whose leader is deposed after so many ways over the network.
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
    let error = answer.take().unwrap().take_region_error();
    error.map(|error| *error)
}

/// As in a transfer, where the request for a vote is close behind the last acknowledgement.
#[test]
fn a_put_that_is_committed_in_the_same_round_is_done() {
    assert_eq!(put_deposed_after(2), None);
}

#[test]
fn a_put_that_nobody_has_acknowledged_is_unknown() {
    assert!(put_deposed_after(1).unwrap().stale_command.is_some());
}
