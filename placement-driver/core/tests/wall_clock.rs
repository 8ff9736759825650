//! Timestamps and GC barriers while wall clocks are wrong, across failovers and restarts.

use crate::harness::{EPOCH_MS, Harness};
use yadkv_proto::pdpb::SetGcBarrierRequest;
use yadkv_proto::ts::Ts;

const HOUR_MS: i64 = 3_600_000;
const WEEK_MS: i64 = 7 * 24 * HOUR_MS;

fn started(members: u64) -> Harness {
    let mut harness = Harness::new(members, 1);
    harness.start_all();
    harness.timestamp();
    harness.run(1000);
    harness
}

fn set_all_clocks(harness: &mut Harness, skew_ms: i64) {
    for host in harness.hosts.values_mut() {
        host.skew_ms = skew_ms;
    }
}

/// Stops every member, and starts them with these clocks.
fn restart_all(harness: &mut Harness, skews_ms: &[i64]) {
    for (id, skew_ms) in (1..).zip(skews_ms) {
        harness.kill(id, true);
        harness.hosts.get_mut(&id).unwrap().skew_ms = *skew_ms;
    }
    harness.start_all();
}

/// Returns how far a new timestamp is ahead of the real time.
fn error_ms(harness: &mut Harness) -> i64 {
    Ts(harness.timestamp()).physical_ms() as i64 - (EPOCH_MS + harness.now_ms) as i64
}

#[track_caller]
fn assert_near(found_ms: i64, expected_ms: i64) {
    let is_near = found_ms.abs_diff(expected_ms) < 1000;
    assert!(is_near, "{found_ms} ms, expected {expected_ms} ms");
}

#[test]
fn a_brief_jump_of_all_clocks_is_not_followed() {
    for members in [1, 3] {
        let mut harness = started(members);
        set_all_clocks(&mut harness, HOUR_MS);
        harness.run(2000);
        assert_near(error_ms(&mut harness), 0);
        set_all_clocks(&mut harness, 0);
        harness.run(10_000);
        assert!(error_ms(&mut harness).abs() < 20);
    }
}

#[test]
fn a_failover_during_a_jump_does_not_follow_it() {
    let mut harness = started(3);
    set_all_clocks(&mut harness, HOUR_MS);
    harness.kill(harness.leader().unwrap(), false);
    assert_near(error_ms(&mut harness), 0);
}

#[test]
fn a_member_that_starts_with_a_wrong_clock_can_lead() {
    let mut harness = started(3);
    let old = harness.await_leader();
    let new = old % 3 + 1;
    harness.kill(new, false);
    harness.hosts.get_mut(&new).unwrap().skew_ms = HOUR_MS;
    harness.start(new).unwrap();
    harness.run(2000);
    let transfer =
        yadkv_placement_core::AdminCommand::TransferPdLeader(yadkv_proto::id::PeerId(new));
    // The old leader reports the completed transfer by redirecting the caller.
    let _ = harness.admin(old, transfer);
    harness.run(20_000);
    assert_eq!(harness.leader(), Some(new));
    assert!(error_ms(&mut harness).abs() < 20);
}

#[test]
fn a_cluster_that_was_stopped_for_a_week_follows_the_majority_at_once() {
    for wrong in 0..3 {
        let mut harness = started(3);
        let mut skews_ms = [WEEK_MS; 3];
        skews_ms[wrong] += HOUR_MS;
        restart_all(&mut harness, &skews_ms);
        assert_near(error_ms(&mut harness), WEEK_MS);
    }
}

/// A paused virtual machine looks like this if its monotonic clock stands still during the pause.
#[test]
fn a_lasting_jump_is_followed_after_15_minutes() {
    let mut harness = started(1);
    set_all_clocks(&mut harness, WEEK_MS);
    harness.run(14 * 60_000);
    assert_near(error_ms(&mut harness), 14 * 6000);
    harness.run(61_000);
    assert_near(error_ms(&mut harness), WEEK_MS);
}

#[test]
fn timestamps_that_are_ahead_keep_advancing_across_a_failover_and_a_restart() {
    let mut harness = started(3);
    restart_all(&mut harness, &[HOUR_MS; 3]);
    assert_near(error_ms(&mut harness), HOUR_MS);
    set_all_clocks(&mut harness, 0);
    let disturbances: [fn(&mut Harness); 3] = [
        |_| (),
        |harness| harness.kill(harness.leader().unwrap(), false),
        |harness| restart_all(harness, &[0; 3]),
    ];
    let mut last = harness.timestamp();
    for disturb in disturbances {
        disturb(&mut harness);
        let first = harness.timestamp();
        assert!(first > last);
        harness.run(20_000);
        last = harness.timestamp();
        assert_near(
            Ts(last).physical_ms() as i64 - Ts(first).physical_ms() as i64,
            18_000,
        );
    }
}

#[test]
fn a_jump_expires_no_gc_barrier() {
    let mut harness = started(1);
    let request = SetGcBarrierRequest {
        header: harness.header(),
        barrier_id: "backup".into(),
        barrier_ts: harness.timestamp(),
        ttl_seconds: 10,
        ..Default::default()
    };
    harness.call(1, request).unwrap();
    let barriers = |harness: &Harness| harness.member(1).unwrap().cluster().barriers().len();
    set_all_clocks(&mut harness, HOUR_MS);
    harness.run(2000);
    assert_eq!(barriers(&harness), 1);
    set_all_clocks(&mut harness, -HOUR_MS);
    harness.run(10_000);
    assert_eq!(
        barriers(&harness),
        0,
        "its TTL ends although the clock is behind"
    );
}
