//! Optimisations for busy groups: batched follower apply, skipped heartbeats and cheap ticks.

use crate::harness::{Cluster, kind_number, parse_change};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use yadkv_consensus::{Config, FAMILIES, FIRST_INDEX, FIRST_TERM, LogStore, Members, Node, Start};
use yadkv_engine::memory::Memory;
use yadkv_engine::{Durability, LogEngine as _, WriteBatch};
use yadkv_proto::id::{PeerId, RegionId};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{LogEntry, RaftMessage};

/// Starts a cluster led by node 1, in which node 3 batches apply and has applied everything.
fn with_leader(batch_bytes: u64) -> Cluster {
    let mut cluster = Cluster::new(3, 0);
    let now = cluster.now;
    cluster.node(1).campaign(now);
    cluster.work(1);
    cluster.deliver_all();
    cluster.follower_batch_bytes = batch_bytes;
    cluster.stop(3, None);
    cluster.start(3);
    (0..3).for_each(|_| cluster.tick_all());
    assert_eq!(unapplied(&mut cluster), 0);
    cluster
}

/// Delivers all messages and returns the number of entries that node 3 has not applied.
fn unapplied(cluster: &mut Cluster) -> u64 {
    cluster.work(1);
    cluster.work(3);
    cluster.deliver_all();
    cluster.node(1).last_index().0 - cluster.node(3).applied_index().0
}

fn put(cluster: &mut Cluster, bytes: usize) -> u64 {
    cluster.propose(1, &"x".repeat(bytes)).unwrap();
    unapplied(cluster)
}

#[test]
fn a_follower_applies_when_bytes_or_time_are_up() {
    let mut cluster = with_leader(40);
    let backlog = [10; 6].map(|bytes| put(&mut cluster, bytes));
    assert_eq!(backlog, [1, 2, 3, 1, 2, 3]);
    cluster.advance(999);
    assert_eq!(put(&mut cluster, 1), 4);
    cluster.advance(1);
    assert_eq!(put(&mut cluster, 1), 1);
}

#[test]
fn a_follower_applies_before_its_cache_is_full() {
    let mut cluster = with_leader(u64::MAX);
    let backlog = [200 << 10; 6].map(|bytes| put(&mut cluster, bytes));
    assert_eq!(backlog, [1, 2, 3, 4, 1, 2]);
}

/// Opens peer 1 of a new group, with unlimited batching.
fn follower(disk: &Memory, log: &LogStore, group: RegionId) -> Node {
    let mut batch = WriteBatch::new();
    log.bootstrap(group, PeerId(1), &mut batch).unwrap();
    disk.write(batch, Durability::Synced).unwrap();
    let mut config = Config::new(group, PeerId(1), 1, 1);
    config.follower_batch_bytes_max = u64::MAX;
    let members = Members {
        voters: vec![PeerId(1), PeerId(2)],
        ..Members::default()
    };
    let (log, start) = (log.clone(), Start::Bootstrap);
    Node::open(config, log, members, FIRST_INDEX, start, Moment(1)).unwrap()
}

/// Builds an append from peer 2 with one entry after the committed `index`.
fn append_after(index: u64, bytes: usize) -> RaftMessage {
    let entry = LogEntry {
        term: FIRST_TERM.0,
        index: index + 1,
        data: vec![0; bytes].into(),
        ..LogEntry::default()
    };
    RaftMessage {
        kind: kind_number("Append").unwrap(),
        to: 1,
        from: 2,
        term: FIRST_TERM.0,
        log_term: FIRST_TERM.0,
        index,
        commit: index,
        entries: vec![entry],
        ..RaftMessage::default()
    }
}

/// The followers of one store whose apply is stalled.
struct Followers {
    log: LogStore,
    nodes: Vec<Node>,
}

impl Followers {
    /// The cache cost of an entry.
    const COST: usize = 1000;

    fn new(groups: u64, cached_entries: usize) -> Self {
        let disk = Memory::new(FAMILIES.len());
        let log = LogStore::open(Arc::new(disk.clone()), cached_entries * Self::COST).unwrap();
        let open = |group| follower(&disk, &log, RegionId(group));
        let nodes = (1..=groups).map(open).collect();
        Self { log, nodes }
    }

    /// Appends an entry to each of `groups`, and returns the number of entries delivered. Nothing
    /// is written, so a disk read shows up as corruption.
    fn round(&mut self, groups: Range<usize>, now: Moment) -> usize {
        let nodes = &mut self.nodes[groups];
        for node in &mut *nodes {
            let append = append_after(node.last_index().0, Self::COST - 96);
            node.step(append, now).unwrap();
        }
        let ready = |node: &mut Node| node.ready(&mut WriteBatch::new(), now);
        let readies: Vec<_> = nodes.iter_mut().map(ready).collect();
        let mut delivered = 0;
        for (node, ready) in nodes.iter_mut().zip(readies) {
            assert_eq!(node.corruption(), None, "the disk was read");
            let ready = ready.unwrap();
            delivered += ready.committed.len();
            node.persisted(ready, now);
        }
        delivered
    }
}

#[test]
fn batches_of_many_groups_fit_the_cache() {
    let mut followers = Followers::new(14, 40);
    let delivered = [(); 12].map(|()| followers.round(0..14, Moment(2)));
    assert_eq!(delivered[..2], [0, 0], "batched while the cache has space");
    let waiting = 14 * delivered.len() - delivered.iter().sum::<usize>();
    assert!(waiting <= 40, "{delivered:?}");
}

#[test]
fn stalled_apply_leaves_cache_space_for_other_groups() {
    let mut followers = Followers::new(21, 40);
    for _ in 0..3 {
        followers.round(0..14, Moment(2));
    }
    let delivered = [(); 2].map(|()| followers.round(14..21, Moment(2)));
    assert_eq!(delivered, [0, 7]);
}

#[test]
fn delivered_entries_stay_cached_while_there_is_space() {
    let mut followers = Followers::new(1, 40);
    let later = Moment(2).after(Duration::from_secs(1));
    let delivered = [Moment(2), Moment(2), later].map(|now| followers.round(0..1, now));
    assert_eq!(delivered, [0, 0, 2]);
    assert_eq!(followers.log.cached_bytes(), 3 * Followers::COST);
}

#[test]
fn a_read_or_commit_broadcast_ends_the_batch() {
    let mut cluster = with_leader(40);
    let now = cluster.now;
    assert_eq!([1; 2].map(|bytes| put(&mut cluster, bytes)), [1, 2]);
    cluster.node(3).read_index(now).unwrap();
    assert_eq!(unapplied(&mut cluster), 0);
    assert_eq!([1; 2].map(|bytes| put(&mut cluster, bytes)), [1, 2]);
    cluster.node(1).announce_commit();
    assert_eq!(unapplied(&mut cluster), 0);
}

#[test]
fn a_conf_change_keeps_its_commit_index() {
    let mut cluster = with_leader(40);
    let now = cluster.now;
    put(&mut cluster, 1);
    cluster.hold_kinds.extend(kind_number("AppendResponse"));
    let change = parse_change(b"l4");
    cluster
        .node(1)
        .propose_conf_change(&change, "l4".into(), now)
        .unwrap();
    assert_eq!(unapplied(&mut cluster), 1);
}

/// Returns whether the leader sends a heartbeat within `ticks`, with a put before each.
fn sends_heartbeats(cluster: &mut Cluster, ticks: u32) -> bool {
    cluster.hold_kinds.extend(kind_number("Heartbeat"));
    cluster.held.clear();
    for _ in 0..ticks {
        put(cluster, 1);
        cluster.tick_all();
    }
    !cluster.held.is_empty()
}

#[test]
fn appends_stand_in_for_heartbeats_and_the_lease_has_no_gap() {
    let mut cluster = with_leader(40);
    assert!(!sends_heartbeats(&mut cluster, 30));
    cluster.hold_kinds.clear();
    for quiet in 1..30 {
        let until = cluster.node(1).lease().unwrap();
        cluster.tick_all();
        assert!(until > cluster.now);
        let is_applied = unapplied(&mut cluster) == 0;
        assert_eq!(is_applied, quiet > 1, "three ticks after the last put");
    }
}

#[test]
fn an_unresponsive_peer_gets_heartbeats() {
    let mut cluster = with_leader(0);
    cluster.partitions.insert((2, 1));
    assert!(sends_heartbeats(&mut cluster, 3));
}

#[test]
fn a_read_whose_heartbeats_were_lost_gets_others() {
    let mut cluster = with_leader(0);
    let now = cluster.now;
    cluster.node(1).read_index(now).unwrap();
    cluster.work(1);
    cluster.network.clear();
    assert!(sends_heartbeats(&mut cluster, 3));
}
