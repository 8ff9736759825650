//! Pipelined Ready rounds, which start before earlier ones are durable.

use crate::harness::Cluster;
use yadkv_consensus::{Ready, ReadyNumber};
use yadkv_engine::{Durability, LogEngine as _, WriteBatch};
use yadkv_proto::id::PeerId;
use yadkv_proto::yadkvpb::RaftMessage;

/// Starts a cluster in which the leader, node 1, has proposed an entry.
fn proposed() -> Cluster {
    let mut cluster = Cluster::new(3, 0);
    let now = cluster.now;
    cluster.node(1).campaign(now);
    cluster.work(1);
    cluster.deliver_all();
    cluster.node(1).propose("a".into(), now).unwrap();
    cluster
}

/// Writes a node's next Ready without syncing it.
fn write(cluster: &mut Cluster, id: u64) -> (Ready, Vec<RaftMessage>) {
    let (now, mut batch) = (cluster.now, WriteBatch::new());
    let mut ready = cluster.node(id).ready(&mut batch, now).unwrap();
    let disk = &cluster.machines[&id].disk;
    disk.write(batch, Durability::Buffered).unwrap();
    let sent = std::mem::take(&mut ready.send_now);
    (ready, sent)
}

fn write_pipelined(cluster: &mut Cluster, id: u64) -> (ReadyNumber, Vec<RaftMessage>) {
    let (ready, sent) = write(cluster, id);
    (cluster.node(id).written(ready), sent)
}

/// Persists the appends on the followers and delivers their responses to node 1.
fn acknowledge(cluster: &mut Cluster, appends: Vec<RaftMessage>) {
    let now = cluster.now;
    for append in appends {
        let to = append.to;
        cluster.node(to).step(append, now).unwrap();
        cluster.work(to);
    }
    for response in std::mem::take(&mut cluster.network) {
        cluster.node(1).step(response, now).unwrap();
    }
}

#[test]
fn a_follower_acknowledges_each_round_after_its_sync() {
    let mut cluster = proposed();
    let now = cluster.now;
    let (_, sent) = write(&mut cluster, 1);
    let append = sent.into_iter().find(|message| message.to == 2).unwrap();
    cluster.node(2).step(append.clone(), now).unwrap();
    let (first, early) = write_pipelined(&mut cluster, 2);
    assert_eq!(early, []);
    // A duplicate append needs no write, but its response must still wait.
    cluster.node(2).step(append, now).unwrap();
    let (second, early) = write_pipelined(&mut cluster, 2);
    assert_eq!(early, []);
    for number in [first, second] {
        let responses = cluster.node(2).synced(number, now);
        assert_eq!(responses.len(), 1, "{responses:?}");
    }
}

#[test]
fn a_round_without_a_write_waits_for_the_rounds_before_it_alone() {
    let mut cluster = proposed();
    let now = cluster.now;
    let (_, sent) = write(&mut cluster, 1);
    let append = sent.into_iter().find(|message| message.to == 2).unwrap();
    let take = |cluster: &mut Cluster| {
        cluster.node(2).step(append.clone(), now).unwrap();
        let (ready, _) = write(cluster, 2);
        let node = cluster.node(2);
        (node.waits_for_disk(&ready), node.written(ready))
    };
    assert!(take(&mut cluster).0, "it has an entry");
    let (waits, number) = take(&mut cluster);
    assert!(waits, "it would acknowledge what is not durable");
    cluster.node(2).synced(number, now);
    assert!(!take(&mut cluster).0);
}

#[test]
fn a_leader_applies_only_locally_durable_entries() {
    let mut cluster = proposed();
    let now = cluster.now;
    let (_, first) = write_pipelined(&mut cluster, 1);
    cluster.node(1).propose("b".into(), now).unwrap();
    let (second, next) = write_pipelined(&mut cluster, 1);
    acknowledge(&mut cluster, [first, next].concat());
    let (ready, _) = write(&mut cluster, 1);
    assert_eq!(ready.committed, []);
    cluster.node(1).written(ready);
    cluster.node(1).synced(second, now);
    let (ready, _) = write(&mut cluster, 1);
    let committed = ready.committed.iter().map(|entry| entry.data.clone());
    assert_eq!(committed.collect::<Vec<_>>(), ["a", "b"]);
}

#[test]
fn a_round_that_only_commits_neither_waits_for_a_later_entry_nor_makes_it_durable() {
    let mut cluster = proposed();
    let now = cluster.now;
    let (first, appends) = write_pipelined(&mut cluster, 1);
    cluster.node(1).synced(first, now);
    cluster.node(1).propose("b".into(), now).unwrap();
    let (second, next) = write_pipelined(&mut cluster, 1);
    acknowledge(&mut cluster, [appends, next].concat());
    let commit = |cluster: &mut Cluster| {
        let (mut ready, _) = write(cluster, 1);
        assert!(!cluster.node(1).waits_for_disk(&ready));
        let committed = std::mem::take(&mut ready.committed);
        cluster.node(1).persisted(ready, now);
        assert!(!cluster.node(1).has_ready());
        let data = committed.into_iter().map(|entry| entry.data);
        data.collect::<Vec<_>>()
    };
    assert_eq!(commit(&mut cluster), ["a"]);
    cluster.node(1).synced(second, now);
    assert_eq!(commit(&mut cluster), ["b"]);
}

/// Otherwise the leader would step down without knowing whether its entry committed.
#[test]
fn a_transfer_waits_for_all_entries_to_commit() {
    let mut cluster = Cluster::new(5, 0);
    let now = cluster.now;
    cluster.node(1).campaign(now);
    cluster.work(1);
    cluster.deliver_all();
    let entry = cluster.node(1).propose("a".into(), now).unwrap();
    cluster.node(1).transfer_leader(PeerId(2), now).unwrap();
    cluster.work(1);
    let appends = std::mem::take(&mut cluster.network).into_iter();
    let (quick, slow) = appends.partition(|append| append.to == 2);
    cluster.network = quick;
    cluster.deliver_all();
    let target = cluster.node(1).follower(PeerId(2)).expect("it leads");
    assert_eq!(target.matched, entry.index);
    assert!(cluster.node(1).commit() < entry.index);
    cluster.network = slow;
    cluster.deliver_all();
    assert_eq!(cluster.leader(), Some(2));
}
