//! Requests beyond a limit are rejected with an error.

use crate::harness::Harness;
use yadkv_placement_core::RequestError;
use yadkv_proto::api::PdResponse;
use yadkv_proto::metapb::Store;
use yadkv_proto::pdpb::{
    AllocIdRequest, SplitRegionsRequest, UpdateGcSafePointRequest, UpdateServiceGcSafePointRequest,
};

fn at_k(harness: &Harness) -> SplitRegionsRequest {
    SplitRegionsRequest {
        header: harness.header(),
        split_keys: vec!["k".into()],
        ..Default::default()
    }
}

fn split(harness: &mut Harness, leader: u64) -> Result<PdResponse, RequestError> {
    let request = at_k(harness);
    harness.call(leader, request)
}

/// Starts one member whose regions have no leader.
fn served() -> (Harness, u64) {
    let mut harness = Harness::new(1, 1);
    harness.config.bootstrap.stores = 1;
    harness.start_all();
    let leader = harness.await_leader();
    let (header, count) = (harness.header(), 1);
    let ids = harness.call(leader, AllocIdRequest { header, count });
    let Ok(PdResponse::AllocId(ids)) = ids else {
        panic!("the leader allocates ids");
    };
    assert!(matches!(
        split(&mut harness, leader),
        Err(RequestError::Unavailable(_))
    ));
    let request = harness.registration(Store {
        id: ids.id,
        address: "store1:20160".into(),
        ..Default::default()
    });
    harness.call(leader, request).unwrap();
    harness.run(1000);
    (harness, leader)
}

#[test]
fn service_safe_points_are_limited() {
    let (mut harness, leader) = served();
    let mut errors = Vec::new();
    // An admin may also use the room that the tenants leave.
    for number in 0..449 {
        let request = UpdateServiceGcSafePointRequest {
            header: harness.header(),
            service_id: format!("reader {number}").into(),
            ttl: 1000,
            safe_point: 7,
        };
        let PdResponse::UpdateServiceGcSafePoint(response) = harness.call(leader, request).unwrap()
        else {
            panic!("unexpected response type");
        };
        errors.push(response.header.unwrap().error);
    }
    let last = errors.pop().unwrap().unwrap();
    assert!(last.message.contains("448 GC barriers"), "{}", last.message);
    assert_eq!(errors, vec![None; 448]);
}

#[test]
fn concurrent_split_requests_are_limited() {
    let (mut harness, leader) = served();
    let waiting: Vec<_> = (0..64)
        .map(|_| {
            let request = at_k(&harness);
            harness.send(leader, request)
        })
        .collect();
    let refused = split(&mut harness, leader);
    assert!(
        matches!(refused, Err(RequestError::Unavailable(_))),
        "{refused:?}"
    );
    for slot in &waiting {
        let Ok(PdResponse::SplitRegions(response)) = harness.wait(slot) else {
            panic!("a request within the limit gets a response");
        };
        assert_eq!(response.finished_percentage, 0, "no store has split");
    }
}

/// The id allocator proposes one bound at a time. If it does not learn that a full queue rejected
/// that proposal, it waits for the rest of the term.
#[test]
fn ids_are_allocated_after_the_proposal_queue_was_full() {
    let mut harness = Harness::new(3, 1);
    harness.start_all();
    let leader = harness.await_leader();
    let mut last = None;
    for safe_point in 0..=65_536 {
        let header = harness.header();
        last = Some(harness.send(leader, UpdateGcSafePointRequest { header, safe_point }));
    }
    let (header, count) = (harness.header(), 1);
    let ids = harness.send(leader, AllocIdRequest { header, count });
    let error = harness.wait(&last.unwrap()).unwrap_err().to_string();
    assert!(error.contains("too many proposals"), "{error}");
    harness.wait(&ids).unwrap();
}
