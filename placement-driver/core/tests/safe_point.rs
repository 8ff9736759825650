//! No request can move the GC safe point or a barrier into the future, and `UpdateGCSafePoint` promises no history that GC removes.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::Rig;
use yadkv_placement_core::Refusal;
use yadkv_proto::api::PdResponse;
use yadkv_proto::pdpb::{
    SetGcBarrierRequest, UpdateGcSafePointRequest, UpdateServiceGcSafePointRequest,
};
use yadkv_proto::yadkvpb::{ReportResolvedRequest, ResolvedRange};

/// One minute as a difference of timestamps.
const MINUTE: u64 = 60_000 << 18;

fn started() -> Rig {
    let mut rig = Rig::new(1, 1);
    rig.start_all();
    rig.timestamp();
    rig
}

fn safe_point(rig: &Rig) -> u64 {
    rig.member(1).unwrap().cluster().safe_point()
}

/// Reports the whole key space as resolved up to `ts`, or reports no range, and returns the GC target.
fn report(rig: &mut Rig, ts: Option<u64>) -> u64 {
    let range = |ts| ResolvedRange {
        ts,
        ..Default::default()
    };
    let request = ReportResolvedRequest {
        header: rig.header(),
        ranges: ts.map(range).into_iter().collect(),
        ..Default::default()
    };
    let Ok(PdResponse::ReportResolved(response)) = rig.ask(1, request) else {
        panic!("the leader accepts the report");
    };
    rig.run(10);
    response.target
}

fn update(rig: &mut Rig, safe_point: u64) -> u64 {
    let header = rig.header();
    let request = UpdateGcSafePointRequest { header, safe_point };
    let Ok(PdResponse::UpdateGcSafePoint(response)) = rig.ask(1, request) else {
        panic!("the leader accepts the update");
    };
    response.new_safe_point
}

#[test]
fn a_report_of_a_future_timestamp_is_ignored() {
    let mut rig = started();
    for ts in [rig.timestamp() + 60 * MINUTE, u64::MAX] {
        report(&mut rig, Some(ts));
        assert_eq!(safe_point(&rig), 0);
    }
    let target = report(&mut rig, None);
    report(&mut rig, Some(target));
    assert_eq!(safe_point(&rig), target);
}

#[test]
fn a_report_is_capped_at_the_target_of_its_time() {
    let mut rig = started();
    let now = rig.timestamp();
    let target = report(&mut rig, Some(now));
    assert_eq!(safe_point(&rig), target);
    assert!(target < now - 9 * MINUTE);
    rig.run(120_000);
    rig.timestamp();
    assert!(report(&mut rig, None) > target + MINUTE);
    assert_eq!(safe_point(&rig), target);
}

#[test]
fn excessive_garbage_counts_do_not_overflow() {
    let mut rig = started();
    for sender_id in [1, 2] {
        let mut request = ReportResolvedRequest {
            header: rig.header(),
            garbage: u64::MAX,
            ..Default::default()
        };
        request.header.as_mut().unwrap().sender_id = sender_id;
        rig.ask(1, request).unwrap();
    }
    assert_eq!(rig.overview(1).unwrap().gc.garbage, u64::MAX);
}

#[test]
fn a_barrier_in_the_future_is_refused() {
    let mut rig = started();
    let future = rig.timestamp() + 60 * MINUTE;
    let barrier = SetGcBarrierRequest {
        header: rig.header(),
        barrier_id: "backup".into(),
        barrier_ts: future,
        ttl_seconds: i64::MAX,
        ..Default::default()
    };
    let service = UpdateServiceGcSafePointRequest {
        header: rig.header(),
        service_id: "backup".into(),
        ttl: i64::MAX,
        safe_point: future,
    };
    for response in [rig.ask(1, barrier), rig.ask(1, service.clone())] {
        let is_refused = matches!(&response, Err(Refusal::Invalid(why)) if why.contains("future"));
        assert!(is_refused, "{response:?}");
    }
    // Clients delete a service safe point with TTL 0 and any timestamp.
    let deletion = UpdateServiceGcSafePointRequest { ttl: 0, ..service };
    let Ok(PdResponse::UpdateServiceGcSafePoint(response)) = rig.ask(1, deletion) else {
        panic!("the leader accepts the deletion");
    };
    assert_eq!(response.min_safe_point, safe_point(&rig));
}

#[test]
fn a_request_for_three_hours_of_history_gets_the_real_safe_point() {
    let mut rig = started();
    let requested = rig.timestamp() - 180 * MINUTE;
    assert_eq!(update(&mut rig, requested), 0);
    let target = report(&mut rig, None);
    report(&mut rig, Some(target));
    assert_eq!(update(&mut rig, requested), target);
}

#[test]
fn a_future_request_does_not_spoil_later_ones() {
    let mut rig = started();
    let capped = update(&mut rig, u64::MAX);
    rig.run(10);
    let now = rig.timestamp();
    assert!(capped < now);
    assert_eq!(update(&mut rig, now), now, "the Rust client expects this");
    assert_eq!(update(&mut rig, now - MINUTE), now);
    assert_eq!(safe_point(&rig), 0);
}
