//! Thrifty replication: deferred, batched appends to one follower.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::{Cluster, kind_number, parse_change};
use yadkv_consensus::config::{HEARTBEAT_TICKS, INFLIGHT_MESSAGES_MAX};
use yadkv_consensus::node::FOLLOWS_ENTRIES_MAX;
use yadkv_proto::id::PeerId;

/// Starts a cluster led by node 1.
fn led(voters: u64, learners: u64) -> Cluster {
    let mut cluster = Cluster::new(voters, learners);
    let now = cluster.now;
    cluster.node(1).campaign(now);
    assert_eq!(lacking(&mut cluster), [0, 0]);
    cluster
}

/// Delivers all messages and returns the lag of nodes 2 and 3.
fn lacking(cluster: &mut Cluster) -> [u64; 2] {
    cluster.work(1);
    cluster.deliver_all();
    let last = cluster.node(1).last_index().0;
    [2, 3].map(|id| last - cluster.node(id).last_index().0)
}

fn put_without(cluster: &mut Cluster, follower: u64, bytes: usize) -> [u64; 2] {
    let (data, now) = (vec![b'x'; bytes].into(), cluster.now);
    let follower = Some(PeerId(follower));
    cluster
        .node(1)
        .propose_without(follower, data, now)
        .unwrap();
    lacking(cluster)
}

fn put(cluster: &mut Cluster) -> [u64; 2] {
    put_without(cluster, 3, 1)
}

fn uncommitted(cluster: &mut Cluster) -> u64 {
    cluster.node(1).last_index().0 - cluster.node(1).commit().0
}

/// Heartbeats would hide a missing append by triggering it.
fn hold_heartbeats(cluster: &mut Cluster) {
    cluster.hold_kinds.extend(kind_number("Heartbeat"));
}

/// Returns the lag after each tick until the next heartbeat, with a put before each.
fn put_until_heartbeat(cluster: &mut Cluster) -> [[u64; 2]; HEARTBEAT_TICKS as usize] {
    std::array::from_fn(|_| {
        put(cluster);
        assert_eq!(uncommitted(cluster), 0);
        cluster.tick_all();
        lacking(cluster)
    })
}

#[test]
fn a_portion_comes_when_a_heartbeat_is_due_and_stands_in_for_it() {
    let mut cluster = led(3, 0);
    hold_heartbeats(&mut cluster);
    for _ in 0..30 {
        assert_eq!(put_until_heartbeat(&mut cluster), [[0, 1], [0, 2], [0, 0]]);
    }
    assert_eq!(cluster.held, []);
}

#[test]
fn an_entry_that_is_on_its_way_at_a_tick_brings_no_portion() {
    let mut cluster = led(3, 0);
    cluster.hold_kinds.extend(kind_number("AppendResponse"));
    put(&mut cluster);
    cluster.tick_all();
    assert_eq!(uncommitted(&mut cluster), 1);
    assert_eq!(lacking(&mut cluster), [0, 1]);
}

#[test]
fn its_acknowledgement_frees_the_window_and_fetches_nothing() {
    let mut cluster = led(3, 0);
    hold_heartbeats(&mut cluster);
    // Send more batches than the window holds. Each is in flight when the next entry is proposed.
    for _ in 0..100 {
        assert_eq!(put(&mut cluster), [0, 1]);
        for _ in 0..HEARTBEAT_TICKS {
            cluster.advance(100);
            let now = cluster.now;
            cluster.node(1).tick(now);
        }
    }
}

#[test]
fn one_that_is_put_off_and_silent_is_sent_heartbeats() {
    let mut cluster = led(3, 0);
    hold_heartbeats(&mut cluster);
    cluster.cuts.insert((3, 1));
    put_until_heartbeat(&mut cluster);
    assert_eq!(cluster.held, []);
    put_until_heartbeat(&mut cluster);
    assert_ne!(cluster.held, []);
}

#[test]
fn a_portion_is_bounded_and_any_other_proposal_takes_it_along() {
    let mut cluster = led(3, 0);
    let lacks = [100 << 10; 4].map(|bytes| put_without(&mut cluster, 3, bytes));
    assert_eq!(lacks, [[0, 1], [0, 2], [0, 0], [0, 1]]);
    assert_eq!(put_without(&mut cluster, 3, 1), [0, 2]);
    cluster.propose(1, "for all").unwrap();
    assert_eq!(lacking(&mut cluster), [0, 0]);
    assert_eq!(put_without(&mut cluster, 2, 1), [1, 0]);
    assert_eq!(put_without(&mut cluster, 3, 1), [0, 0]);
}

#[test]
fn nobody_is_put_off_while_the_cache_is_crowded() {
    let mut cluster = led(3, 0);
    // Unacknowledged entries stay in the 1 MiB cache.
    cluster.hold_kinds.extend(kind_number("AppendResponse"));
    cluster.propose(1, &"x".repeat(700 << 10)).unwrap();
    assert_eq!(lacking(&mut cluster), [0, 0]);
    assert_eq!(put_without(&mut cluster, 3, 100 << 10), [0, 1]);
    assert_eq!([(); 2].map(|()| put(&mut cluster)), [[0, 0]; 2]);
    cluster.hold_kinds.clear();
    cluster.propose(1, "for all").unwrap();
    assert_eq!(lacking(&mut cluster), [0, 0]);
    cluster.tick_all();
    assert_eq!(
        put(&mut cluster),
        [0, 1],
        "a leader evicts entries on its tick"
    );
}

#[test]
fn one_that_is_put_off_in_a_busy_group_does_not_count_as_lagging() {
    let mut cluster = led(3, 0);
    for _ in 0..2 * FOLLOWS_ENTRIES_MAX {
        put(&mut cluster);
        assert!(cluster.node(1).follows(PeerId(3)));
    }
    assert!(cluster.node(1).has_put_off());
}

#[test]
fn another_follower_that_falls_silent_is_waited_for_two_ticks_and_not_again() {
    let mut cluster = led(3, 0);
    hold_heartbeats(&mut cluster);
    cluster.cuts.insert((2, 1));
    put(&mut cluster);
    assert_eq!(uncommitted(&mut cluster), 1);
    (0..2).for_each(|_| cluster.tick_all());
    for _ in 0..3 {
        assert_eq!(uncommitted(&mut cluster), 0);
        assert_eq!(put(&mut cluster), [0, 0]);
    }
}

#[test]
fn one_that_is_unreachable_is_not_waited_for() {
    let mut cluster = led(3, 0);
    cluster.cuts.insert((1, 2));
    cluster.node(1).report_unreachable(PeerId(2));
    assert_eq!(put(&mut cluster), [1, 0]);
}

/// Proposes `entries` entries while holding back node 3's acknowledgements.
fn unacknowledged(entries: usize) -> Cluster {
    let mut cluster = led(3, 0);
    cluster.hold_kinds.extend(kind_number("AppendResponse"));
    for _ in 0..entries {
        cluster.propose(1, "fills its window").unwrap();
        lacking(&mut cluster);
        let of_2 = cluster.held.extract_if(.., |message| message.from == 2);
        cluster.network.extend(of_2);
    }
    cluster.hold_kinds.clear();
    cluster
}

#[test]
fn an_heir_whose_window_was_full_is_put_off_no_longer() {
    let mut cluster = unacknowledged(INFLIGHT_MESSAGES_MAX);
    assert_eq!(put(&mut cluster), [0, 1]);
    let now = cluster.now;
    cluster.node(1).transfer_leader(PeerId(3), now).unwrap();
    cluster.network.extend(std::mem::take(&mut cluster.held));
    cluster.deliver_all();
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_portion_that_was_lost_is_sent_again_when_the_next_is_refused() {
    let mut cluster = led(3, 0);
    hold_heartbeats(&mut cluster);
    put(&mut cluster);
    cluster.cuts.insert((1, 3));
    (0..HEARTBEAT_TICKS).for_each(|_| cluster.tick_all());
    cluster.cuts.clear();
    cluster.propose(1, "is refused").unwrap();
    assert_eq!(put(&mut cluster), [0, 0]);
}

#[test]
fn nobody_is_put_off_in_a_joint_state() {
    let mut cluster = led(2, 2);
    let (change, now) = (parse_change(b"v3 v4"), cluster.now);
    let leader = cluster.node(1);
    leader.propose_change(&change, "v3 v4".into(), now).unwrap();
    lacking(&mut cluster);
    assert!(cluster.node(1).is_joint());
    assert_eq!(put_without(&mut cluster, 2, 1), [0, 0]);
}

#[test]
fn a_follower_that_catches_up_is_not_put_off() {
    let mut cluster = unacknowledged(INFLIGHT_MESSAGES_MAX + 1);
    assert_eq!(put(&mut cluster), [0, 2]);
    cluster.network.extend(std::mem::take(&mut cluster.held));
    assert_eq!(lacking(&mut cluster), [0, 0]);
}

#[test]
fn a_voter_that_is_needed_is_not_put_off() {
    assert_eq!(put_without(&mut led(2, 1), 2, 1), [0, 0]);
    let mut cluster = led(3, 0);
    let (change, now) = (parse_change(b"l2"), cluster.now);
    let leader = cluster.node(1);
    leader.propose_change(&change, "l2".into(), now).unwrap();
    assert_eq!(lacking(&mut cluster), [0, 0]);
    assert_eq!(put(&mut cluster), [0, 0]);
}

#[test]
fn one_that_is_put_off_reads_and_takes_over_without_a_tick() {
    let mut cluster = led(3, 0);
    let now = cluster.now;
    assert_eq!(put(&mut cluster), [0, 1]);
    cluster.node(3).read_index(now).unwrap();
    cluster.work(3);
    assert_eq!(lacking(&mut cluster), [0, 0]);
    assert_eq!(cluster.node(3).applied_index(), cluster.node(1).commit());
    assert_eq!(put(&mut cluster), [0, 1]);
    assert!(cluster.node(1).has_put_off());
    cluster.node(1).transfer_leader(PeerId(3), now).unwrap();
    cluster.work(1);
    cluster.deliver_all();
    assert_eq!(cluster.leader(), Some(3));
    assert!(!cluster.node(1).has_put_off());
}

#[test]
fn ahead_is_who_has_more_than_another_voter() {
    let ahead = |cluster: &mut Cluster| [2, 3].map(|id| cluster.node(1).is_ahead(PeerId(id)));
    let mut cluster = led(3, 1);
    cluster.cuts.insert((4, 1));
    put(&mut cluster);
    assert_eq!(ahead(&mut cluster), [true, false]);
    (0..HEARTBEAT_TICKS).for_each(|_| cluster.tick_all());
    assert_eq!(ahead(&mut cluster), [false, false]);
}
