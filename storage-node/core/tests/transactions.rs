//! Transactions on three replicas: region-wide commands, 1PC, lock waits and deadlocks.

use crate::harness::{Cluster, ResponseSlot};
use bytes::Bytes;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::*;
use yadkv_proto::yadkvpb::SweepRequest;
use yadkv_storage_core::raftstore::message::{AdminInput, Input, MergeTask};
use yadkv_storage_core::txn::deadlock;

const START: u64 = 10 << 18;

fn key(number: usize) -> Bytes {
    // In keyspace 1 of API V2.
    let name = format!("x\0\0\u{1}key{number:04}");
    name.into()
}

/// Returns the store that leads a key's region.
fn leader_of(cluster: &Cluster, number: usize) -> u64 {
    let stored = yadkv_proto::codec::encode(&key(number));
    let region = cluster.context(1, &stored, ApiVersion::V2).region_id;
    cluster.leader(region).unwrap()
}

fn context_at(cluster: &Cluster, store: u64, number: usize) -> Context {
    let stored = yadkv_proto::codec::encode(&key(number));
    cluster.context(store, &stored, ApiVersion::V2)
}

fn context(cluster: &Cluster) -> Option<Box<Context>> {
    Some(Box::new(context_at(cluster, leader_of(cluster, 0), 0)))
}

/// Starts a cluster and waits for all leaders.
fn start_cluster(boundaries: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(boundaries);
    while (1..=boundaries.len() as u64).any(|region| cluster.leader(region).is_none()) {
        cluster.tick();
    }
    cluster.tick();
    cluster
}

/// A cluster in whose only region a dead transaction holds many locks.
fn locked(locks: usize) -> Cluster {
    let mut cluster = start_cluster(&[""]);
    let mutation = |number| Mutation {
        op: Op::Put as i32,
        key: key(number),
        value: "v".into(),
        ..Default::default()
    };
    let prewrite = PrewriteRequest {
        context: context(&cluster),
        mutations: (0..locks).map(mutation).collect(),
        primary_lock: key(0),
        start_version: START,
        lock_ttl: 1,
        ..Default::default()
    };
    let Some(StoreResponse::KvPrewrite(response)) = ask(&mut cluster, prewrite).take() else {
        panic!("no response to the prewrite");
    };
    assert_eq!(response, PrewriteResponse::default());
    cluster
}

fn ask(cluster: &mut Cluster, request: impl Into<StoreRequest>) -> ResponseSlot {
    let leader = cluster.leader(1).unwrap();
    cluster.call(leader, request.into())
}

fn resolve_all(cluster: &Cluster) -> StoreRequest {
    ResolveLockRequest {
        context: context(cluster),
        start_version: START,
        ..Default::default()
    }
    .into()
}

/// Counts the locks in the region that contains key `from`.
fn count_locks(cluster: &mut Cluster, region: u64, from: usize) -> usize {
    let leader = cluster.leader(region).unwrap();
    let scan = ScanLockRequest {
        context: Some(Box::new(context_at(cluster, leader, from))),
        max_version: u64::MAX,
        ..Default::default()
    };
    match cluster.call(leader, scan.into()).take() {
        Some(StoreResponse::KvScanLock(response)) if response.region_error.is_none() => {
            response.locks.len()
        }
        other => panic!("no response to the scan: {other:?}"),
    }
}

/// A client remembers that the region is clean, and would wait forever on a remaining lock.
#[test]
fn region_wide_resolve_covers_all_pages() {
    let mut cluster = locked(700);
    assert_eq!(count_locks(&mut cluster, 1, 0), 700);
    let request = resolve_all(&cluster);
    let response = ask(&mut cluster, request).take();
    assert_eq!(
        response,
        Some(StoreResponse::KvResolveLock(Default::default()))
    );
    assert_eq!(count_locks(&mut cluster, 1, 0), 0);
}

#[test]
fn region_wide_resolve_fails_on_a_split() {
    let mut cluster = locked(700);
    let leader = cluster.leader(1).unwrap();
    let resolved = cluster.submit(leader, resolve_all(&cluster));
    let split = SplitRegionRequest {
        context: context(&cluster),
        split_keys: vec![key(600)],
        ..Default::default()
    };
    let split = cluster.submit(leader, split.into());
    cluster.settle();
    for _ in 0..10 {
        cluster.tick();
    }
    let Some(StoreResponse::SplitRegion(split)) = split.take() else {
        panic!("no response to the split");
    };
    let parts: Vec<_> = split.regions.iter().map(|region| region.id).collect();
    assert_eq!(parts.len(), 2, "{split:?}");
    let other = parts.into_iter().find(|part| *part != 1).unwrap();
    while cluster.leader(other).is_none() {
        cluster.tick();
    }
    let (behind, before) = match cluster.regions[0].id {
        1 => (
            count_locks(&mut cluster, other, 600),
            count_locks(&mut cluster, 1, 0),
        ),
        _ => (
            count_locks(&mut cluster, 1, 600),
            count_locks(&mut cluster, other, 0),
        ),
    };
    assert!(behind + before > 0, "the split came too late to matter");
    let Some(StoreResponse::KvResolveLock(response)) = resolved.take() else {
        panic!("no response");
    };
    assert!(response.region_error.is_some(), "{response:?}");
}

/// Commits one mutation with 1PC.
fn one_pc(cluster: &mut Cluster, number: usize, start_version: u64, op: Op) -> PrewriteResponse {
    let leader = leader_of(cluster, number);
    let request = change(cluster, number, start_version, op);
    match cluster.call(leader, request.into()).take() {
        Some(StoreResponse::KvPrewrite(response)) => response,
        other => panic!("no response: {other:?}"),
    }
}

fn change(cluster: &Cluster, number: usize, start_version: u64, op: Op) -> PrewriteRequest {
    PrewriteRequest {
        context: Some(Box::new(context_at(
            cluster,
            leader_of(cluster, number),
            number,
        ))),
        mutations: vec![Mutation {
            op: op as i32,
            key: key(number),
            value: "v".into(),
            ..Default::default()
        }],
        primary_lock: key(number),
        start_version,
        lock_ttl: 3000,
        try_one_pc: true,
        max_commit_ts: u64::MAX,
        ..Default::default()
    }
}

/// Puts a key with 1PC and returns its commit timestamp.
fn put(cluster: &mut Cluster, number: usize, start: u64) -> u64 {
    let response = one_pc(cluster, number, start, Op::Put);
    assert!(
        response.one_pc_commit_ts != 0,
        "not committed: {response:?}"
    );
    response.one_pc_commit_ts
}

/// Returns the commit timestamp that a replica read sees on `store`.
fn read(cluster: &mut Cluster, store: u64, number: usize, version: u64) -> u64 {
    let mut context = context_at(cluster, store, number);
    context.replica_read = true;
    let get = GetRequest {
        context: Some(Box::new(context)),
        key: key(number),
        version,
        ..Default::default()
    };
    match cluster.call(store, get.into()).take() {
        Some(StoreResponse::KvGet(response)) => response.commit_ts,
        other => panic!("no response to the read: {other:?}"),
    }
}

#[test]
fn commit_retried_after_gc_is_undetermined() {
    let mut cluster = locked(1);
    let commit = |cluster: &mut Cluster, start_version| {
        let request = CommitRequest {
            context: context(cluster),
            start_version,
            keys: vec![key(0)],
            commit_version: start_version + 1,
            ..Default::default()
        };
        match ask(cluster, request).take() {
            Some(StoreResponse::KvCommit(response)) => response,
            other => panic!("no response to the commit: {other:?}"),
        }
    };
    let done = CommitResponse {
        commit_version: START + 1,
        ..Default::default()
    };
    assert_eq!(commit(&mut cluster, START), done);
    assert_eq!(commit(&mut cluster, START), done);
    let replaced = put(&mut cluster, 0, START + 2);
    let sweep = SweepRequest {
        context: context(&cluster),
        safe_point: replaced,
        ..Default::default()
    };
    let Some(StoreResponse::Sweep(swept)) = ask(&mut cluster, sweep).take() else {
        panic!("no response to the sweep");
    };
    assert_eq!((swept.deleted, &swept.next[..]), (1, &b""[..]));
    let response = commit(&mut cluster, START);
    let unknown = response.region_error.expect("a region error");
    assert!(unknown.undetermined_result.is_some(), "{unknown:?}");
    // Above the safe point, the outcome is still known.
    let rejected = commit(&mut cluster, replaced + 1).error;
    assert!(
        rejected
            .expect("it has no lock")
            .txn_lock_not_found
            .is_some()
    );
}

#[test]
fn one_pc_commits_above_replica_reads() {
    let mut cluster = start_cluster(&[""]);
    let first = put(&mut cluster, 0, START);
    assert!(first > START);
    assert_eq!(put(&mut cluster, 0, START), first, "duplicate");
    let follower = cluster.leader(1).unwrap() % 3 + 1;
    let reads = first + 1000;
    assert_eq!(read(&mut cluster, follower, 0, reads), first);
    let second = put(&mut cluster, 0, first);
    assert!(second > reads, "{second} is not above an earlier read");
    assert_eq!(read(&mut cluster, follower, 0, reads), first);
    assert_eq!(read(&mut cluster, follower, 0, second), second);
}

#[test]
fn max_ts_covers_reads_of_a_merge_source() {
    let mut cluster = start_cluster(&["", "x\0\0\u{1}key1"]);
    let (near, far) = (0, 1000);
    put(&mut cluster, near, START);
    let first = put(&mut cluster, far, START);
    for _ in 0..10 {
        cluster.tick();
    }
    let reads = cluster.now.wall_ms << 18;
    let source = leader_of(&cluster, far);
    assert_eq!(read(&mut cluster, source, far, reads), first);
    let task = MergeTask {
        epoch: cluster.region(2).unwrap().region_epoch.unwrap(),
        target: cluster.region(1).unwrap(),
    };
    cluster.input(source, Input::Admin(RegionId(2), AdminInput::Merge(task)));
    for _ in 0..10 {
        cluster.tick();
    }
    assert_eq!(cluster.regions.len(), 1, "they have merged");
    let second = put(&mut cluster, far, first);
    assert!(second > reads, "{second} is not above an earlier read");
}

#[test]
fn read_only_result_needs_a_valid_lease() {
    let mut cluster = start_cluster(&[""]);
    let first = put(&mut cluster, 0, START);
    let result = one_pc(&mut cluster, 0, first, Op::Insert);
    assert!(result.errors[0].already_exist.is_some());
    let leader = leader_of(&cluster, 0);
    let insert = change(&cluster, 0, first, Op::Insert);
    cluster.partitioned.insert(leader);
    for _ in 0..6 {
        cluster.tick();
    }
    // A new leader may have deleted the key.
    assert_eq!(cluster.call(leader, insert.into()).take(), None);
}

/// Requests a pessimistic lock on the first key.
fn lock_first(cluster: &mut Cluster, start_version: u64) -> ResponseSlot {
    lock_key(cluster, 0, start_version)
}

fn lock_key(cluster: &mut Cluster, number: usize, start_version: u64) -> ResponseSlot {
    let request = PessimisticLockRequest {
        context: context(cluster),
        mutations: vec![Mutation {
            op: Op::PessimisticLock as i32,
            key: key(number),
            ..Default::default()
        }],
        primary_lock: key(0),
        start_version,
        for_update_ts: start_version,
        lock_ttl: 3000,
        ..Default::default()
    };
    let leader = leader_of(cluster, 0);
    cluster.call(leader, request.into())
}

/// Releases all of a transaction's pessimistic locks in the region.
fn unlock_all(cluster: &mut Cluster, start_version: u64) {
    let request = PessimisticRollbackRequest {
        context: context(cluster),
        start_version,
        for_update_ts: start_version,
        ..Default::default()
    };
    let done = ask(cluster, request).take();
    let clean = StoreResponse::KvPessimisticRollback(Default::default());
    assert_eq!(done, Some(clean));
}

#[test]
fn lock_wait_ends_on_release_timeout_or_split() {
    let taken = Some(StoreResponse::KvPessimisticLock(Default::default()));
    let mut cluster = start_cluster(&[""]);
    assert_eq!(lock_first(&mut cluster, START).take(), taken);
    let second = lock_first(&mut cluster, START + 1);
    assert_eq!(second.take(), None, "it waits");
    unlock_all(&mut cluster, START);
    assert_eq!(second.take(), taken);

    let third = lock_first(&mut cluster, START + 2);
    for _ in 0..9 {
        cluster.tick();
        assert_eq!(third.take(), None, "it waits");
    }
    cluster.tick();
    let Some(StoreResponse::KvPessimisticLock(late)) = third.take() else {
        panic!("it waits for ever");
    };
    let lock = late.errors[0].locked.clone().unwrap();
    assert_eq!(lock.lock_version, START + 1);

    let fourth = lock_first(&mut cluster, START + 3);
    let split = SplitRegionRequest {
        context: context(&cluster),
        split_keys: vec![key(5)],
        ..Default::default()
    };
    ask(&mut cluster, split);
    cluster.tick();
    let Some(StoreResponse::KvPessimisticLock(moved)) = fourth.take() else {
        panic!("the split did not wake the waiter");
    };
    assert!(moved.region_error.is_some(), "{moved:?}");
}

#[test]
fn oldest_waiter_is_woken_first() {
    let taken = Some(StoreResponse::KvPessimisticLock(Default::default()));
    let mut cluster = start_cluster(&[""]);
    assert_eq!(lock_first(&mut cluster, START).take(), taken);
    let young = lock_first(&mut cluster, START + 9);
    let old = lock_first(&mut cluster, START + 1);
    unlock_all(&mut cluster, START);
    assert_eq!((old.take(), young.take()), (taken.clone(), None));
    // Retries after a client timeout succeed once the first request gets the lock.
    let [once, again] = [(); 2].map(|()| lock_first(&mut cluster, START + 9));
    assert_eq!((once.take(), again.take()), (None, None));
    // A waiter whose transaction has ended passes the wake-up on.
    let ended = lock_first(&mut cluster, START + 2);
    let rollback = BatchRollbackRequest {
        context: context(&cluster),
        start_version: START + 2,
        keys: vec![key(0)],
        ..Default::default()
    };
    ask(&mut cluster, rollback);
    unlock_all(&mut cluster, START + 1);
    let Some(StoreResponse::KvPessimisticLock(response)) = ended.take() else {
        panic!("no response");
    };
    assert!(
        response.errors[0].abort.contains("has ended"),
        "{response:?}"
    );
    assert_eq!(young.take(), taken);
    assert_eq!((once.take(), again.take()), (taken.clone(), taken));
}

#[test]
fn deadlock_is_reported_and_its_victim_aborted() {
    let taken = Some(StoreResponse::KvPessimisticLock(Default::default()));
    let mut cluster = start_cluster(&[""]);
    let (one, two) = (START, START + 1);
    assert_eq!(lock_key(&mut cluster, 1, one).take(), taken);
    assert_eq!(lock_key(&mut cluster, 2, two).take(), taken);
    let first = lock_key(&mut cluster, 2, one);
    let second = lock_key(&mut cluster, 1, two);
    cluster.tick();
    let leader = cluster.leader(1).unwrap();
    let now = cluster.now.moment;
    let store_state = |cluster: &Cluster| {
        let running = cluster.stores[&leader].running.as_ref().unwrap();
        running.dispatcher.store_state.clone()
    };
    let store_state = store_state(&cluster);
    let waits = deadlock::wait_for_entries(&store_state.regions, now);
    let edges: Vec<_> = waits
        .iter()
        .map(|wait| (wait.txn, wait.wait_for_txn))
        .collect();
    assert_eq!(edges, [(one, two), (two, one)]);
    let cycle = [waits[1].clone(), waits[0].clone()];
    deadlock::abort_victim(&store_state.regions, &cycle);
    assert_eq!(first.take(), None, "it waits");
    let Some(StoreResponse::KvPessimisticLock(ended)) = second.take() else {
        panic!("it waits for ever");
    };
    let result = ended.errors[0].deadlock.clone().unwrap();
    // The deadlock key is the one that the victim holds.
    assert_eq!((result.lock_ts, &result.deadlock_key), (one, &key(2)));
    assert_eq!(result.deadlock_key_hash, waits[0].key_hash);
    // A remaining waiter now waits for the new holder.
    let third = lock_key(&mut cluster, 2, START + 9);
    unlock_all(&mut cluster, two);
    assert_eq!((first.take(), third.take()), (taken, None));
    cluster.tick();
    let waits = deadlock::wait_for_entries(&store_state.regions, cluster.now.moment);
    assert_eq!((waits[0].txn, waits[0].wait_for_txn), (START + 9, one));
}
