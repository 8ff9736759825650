//! Timestamps keep increasing despite crashes, partitions, pauses and clock skew.

use crate::harness::Harness;
use proptest::prelude::*;
use std::time::Duration;
use yadkv_proto::api::PdResponse;
use yadkv_proto::pdpb::TsoRequest;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::ReportResolvedRequest;

/// Requests a block from the leader, and returns its first and last timestamp.
fn timestamps(harness: &mut Harness, count: u32) -> Option<[(i64, i64); 2]> {
    let leader = harness.await_leader();
    let header = harness.header();
    let result = harness.call(
        leader,
        TsoRequest {
            header,
            count,
            ..Default::default()
        },
    );
    let Ok(PdResponse::Tso(response)) = result else {
        return None;
    };
    let last = response.timestamp.unwrap();
    assert_eq!(response.count, count);
    assert!(last.logical < Ts::PER_MS as i64 && last.logical + 1 >= i64::from(count));
    Some([
        (last.physical, last.logical + 1 - i64::from(count)),
        (last.physical, last.logical),
    ])
}

/// Injects one fault.
fn inject_fault(harness: &mut Harness, kind: u8, target: u64, size: u64) {
    let id = target % 3 + 1;
    let alive = harness
        .ids()
        .into_iter()
        .filter(|id| harness.member(*id).is_some())
        .count();
    match kind {
        0 if alive == 3 && harness.partitioned.is_empty() => {
            harness.kill(id, size.is_multiple_of(2))
        }
        1 if alive == 3 && harness.partitioned.is_empty() => {
            harness.partitioned.insert(harness.leader().unwrap_or(id));
        }
        2 => {
            harness.partitioned.clear();
            for id in harness.ids() {
                if harness.member(id).is_none() {
                    harness.start(id).unwrap();
                }
            }
        }
        3 => harness.hosts.get_mut(&id).unwrap().skew_ms = size as i64 * 7 - 7000,
        4 => harness.hosts.get_mut(&id).unwrap().pause_ms = size,
        _ => harness.run(size),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(128) })]

    #[test]
    fn timestamps_increase_under_faults(
        seed in 0u64..1000,
        steps in prop::collection::vec((0u8..7, 0u64..3, 0u64..2000, 1u32..5000), 1..24),
    ) {
        let mut harness = Harness::new(3, seed);
        harness.start_all();
        // A member with an empty log cannot replace a leader, so wait until all have state.
        while harness.ids().into_iter().any(|id| harness.member(id).unwrap().cluster_id().is_none()) {
            harness.step();
        }
        let mut last = None;
        for (kind, target, size, count) in steps {
            inject_fault(&mut harness, kind, target, size);
            if let Some([first, end]) = timestamps(&mut harness, count) {
                prop_assert!(last < Some(first), "{last:?} then {first:?}");
                last = Some(end);
            }
        }
    }
}

/// The first leader serves and crashes before any follower has applied its bound. The next leader's
/// clock is far behind, so only the replicated bound keeps timestamps increasing.
fn first_raise_then_fail_over() -> bool {
    let mut harness = Harness::new(3, 1);
    harness.start_all();
    let leader = harness.await_leader();
    for id in harness.ids().into_iter().filter(|id| *id != leader) {
        harness.hosts.get_mut(&id).unwrap().skew_ms = -60_000;
    }
    let before = timestamps(&mut harness, 1).expect("the leader serves");
    harness.kill(leader, false);
    let after = timestamps(&mut harness, 1).expect("the next leader serves");
    before[1] < after[0]
}

#[test]
fn the_next_leader_starts_at_the_bound() {
    assert!(first_raise_then_fail_over());
}

/// Stores commit nothing below the GC target, so it must not be ahead of future timestamps.
#[test]
fn a_clock_jump_does_not_advance_the_gc_target() {
    let mut harness = Harness::new(1, 1);
    harness.start_all();
    let leader = harness.await_leader();
    let life_ms = harness.config.gc.life.as_millis() as i64;
    harness.hosts.get_mut(&leader).unwrap().skew_ms = 10 * life_ms;
    let header = harness.header();
    let report = ReportResolvedRequest {
        header,
        ..Default::default()
    };
    let Ok(PdResponse::ReportResolved(reported)) = harness.call(leader, report) else {
        panic!("unexpected response type");
    };
    // No timestamp was issued after the jump, and the next leader's clock may be correct.
    harness.kill(leader, true);
    harness.hosts.get_mut(&leader).unwrap().skew_ms = 0;
    harness.start(leader).unwrap();
    let [(physical, _), _] = timestamps(&mut harness, 1).expect("it serves again");
    assert!(Ts(reported.target).physical_ms() <= physical as u64);
}

/// A raw-only cluster never requests timestamps.
#[test]
fn the_gc_target_advances_without_tso_requests() {
    let (mut harness, life_ms) = (Harness::new(1, 1), 60_000);
    harness.config.gc.life = Duration::from_millis(life_ms);
    harness.start_all();
    let leader = harness.await_leader();
    let mut reported = Vec::new();
    for _ in 0..30 {
        let header = harness.header();
        let report = ReportResolvedRequest {
            header,
            ..Default::default()
        };
        let Ok(PdResponse::ReportResolved(response)) = harness.call(leader, report) else {
            panic!("unexpected response type");
        };
        reported.push(Ts(response.target).physical_ms());
        harness.run(life_ms / 20);
    }
    let moved = reported.last().unwrap() - reported.first().unwrap();
    assert!(moved >= life_ms, "moved by {moved} ms in 1.5 GC life times");
}

#[cfg(feature = "planted-bugs")]
#[test]
fn detects_a_tso_bound_read_too_early() {
    use yadkv_placement_core::planted::{Planted, set};
    set(Some(Planted::TsoBoundReadTooEarly));
    let rose = first_raise_then_fail_over();
    set(None);
    assert!(!rose, "the injected bug was not detected");
}
