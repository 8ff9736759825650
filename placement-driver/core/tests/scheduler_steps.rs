//! With many regions, the scheduler works in steps and requests are served in between.

use crate::harness::Harness;
use yadkv_placement_core::{Input, Member};
use yadkv_proto::api::PdResponse;
use yadkv_proto::metapb::{Peer, Region, RegionEpoch, Store};
use yadkv_proto::pdpb::{
    AllocIdRequest, GetRegionByIdRequest, GetRegionRequest, ReportBatchSplitRequest,
};

const REPORTS: u64 = 10;
const PARTS: u64 = 500;

fn ids(harness: &mut Harness, leader: u64, count: u64) -> u64 {
    let request = AllocIdRequest {
        header: harness.header(),
        count: count as u32,
    };
    let Ok(PdResponse::AllocId(ids)) = harness.call(leader, request) else {
        panic!("the leader allocates ids");
    };
    ids.id
}

/// Starts a cluster with one store and thousands of regions.
fn large() -> (Harness, u64) {
    let mut harness = Harness::new(1, 1);
    harness.config.bootstrap.stores = 1;
    harness.start_all();
    let leader = harness.await_leader();
    let store_id = ids(&mut harness, leader, 1);
    let put = harness.registration(Store {
        id: store_id,
        address: "store1:20160".into(),
        ..Store::default()
    });
    harness.call(leader, put).unwrap();
    harness.run(1000);
    let first = GetRegionRequest {
        header: harness.header(),
        ..GetRegionRequest::default()
    };
    let Ok(PdResponse::GetRegion(first)) = harness.call(leader, first) else {
        panic!("there are regions");
    };
    let mut rest = first.region.unwrap();
    for report in 0..REPORTS {
        let id = ids(&mut harness, leader, 2 * PARTS);
        let epoch = RegionEpoch {
            conf_ver: 1,
            version: 1 + (report + 1) * PARTS,
        };
        let boundary = |number: u64| format!("a{:06}", report * PARTS + number);
        let mut regions = Vec::new();
        for number in 0..PARTS {
            regions.push(Region {
                id: id + 2 * number,
                start_key: rest.start_key.clone(),
                end_key: boundary(number).into(),
                region_epoch: Some(epoch),
                peers: vec![Peer {
                    id: id + 2 * number + 1,
                    store_id,
                    ..Peer::default()
                }],
                ..Region::default()
            });
            rest.start_key = boundary(number).into();
        }
        rest.region_epoch = Some(epoch);
        regions.push(rest.clone());
        let header = harness.header();
        let reported = harness.call(leader, ReportBatchSplitRequest { header, regions });
        let Ok(PdResponse::ReportBatchSplit(reported)) = reported else {
            panic!("{reported:?}");
        };
        assert_eq!(reported.header.unwrap().error, None);
    }
    (harness, rest.id)
}

#[test]
fn a_new_leader_serves_requests_between_scheduler_steps() {
    let (mut harness, last) = large();
    harness.kill(1, false);
    harness.start(1).unwrap();
    let leader = harness.await_leader();
    let continues = |harness: &Harness| {
        harness
            .member(leader)
            .is_some_and(Member::has_scheduling_work)
    };
    let elected_ms = harness.now_ms;
    while !continues(&harness) {
        harness.step();
        assert!(
            harness.now_ms < elected_ms + 1000,
            "the scheduler never yielded"
        );
    }
    let request = GetRegionByIdRequest {
        header: harness.header(),
        region_id: last,
        ..GetRegionByIdRequest::default()
    };
    let response = harness.call(leader, request);
    assert!(
        matches!(response, Ok(PdResponse::GetRegionById(_))),
        "{response:?}"
    );
    assert!(continues(&harness), "the scheduler is still working");
    let mut steps = 0;
    while continues(&harness) {
        harness.input(leader, Input::ContinueScheduling);
        steps += 1;
        assert!(steps < 100, "the scheduler did not finish");
    }
    assert!(steps > 1);
    assert_eq!(
        harness.member(leader).and_then(Member::projection_mismatch),
        None
    );
}
