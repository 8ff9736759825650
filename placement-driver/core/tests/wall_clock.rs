//! Timestamps and GC barriers while wall clocks are wrong, across failovers and restarts.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::{EPOCH_MS, Rig};
use yadkv_proto::pdpb::SetGcBarrierRequest;

const HOUR_MS: i64 = 3_600_000;
const WEEK_MS: i64 = 7 * 24 * HOUR_MS;

fn started(members: u64) -> Rig {
    let mut rig = Rig::new(members, 1);
    rig.start_all();
    rig.timestamp();
    rig.run(1000);
    rig
}

fn set_all_clocks(rig: &mut Rig, skew_ms: i64) {
    for host in rig.hosts.values_mut() {
        host.skew_ms = skew_ms;
    }
}

/// Stops every member, and starts them with these clocks.
fn restart_all(rig: &mut Rig, skews_ms: &[i64]) {
    for (id, skew_ms) in (1..).zip(skews_ms) {
        rig.kill(id, true);
        rig.hosts.get_mut(&id).unwrap().skew_ms = *skew_ms;
    }
    rig.start_all();
}

/// Returns how far a new timestamp is ahead of the real time.
fn error_ms(rig: &mut Rig) -> i64 {
    (rig.timestamp() >> 18) as i64 - (EPOCH_MS + rig.now_ms) as i64
}

#[track_caller]
fn assert_near(found_ms: i64, expected_ms: i64) {
    let is_near = found_ms.abs_diff(expected_ms) < 1000;
    assert!(is_near, "{found_ms} ms, expected {expected_ms} ms");
}

#[test]
fn a_brief_jump_of_all_clocks_is_not_followed() {
    for members in [1, 3] {
        let mut rig = started(members);
        set_all_clocks(&mut rig, HOUR_MS);
        rig.run(2000);
        assert_near(error_ms(&mut rig), 0);
        set_all_clocks(&mut rig, 0);
        rig.run(10_000);
        assert!(error_ms(&mut rig).abs() < 20);
    }
}

#[test]
fn a_failover_during_a_jump_does_not_follow_it() {
    let mut rig = started(3);
    set_all_clocks(&mut rig, HOUR_MS);
    rig.kill(rig.leader().unwrap(), false);
    assert_near(error_ms(&mut rig), 0);
}

#[test]
fn a_member_that_starts_with_a_wrong_clock_can_lead() {
    let mut rig = started(3);
    let old = rig.await_leader();
    let new = old % 3 + 1;
    rig.kill(new, false);
    rig.hosts.get_mut(&new).unwrap().skew_ms = HOUR_MS;
    rig.start(new).unwrap();
    rig.run(2000);
    let transfer = yadkv_placement_core::Order::LeadMember(yadkv_proto::id::PeerId(new));
    // The old leader reports the completed transfer by redirecting the caller.
    let _ = rig.order(old, transfer);
    rig.run(20_000);
    assert_eq!(rig.leader(), Some(new));
    assert!(error_ms(&mut rig).abs() < 20);
}

#[test]
fn a_cluster_that_was_stopped_for_a_week_follows_the_majority_at_once() {
    for wrong in 0..3 {
        let mut rig = started(3);
        let mut skews_ms = [WEEK_MS; 3];
        skews_ms[wrong] += HOUR_MS;
        restart_all(&mut rig, &skews_ms);
        assert_near(error_ms(&mut rig), WEEK_MS);
    }
}

/// A paused virtual machine looks like this if its monotonic clock stands still during the pause.
#[test]
fn a_lasting_jump_is_followed_after_15_minutes() {
    let mut rig = started(1);
    set_all_clocks(&mut rig, WEEK_MS);
    rig.run(14 * 60_000);
    assert_near(error_ms(&mut rig), 14 * 6000);
    rig.run(61_000);
    assert_near(error_ms(&mut rig), WEEK_MS);
}

#[test]
fn timestamps_that_are_ahead_keep_advancing_across_a_failover_and_a_restart() {
    let mut rig = started(3);
    restart_all(&mut rig, &[HOUR_MS; 3]);
    assert_near(error_ms(&mut rig), HOUR_MS);
    set_all_clocks(&mut rig, 0);
    let disturbances: [fn(&mut Rig); 3] = [
        |_| (),
        |rig| rig.kill(rig.leader().unwrap(), false),
        |rig| restart_all(rig, &[0; 3]),
    ];
    let mut last = rig.timestamp();
    for disturb in disturbances {
        disturb(&mut rig);
        let first = rig.timestamp();
        assert!(first > last);
        rig.run(20_000);
        last = rig.timestamp();
        assert_near((last >> 18) as i64 - (first >> 18) as i64, 18_000);
    }
}

#[test]
fn a_jump_expires_no_gc_barrier() {
    let mut rig = started(1);
    let request = SetGcBarrierRequest {
        header: rig.header(),
        barrier_id: "backup".into(),
        barrier_ts: rig.timestamp(),
        ttl_seconds: 10,
        ..Default::default()
    };
    rig.ask(1, request).unwrap();
    let barriers = |rig: &Rig| rig.member(1).unwrap().cluster().barriers().len();
    set_all_clocks(&mut rig, HOUR_MS);
    rig.run(2000);
    assert_eq!(barriers(&rig), 1);
    set_all_clocks(&mut rig, -HOUR_MS);
    rig.run(10_000);
    assert_eq!(
        barriers(&rig),
        0,
        "its TTL ends although the clock is behind"
    );
}
