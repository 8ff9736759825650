//! Requests beyond a limit are rejected with an error.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::Rig;
use yadkv_placement_core::Refusal;
use yadkv_proto::api::PdResponse;
use yadkv_proto::metapb::Store;
use yadkv_proto::pdpb::{
    AllocIdRequest, PutStoreRequest, SplitRegionsRequest, UpdateServiceGcSafePointRequest,
};

fn at_k(rig: &Rig) -> SplitRegionsRequest {
    SplitRegionsRequest {
        header: rig.header(),
        split_keys: vec!["k".into()],
        ..Default::default()
    }
}

fn split(rig: &mut Rig, leader: u64) -> Result<PdResponse, Refusal> {
    let request = at_k(rig);
    rig.ask(leader, request)
}

/// Starts one member whose regions have no leader.
fn served() -> (Rig, u64) {
    let mut rig = Rig::new(1, 1);
    rig.config.bootstrap.stores = 1;
    rig.start_all();
    let leader = rig.await_leader();
    let (header, count) = (rig.header(), 1);
    let ids = rig.ask(leader, AllocIdRequest { header, count });
    let Ok(PdResponse::AllocId(ids)) = ids else {
        panic!("the leader allocates ids");
    };
    assert!(matches!(
        split(&mut rig, leader),
        Err(Refusal::Unavailable(_))
    ));
    let store = Some(Store {
        id: ids.id,
        address: "store1:20160".into(),
        ..Default::default()
    });
    let header = rig.header();
    rig.ask(leader, PutStoreRequest { header, store }).unwrap();
    rig.run(1000);
    (rig, leader)
}

#[test]
fn a_safe_point_too_many_is_refused() {
    let (mut rig, leader) = served();
    let mut errors = Vec::new();
    for number in 0..257 {
        let request = UpdateServiceGcSafePointRequest {
            header: rig.header(),
            service_id: format!("reader {number}").into(),
            ttl: 1000,
            safe_point: 7,
        };
        let PdResponse::UpdateServiceGcSafePoint(answer) = rig.ask(leader, request).unwrap() else {
            panic!("unexpected response type");
        };
        errors.push(answer.header.unwrap().error);
    }
    let last = errors.pop().unwrap().unwrap();
    assert!(last.message.contains("256 GC barriers"), "{}", last.message);
    assert_eq!(errors, vec![None; 256]);
}

#[test]
fn a_call_for_borders_too_many_is_refused() {
    let (mut rig, leader) = served();
    let waiting: Vec<_> = (0..64)
        .map(|_| {
            let request = at_k(&rig);
            rig.send(leader, request)
        })
        .collect();
    let refused = split(&mut rig, leader);
    assert!(
        matches!(refused, Err(Refusal::Unavailable(_))),
        "{refused:?}"
    );
    for slot in &waiting {
        let Ok(PdResponse::SplitRegions(answer)) = rig.wait(slot) else {
            panic!("a request within the limit gets a response");
        };
        assert_eq!(answer.finished_percentage, 0, "no store has split");
    }
}
