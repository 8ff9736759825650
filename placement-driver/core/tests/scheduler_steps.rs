//! With many regions, the scheduler works in steps and requests are served in between.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::Rig;
use yadkv_placement_core::{Input, Member};
use yadkv_proto::api::PdResponse;
use yadkv_proto::metapb::{Peer, Region, RegionEpoch, Store};
use yadkv_proto::pdpb::{
    AllocIdRequest, GetRegionByIdRequest, GetRegionRequest, PutStoreRequest,
    ReportBatchSplitRequest,
};

const REPORTS: u64 = 10;
const PARTS: u64 = 500;

fn ids(rig: &mut Rig, leader: u64, count: u64) -> u64 {
    let request = AllocIdRequest {
        header: rig.header(),
        count: count as u32,
    };
    let Ok(PdResponse::AllocId(ids)) = rig.ask(leader, request) else {
        panic!("the leader allocates ids");
    };
    ids.id
}

/// Starts a cluster with one store and thousands of regions.
fn large() -> (Rig, u64) {
    let mut rig = Rig::new(1, 1);
    rig.config.bootstrap.stores = 1;
    rig.start_all();
    let leader = rig.await_leader();
    let store_id = ids(&mut rig, leader, 1);
    let put = PutStoreRequest {
        header: rig.header(),
        store: Some(Store {
            id: store_id,
            address: "store1:20160".into(),
            ..Store::default()
        }),
    };
    rig.ask(leader, put).unwrap();
    rig.run(1000);
    let first = GetRegionRequest {
        header: rig.header(),
        ..GetRegionRequest::default()
    };
    let Ok(PdResponse::GetRegion(first)) = rig.ask(leader, first) else {
        panic!("there are regions");
    };
    let mut rest = first.region.unwrap();
    for report in 0..REPORTS {
        let id = ids(&mut rig, leader, 2 * PARTS);
        let epoch = RegionEpoch {
            conf_ver: 1,
            version: 1 + (report + 1) * PARTS,
        };
        let border = |number: u64| format!("a{:06}", report * PARTS + number);
        let mut regions = Vec::new();
        for number in 0..PARTS {
            regions.push(Region {
                id: id + 2 * number,
                start_key: rest.start_key.clone(),
                end_key: border(number).into(),
                region_epoch: Some(epoch),
                peers: vec![Peer {
                    id: id + 2 * number + 1,
                    store_id,
                    ..Peer::default()
                }],
                ..Region::default()
            });
            rest.start_key = border(number).into();
        }
        rest.region_epoch = Some(epoch);
        regions.push(rest.clone());
        let header = rig.header();
        let told = rig.ask(leader, ReportBatchSplitRequest { header, regions });
        let Ok(PdResponse::ReportBatchSplit(told)) = told else {
            panic!("{told:?}");
        };
        assert_eq!(told.header.unwrap().error, None);
    }
    (rig, rest.id)
}

#[test]
fn who_asks_is_answered_before_a_new_leader_has_counted_all_regions() {
    let (mut rig, last) = large();
    rig.kill(1, false);
    rig.start(1).unwrap();
    let leader = rig.await_leader();
    let goes_on = |rig: &Rig| rig.member(leader).is_some_and(Member::goes_on);
    let elected_ms = rig.now_ms;
    while !goes_on(&rig) {
        rig.step();
        assert!(
            rig.now_ms < elected_ms + 1000,
            "the scheduler never yielded"
        );
    }
    let request = GetRegionByIdRequest {
        header: rig.header(),
        region_id: last,
        ..GetRegionByIdRequest::default()
    };
    let answer = rig.ask(leader, request);
    assert!(
        matches!(answer, Ok(PdResponse::GetRegionById(_))),
        "{answer:?}"
    );
    assert!(goes_on(&rig), "the scheduler is still working");
    let mut steps = 0;
    while goes_on(&rig) {
        rig.input(leader, Input::GoOn);
        steps += 1;
        assert!(steps < 100, "the scheduler did not finish");
    }
    assert!(steps > 1);
    assert_eq!(rig.member(leader).and_then(Member::miscounted), None);
}
