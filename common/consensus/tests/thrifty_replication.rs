//! Thrifty replication: deferred, batched appends to one follower.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::{Cluster, kind_number, parse_change};
use yadkv_consensus::config::{HEARTBEAT_TICKS, INFLIGHT_MESSAGES_MAX};
use yadkv_consensus::node::CAUGHT_UP_LAG_MAX;
use yadkv_proto::id::PeerId;

/// Starts a cluster led by node 1.
fn with_leader(voters: u64, learners: u64) -> Cluster {
    let mut cluster = Cluster::new(voters, learners);
    let now = cluster.now;
    cluster.node(1).campaign(now);
    assert_eq!(lag(&mut cluster), [0, 0]);
    cluster
}

/// Delivers all messages and returns the lag of nodes 2 and 3.
fn lag(cluster: &mut Cluster) -> [u64; 2] {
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
        .propose_deferring(follower, data, now)
        .unwrap();
    lag(cluster)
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
        lag(cluster)
    })
}

#[test]
fn a_deferred_batch_replaces_the_heartbeat() {
    let mut cluster = with_leader(3, 0);
    hold_heartbeats(&mut cluster);
    for _ in 0..30 {
        assert_eq!(put_until_heartbeat(&mut cluster), [[0, 1], [0, 2], [0, 0]]);
    }
    assert_eq!(cluster.held, []);
}

#[test]
fn an_entry_in_flight_at_a_tick_flushes_no_batch() {
    let mut cluster = with_leader(3, 0);
    cluster.hold_kinds.extend(kind_number("AppendResponse"));
    put(&mut cluster);
    cluster.tick_all();
    assert_eq!(uncommitted(&mut cluster), 1);
    assert_eq!(lag(&mut cluster), [0, 1]);
}

#[test]
fn an_acknowledgement_frees_the_window_without_a_flush() {
    let mut cluster = with_leader(3, 0);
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
fn an_unresponsive_deferred_follower_gets_heartbeats() {
    let mut cluster = with_leader(3, 0);
    hold_heartbeats(&mut cluster);
    cluster.partitions.insert((3, 1));
    put_until_heartbeat(&mut cluster);
    assert_eq!(cluster.held, []);
    put_until_heartbeat(&mut cluster);
    assert_ne!(cluster.held, []);
}

#[test]
fn the_size_limit_or_a_normal_proposal_flushes_the_batch() {
    let mut cluster = with_leader(3, 0);
    let lacks = [100 << 10; 4].map(|bytes| put_without(&mut cluster, 3, bytes));
    assert_eq!(lacks, [[0, 1], [0, 2], [0, 0], [0, 1]]);
    assert_eq!(put_without(&mut cluster, 3, 1), [0, 2]);
    cluster.propose(1, "for all").unwrap();
    assert_eq!(lag(&mut cluster), [0, 0]);
    assert_eq!(put_without(&mut cluster, 2, 1), [1, 0]);
    assert_eq!(put_without(&mut cluster, 3, 1), [0, 0]);
}

#[test]
fn no_deferral_while_the_cache_is_nearly_full() {
    let mut cluster = with_leader(3, 0);
    // Unacknowledged entries stay in the 1 MiB cache.
    cluster.hold_kinds.extend(kind_number("AppendResponse"));
    cluster.propose(1, &"x".repeat(700 << 10)).unwrap();
    assert_eq!(lag(&mut cluster), [0, 0]);
    assert_eq!(put_without(&mut cluster, 3, 100 << 10), [0, 1]);
    assert_eq!([(); 2].map(|()| put(&mut cluster)), [[0, 0]; 2]);
    cluster.hold_kinds.clear();
    cluster.propose(1, "for all").unwrap();
    assert_eq!(lag(&mut cluster), [0, 0]);
    cluster.tick_all();
    assert_eq!(
        put(&mut cluster),
        [0, 1],
        "a leader evicts entries on its tick"
    );
}

#[test]
fn a_deferred_follower_counts_as_caught_up() {
    let mut cluster = with_leader(3, 0);
    for _ in 0..2 * CAUGHT_UP_LAG_MAX {
        put(&mut cluster);
        assert!(cluster.node(1).is_caught_up(PeerId(3)));
    }
    assert!(cluster.node(1).has_deferred_appends());
}

#[test]
fn a_stalled_follower_delays_commits_once_by_two_ticks() {
    let mut cluster = with_leader(3, 0);
    hold_heartbeats(&mut cluster);
    cluster.partitions.insert((2, 1));
    put(&mut cluster);
    assert_eq!(uncommitted(&mut cluster), 1);
    (0..2).for_each(|_| cluster.tick_all());
    for _ in 0..3 {
        assert_eq!(uncommitted(&mut cluster), 0);
        assert_eq!(put(&mut cluster), [0, 0]);
    }
}

#[test]
fn no_deferral_while_another_follower_is_unreachable() {
    let mut cluster = with_leader(3, 0);
    cluster.partitions.insert((1, 2));
    cluster.node(1).report_unreachable(PeerId(2));
    assert_eq!(put(&mut cluster), [1, 0]);
}

/// Proposes `entries` entries while holding back node 3's acknowledgements.
fn unacknowledged(entries: usize) -> Cluster {
    let mut cluster = with_leader(3, 0);
    cluster.hold_kinds.extend(kind_number("AppendResponse"));
    for _ in 0..entries {
        cluster.propose(1, "fills its window").unwrap();
        lag(&mut cluster);
        let of_2 = cluster.held.extract_if(.., |message| message.from == 2);
        cluster.network.extend(of_2);
    }
    cluster.hold_kinds.clear();
    cluster
}

#[test]
fn a_transferee_with_a_full_window_is_not_deferred() {
    let mut cluster = unacknowledged(INFLIGHT_MESSAGES_MAX);
    assert_eq!(put(&mut cluster), [0, 1]);
    let now = cluster.now;
    cluster.node(1).transfer_leader(PeerId(3), now).unwrap();
    cluster.network.extend(std::mem::take(&mut cluster.held));
    cluster.deliver_all();
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_lost_batch_is_resent_after_a_rejection() {
    let mut cluster = with_leader(3, 0);
    hold_heartbeats(&mut cluster);
    put(&mut cluster);
    cluster.partitions.insert((1, 3));
    (0..HEARTBEAT_TICKS).for_each(|_| cluster.tick_all());
    cluster.partitions.clear();
    cluster.propose(1, "is refused").unwrap();
    assert_eq!(put(&mut cluster), [0, 0]);
}

#[test]
fn no_deferral_in_joint_consensus() {
    let mut cluster = with_leader(2, 2);
    let (change, now) = (parse_change(b"v3 v4"), cluster.now);
    let leader = cluster.node(1);
    leader
        .propose_conf_change(&change, "v3 v4".into(), now)
        .unwrap();
    lag(&mut cluster);
    assert!(cluster.node(1).is_joint());
    assert_eq!(put_without(&mut cluster, 2, 1), [0, 0]);
}

#[test]
fn a_lagging_follower_is_not_deferred() {
    let mut cluster = unacknowledged(INFLIGHT_MESSAGES_MAX + 1);
    assert_eq!(put(&mut cluster), [0, 2]);
    cluster.network.extend(std::mem::take(&mut cluster.held));
    assert_eq!(lag(&mut cluster), [0, 0]);
}

#[test]
fn a_voter_needed_for_the_quorum_is_not_deferred() {
    assert_eq!(put_without(&mut with_leader(2, 1), 2, 1), [0, 0]);
    let mut cluster = with_leader(3, 0);
    let (change, now) = (parse_change(b"l2"), cluster.now);
    let leader = cluster.node(1);
    leader
        .propose_conf_change(&change, "l2".into(), now)
        .unwrap();
    assert_eq!(lag(&mut cluster), [0, 0]);
    assert_eq!(put(&mut cluster), [0, 0]);
}

#[test]
fn reads_and_transfers_flush_the_batch_without_a_tick() {
    let mut cluster = with_leader(3, 0);
    let now = cluster.now;
    assert_eq!(put(&mut cluster), [0, 1]);
    cluster.node(3).read_index(now).unwrap();
    cluster.work(3);
    assert_eq!(lag(&mut cluster), [0, 0]);
    assert_eq!(cluster.node(3).applied_index(), cluster.node(1).commit());
    assert_eq!(put(&mut cluster), [0, 1]);
    assert!(cluster.node(1).has_deferred_appends());
    cluster.node(1).transfer_leader(PeerId(3), now).unwrap();
    cluster.work(1);
    cluster.deliver_all();
    assert_eq!(cluster.leader(), Some(3));
    assert!(!cluster.node(1).has_deferred_appends());
}

#[test]
fn is_ahead_compares_with_other_voters() {
    let ahead = |cluster: &mut Cluster| [2, 3].map(|id| cluster.node(1).is_ahead(PeerId(id)));
    let mut cluster = with_leader(3, 1);
    cluster.partitions.insert((4, 1));
    put(&mut cluster);
    assert_eq!(ahead(&mut cluster), [true, false]);
    (0..HEARTBEAT_TICKS).for_each(|_| cluster.tick_all());
    assert_eq!(ahead(&mut cluster), [false, false]);
}
