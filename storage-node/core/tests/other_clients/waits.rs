//! Every request gets its response in time, and a commit gets its true outcome.

use crate::harness::{Cluster, ResponseSlot};
use crate::other_clients::{response, ts};
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::*;

#[test]
fn a_lock_wait_in_a_hibernating_region_ends_at_its_limit() {
    let mut cluster = Cluster::of_two_regions();
    cluster.lock(ts(0), "a", "a");
    let leader = cluster.leader(1).unwrap();
    let hibernates = |cluster: &Cluster| {
        let worker = &cluster.stores[&leader].running.as_ref().unwrap().worker;
        worker.peer(RegionId(1)).unwrap().is_hibernating()
    };
    assert!((0..2000).any(|_| {
        cluster.tick();
        hibernates(&cluster)
    }));
    let pending = cluster.send(PessimisticLockRequest {
        wait_timeout: 500,
        ..cluster.lock_request(ts(1), "a", "a")
    });
    cluster.ticks(4);
    assert_eq!(pending.take(), None);
    cluster.tick();
    let done: PessimisticLockResponse = response(&pending);
    assert_eq!(done.errors[0].locked.as_ref().unwrap().lock_version, ts(0));
}

/// Sends a commit, isolates the leader after so many message exchanges, and waits until it has
/// stepped down.
fn commit_on_isolated_leader(exchanges: usize) -> (Cluster, ResponseSlot) {
    let mut cluster = Cluster::of_two_regions();
    cluster.prewrite(cluster.prewrite_request(ts(0), "a", "a"));
    let leader = cluster.leader(1).unwrap();
    let pending = cluster.submit(leader, cluster.commit_request(ts(0), ts(1), &["a"]).into());
    for _ in 0..exchanges {
        cluster.exchange();
    }
    cluster.partitioned.insert(leader);
    let leads = |cluster: &Cluster| {
        let worker = &cluster.stores[&leader].running.as_ref().unwrap().worker;
        worker.peer(RegionId(1)).unwrap().is_leader()
    };
    while leads(&cluster) || cluster.leader(1).is_none() {
        cluster.tick();
    }
    assert_eq!(pending.take(), None, "the outcome is open");
    (cluster, pending)
}

#[test]
fn a_commit_that_the_next_leader_completes_succeeds() {
    let (mut cluster, pending) = commit_on_isolated_leader(1);
    cluster.partitioned.clear();
    cluster.ticks(10);
    let done: CommitResponse = response(&pending);
    assert_eq!((done.region_error, done.commit_version), (None, ts(1)));
}

#[test]
fn a_commit_that_the_next_leader_overwrites_certainly_fails() {
    let (mut cluster, pending) = commit_on_isolated_leader(0);
    cluster.partitioned.clear();
    cluster.ticks(10);
    let error = response::<CommitResponse>(&pending).region_error.unwrap();
    assert!(error.not_leader.is_some(), "{error:?}");
    assert!(cluster.get("a", ts(2)).error.is_some(), "the lock is there");
}

#[test]
fn a_commit_whose_leader_stays_isolated_is_undetermined() {
    let (mut cluster, pending) = commit_on_isolated_leader(1);
    cluster.ticks(15);
    let error = response::<CommitResponse>(&pending).region_error.unwrap();
    assert!(error.undetermined_result.is_some() && error.stale_command.is_some());
}
