//! No request can move the GC safe point or a barrier into the future, and `UpdateGCSafePoint` promises no history that GC removes.

use crate::harness::Harness;
use yadkv_placement_core::RequestError;
use yadkv_proto::api::PdResponse;
use yadkv_proto::job::HISTORY_BARRIER;
use yadkv_proto::pdpb::{
    SetGcBarrierRequest, StoreHeartbeatRequest, StoreStats, UpdateGcSafePointRequest,
    UpdateServiceGcSafePointRequest,
};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{ReportResolvedRequest, ResolvedRange};

/// One minute as a difference of timestamps.
const MINUTE: u64 = 60_000 * Ts::PER_MS;

fn started() -> Harness {
    let mut harness = Harness::new(1, 1);
    harness.start_all();
    harness.timestamp();
    harness
}

fn safe_point(harness: &Harness) -> u64 {
    harness.member(1).unwrap().cluster().safe_point().0
}

/// Reports the whole key space as resolved up to `ts`, or reports no range, and returns the GC target.
fn report(harness: &mut Harness, ts: Option<u64>) -> u64 {
    let range = |ts| ResolvedRange {
        ts,
        ..Default::default()
    };
    let request = ReportResolvedRequest {
        header: harness.header(),
        ranges: ts.map(range).into_iter().collect(),
        ..Default::default()
    };
    let Ok(PdResponse::ReportResolved(response)) = harness.call(1, request) else {
        panic!("the leader accepts the report");
    };
    harness.run(10);
    response.target
}

fn update(harness: &mut Harness, safe_point: u64) -> u64 {
    let header = harness.header();
    let request = UpdateGcSafePointRequest { header, safe_point };
    let Ok(PdResponse::UpdateGcSafePoint(response)) = harness.call(1, request) else {
        panic!("the leader accepts the update");
    };
    response.new_safe_point
}

#[test]
fn a_report_of_a_future_timestamp_is_ignored() {
    let mut harness = started();
    for ts in [harness.timestamp() + 60 * MINUTE, u64::MAX] {
        report(&mut harness, Some(ts));
        assert_eq!(safe_point(&harness), 0);
    }
    let target = report(&mut harness, None);
    report(&mut harness, Some(target));
    assert_eq!(safe_point(&harness), target);
}

#[test]
fn a_report_is_capped_at_the_target_of_its_time() {
    let mut harness = started();
    let now = harness.timestamp();
    let target = report(&mut harness, Some(now));
    assert_eq!(safe_point(&harness), target);
    assert!(target < now - 9 * MINUTE);
    harness.run(120_000);
    harness.timestamp();
    assert!(report(&mut harness, None) > target + MINUTE);
    assert_eq!(safe_point(&harness), target);
}

#[test]
fn excessive_garbage_counts_do_not_overflow() {
    let mut harness = started();
    for sender_id in [1, 2] {
        let mut request = ReportResolvedRequest {
            header: harness.header(),
            garbage: u64::MAX,
            ..Default::default()
        };
        request.header.as_mut().unwrap().sender_id = sender_id;
        harness.call(1, request).unwrap();
    }
    assert_eq!(harness.overview(1).unwrap().gc.garbage, u64::MAX);
}

#[test]
fn a_barrier_in_the_future_is_refused() {
    let mut harness = started();
    let future = harness.timestamp() + 60 * MINUTE;
    let barrier = SetGcBarrierRequest {
        header: harness.header(),
        barrier_id: "backup".into(),
        barrier_ts: future,
        ttl_seconds: i64::MAX,
        ..Default::default()
    };
    let service = UpdateServiceGcSafePointRequest {
        header: harness.header(),
        service_id: "backup".into(),
        ttl: i64::MAX,
        safe_point: future,
    };
    for response in [harness.call(1, barrier), harness.call(1, service.clone())] {
        let is_refused =
            matches!(&response, Err(RequestError::Invalid(why)) if why.contains("future"));
        assert!(is_refused, "{response:?}");
    }
    // Clients delete a service safe point with TTL 0 and any timestamp.
    let deletion = UpdateServiceGcSafePointRequest { ttl: 0, ..service };
    let Ok(PdResponse::UpdateServiceGcSafePoint(response)) = harness.call(1, deletion) else {
        panic!("the leader accepts the deletion");
    };
    assert_eq!(response.min_safe_point, safe_point(&harness));
}

#[test]
fn a_request_for_three_hours_of_history_gets_the_real_safe_point() {
    let mut harness = started();
    let requested = harness.timestamp() - 180 * MINUTE;
    assert_eq!(update(&mut harness, requested), 0);
    let target = report(&mut harness, None);
    report(&mut harness, Some(target));
    assert_eq!(update(&mut harness, requested), target);
}

#[test]
fn a_future_request_does_not_spoil_later_ones() {
    let mut harness = started();
    let capped = update(&mut harness, u64::MAX);
    harness.run(10);
    let now = harness.timestamp();
    assert!(capped < now);
    assert_eq!(
        update(&mut harness, now),
        now,
        "the Rust client expects this"
    );
    assert_eq!(update(&mut harness, now - MINUTE), now);
    assert_eq!(safe_point(&harness), 0);
}

#[test]
fn a_nearly_full_disk_ends_only_the_history_barriers_that_hold_back_gc() {
    let mut harness = started();
    let store_id = harness.register_stores(&["a"])[0];
    let now = harness.timestamp();
    let (old, recent) = (
        format!("{HISTORY_BARRIER}old"),
        format!("{HISTORY_BARRIER}recent"),
    );
    for (name, safe_point) in [
        (&old[..], now - 30 * MINUTE),
        ("reader", now - 30 * MINUTE),
        (&recent, now),
    ] {
        let request = UpdateServiceGcSafePointRequest {
            header: harness.header(),
            service_id: name.to_owned().into(),
            ttl: 3600,
            safe_point,
        };
        harness.call(1, request).unwrap();
    }
    report(&mut harness, Some(now));
    let mut barriers_with = |available| {
        let stats = StoreStats {
            store_id,
            capacity: 100,
            available,
            ..Default::default()
        };
        let request = StoreHeartbeatRequest {
            header: harness.header(),
            stats: Some(stats),
            store_report: None,
        };
        harness.call(1, request).unwrap();
        harness.run(500);
        let barriers = harness.member(1).unwrap().cluster().barriers();
        Vec::from_iter(barriers.iter().map(|barrier| barrier.name.clone()))
    };
    assert_eq!(barriers_with(11), [&old, "reader", &recent]);
    assert_eq!(barriers_with(9), ["reader", &recent]);
}
