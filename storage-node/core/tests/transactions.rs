//! Transactions on three replicas: region-wide commands, 1PC, lock waits and deadlocks.
#![allow(clippy::unwrap_used)]

mod harness;

use bytes::Bytes;
use harness::{Answer, Cluster};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::*;
use yadkv_proto::yadkvpb::SweepRequest;
use yadkv_storage_core::message::{Input, MergeTask};
use yadkv_storage_core::txn::deadlock;

const START: u64 = 10 << 18;

fn key(number: usize) -> Bytes {
    // In keyspace 1 of API V2.
    let name = format!("x\0\0\u{1}key{number:04}");
    name.into()
}

/// Returns the store that leads a key's region.
fn leads(cluster: &Cluster, number: usize) -> u64 {
    let stored = yadkv_proto::codec::encode(&key(number));
    let region = cluster.context(1, &stored, ApiVersion::V2).region_id;
    cluster.leader(region).unwrap()
}

fn context_at(cluster: &Cluster, store: u64, number: usize) -> Context {
    let stored = yadkv_proto::codec::encode(&key(number));
    cluster.context(store, &stored, ApiVersion::V2)
}

fn context(cluster: &Cluster) -> Option<Box<Context>> {
    Some(Box::new(context_at(cluster, leads(cluster, 0), 0)))
}

/// Starts a cluster and waits for all leaders.
fn led(borders: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(borders);
    while (1..=borders.len() as u64).any(|region| cluster.leader(region).is_none()) {
        cluster.tick();
    }
    cluster.tick();
    cluster
}

/// A cluster in whose only region a dead transaction holds many locks.
fn locked(locks: usize) -> Cluster {
    let mut cluster = led(&[""]);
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
    let Some(StoreResponse::KvPrewrite(answer)) = ask(&mut cluster, prewrite).take() else {
        panic!("no response to the prewrite");
    };
    assert_eq!(answer, PrewriteResponse::default());
    cluster
}

fn ask(cluster: &mut Cluster, request: impl Into<StoreRequest>) -> Answer {
    let leads = cluster.leader(1).unwrap();
    cluster.call(leads, request.into())
}

fn end_all(cluster: &Cluster) -> StoreRequest {
    ResolveLockRequest {
        context: context(cluster),
        start_version: START,
        ..Default::default()
    }
    .into()
}

/// Counts the locks in the region that contains key `from`.
fn left(cluster: &mut Cluster, region: u64, from: usize) -> usize {
    let leads = cluster.leader(region).unwrap();
    let scan = ScanLockRequest {
        context: Some(Box::new(context_at(cluster, leads, from))),
        max_version: u64::MAX,
        ..Default::default()
    };
    match cluster.call(leads, scan.into()).take() {
        Some(StoreResponse::KvScanLock(answer)) if answer.region_error.is_none() => {
            answer.locks.len()
        }
        other => panic!("no response to the scan: {other:?}"),
    }
}

/// A client remembers that the region is clean, and would wait forever on a remaining lock.
#[test]
fn all_locks_of_a_region_end_before_it_is_called_clean() {
    let mut cluster = locked(700);
    assert_eq!(left(&mut cluster, 1, 0), 700);
    let request = end_all(&cluster);
    let answer = ask(&mut cluster, request).take();
    assert_eq!(
        answer,
        Some(StoreResponse::KvResolveLock(Default::default()))
    );
    assert_eq!(left(&mut cluster, 1, 0), 0);
}

#[test]
fn a_region_that_is_split_meanwhile_is_not_called_clean() {
    let mut cluster = locked(700);
    let leads = cluster.leader(1).unwrap();
    let resolved = cluster.submit(leads, end_all(&cluster));
    let split = SplitRegionRequest {
        context: context(&cluster),
        split_keys: vec![key(600)],
        ..Default::default()
    };
    let split = cluster.submit(leads, split.into());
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
        1 => (left(&mut cluster, other, 600), left(&mut cluster, 1, 0)),
        _ => (left(&mut cluster, 1, 600), left(&mut cluster, other, 0)),
    };
    assert!(behind + before > 0, "the split came too late to matter");
    let Some(StoreResponse::KvResolveLock(answer)) = resolved.take() else {
        panic!("no response");
    };
    assert!(answer.region_error.is_some(), "{answer:?}");
}

/// Commits one mutation with 1PC.
fn at_once(cluster: &mut Cluster, number: usize, start_version: u64, op: Op) -> PrewriteResponse {
    let leads = leads(cluster, number);
    let request = change(cluster, number, start_version, op);
    match cluster.call(leads, request.into()).take() {
        Some(StoreResponse::KvPrewrite(answer)) => answer,
        other => panic!("no response: {other:?}"),
    }
}

fn change(cluster: &Cluster, number: usize, start_version: u64, op: Op) -> PrewriteRequest {
    PrewriteRequest {
        context: Some(Box::new(context_at(
            cluster,
            leads(cluster, number),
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
    let answer = at_once(cluster, number, start, Op::Put);
    assert!(answer.one_pc_commit_ts != 0, "not committed: {answer:?}");
    answer.one_pc_commit_ts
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
        Some(StoreResponse::KvGet(answer)) => answer.commit_ts,
        other => panic!("no response to the read: {other:?}"),
    }
}

#[test]
fn a_commit_that_comes_again_when_it_is_forgotten_is_neither_done_nor_refused() {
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
            Some(StoreResponse::KvCommit(answer)) => answer,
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
    let answer = commit(&mut cluster, START);
    let unknown = answer.region_error.expect("a region error");
    assert!(unknown.undetermined_result.is_some(), "{unknown:?}");
    // Above the safe point, the outcome is still known.
    let refused = commit(&mut cluster, replaced + 1).error;
    assert!(
        refused
            .expect("it has no lock")
            .txn_lock_not_found
            .is_some()
    );
}

#[test]
fn a_commit_at_once_is_later_than_what_any_replica_was_read_at() {
    let mut cluster = led(&[""]);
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
fn a_region_knows_how_far_its_parts_were_read_before_they_merged() {
    let mut cluster = led(&["", "x\0\0\u{1}key1"]);
    let (near, far) = (0, 1000);
    put(&mut cluster, near, START);
    let first = put(&mut cluster, far, START);
    for _ in 0..10 {
        cluster.tick();
    }
    let reads = cluster.now.wall_ms << 18;
    let source = leads(&cluster, far);
    assert_eq!(read(&mut cluster, source, far, reads), first);
    let task = MergeTask {
        epoch: cluster.region(2).unwrap().region_epoch.unwrap(),
        target: cluster.region(1).unwrap(),
    };
    cluster.input(source, Input::Merge(RegionId(2), task));
    for _ in 0..10 {
        cluster.tick();
    }
    assert_eq!(cluster.regions.len(), 1, "they have merged");
    let second = put(&mut cluster, far, first);
    assert!(second > reads, "{second} is not above an earlier read");
}

#[test]
fn a_leader_whose_lease_is_over_does_not_say_that_a_key_exists() {
    let mut cluster = led(&[""]);
    let first = put(&mut cluster, 0, START);
    let told = at_once(&mut cluster, 0, first, Op::Insert);
    assert!(told.errors[0].already_exist.is_some());
    let leads = leads(&cluster, 0);
    let insert = change(&cluster, 0, first, Op::Insert);
    cluster.cut.insert(leads);
    for _ in 0..6 {
        cluster.tick();
    }
    // A new leader may have deleted the key.
    assert_eq!(cluster.call(leads, insert.into()).take(), None);
}

/// Requests a pessimistic lock on the first key.
fn hold(cluster: &mut Cluster, start_version: u64) -> Answer {
    hold_one(cluster, 0, start_version)
}

fn hold_one(cluster: &mut Cluster, number: usize, start_version: u64) -> Answer {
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
    let leads = leads(cluster, 0);
    cluster.call(leads, request.into())
}

/// Releases all of a transaction's pessimistic locks in the region.
fn let_go(cluster: &mut Cluster, start_version: u64) {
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
fn a_lock_of_others_is_waited_for() {
    let taken = Some(StoreResponse::KvPessimisticLock(Default::default()));
    let mut cluster = led(&[""]);
    assert_eq!(hold(&mut cluster, START).take(), taken);
    let second = hold(&mut cluster, START + 1);
    assert_eq!(second.take(), None, "it waits");
    let_go(&mut cluster, START);
    assert_eq!(second.take(), taken);

    let third = hold(&mut cluster, START + 2);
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

    let fourth = hold(&mut cluster, START + 3);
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
fn who_began_first_comes_next_whoever_asked_first() {
    let taken = Some(StoreResponse::KvPessimisticLock(Default::default()));
    let mut cluster = led(&[""]);
    assert_eq!(hold(&mut cluster, START).take(), taken);
    let young = hold(&mut cluster, START + 9);
    let old = hold(&mut cluster, START + 1);
    let_go(&mut cluster, START);
    assert_eq!((old.take(), young.take()), (taken.clone(), None));
    // Retries after a client timeout succeed once the first request gets the lock.
    let [once, again] = [(); 2].map(|()| hold(&mut cluster, START + 9));
    assert_eq!((once.take(), again.take()), (None, None));
    // A waiter whose transaction has ended passes the wake-up on.
    let ended = hold(&mut cluster, START + 2);
    let rollback = BatchRollbackRequest {
        context: context(&cluster),
        start_version: START + 2,
        keys: vec![key(0)],
        ..Default::default()
    };
    ask(&mut cluster, rollback);
    let_go(&mut cluster, START + 1);
    let Some(StoreResponse::KvPessimisticLock(answer)) = ended.take() else {
        panic!("no response");
    };
    assert!(answer.errors[0].abort.contains("has ended"), "{answer:?}");
    assert_eq!(young.take(), taken);
    assert_eq!((once.take(), again.take()), (taken.clone(), taken));
}

#[test]
fn two_that_wait_for_each_other_are_told_and_one_of_them_ends() {
    let taken = Some(StoreResponse::KvPessimisticLock(Default::default()));
    let mut cluster = led(&[""]);
    let (one, two) = (START, START + 1);
    assert_eq!(hold_one(&mut cluster, 1, one).take(), taken);
    assert_eq!(hold_one(&mut cluster, 2, two).take(), taken);
    let first = hold_one(&mut cluster, 2, one);
    let second = hold_one(&mut cluster, 1, two);
    cluster.tick();
    let leader = cluster.leader(1).unwrap();
    let now = cluster.now.moment;
    let directory = |cluster: &Cluster| {
        let running = cluster.stores[&leader].running.as_ref().unwrap();
        running.front.directory.clone()
    };
    let directory = directory(&cluster);
    let waits = deadlock::waits(&directory, now);
    let edges: Vec<_> = waits
        .iter()
        .map(|wait| (wait.txn, wait.wait_for_txn))
        .collect();
    assert_eq!(edges, [(one, two), (two, one)]);
    let cycle = [waits[1].clone(), waits[0].clone()];
    deadlock::end(&directory, &cycle);
    assert_eq!(first.take(), None, "it waits");
    let Some(StoreResponse::KvPessimisticLock(ended)) = second.take() else {
        panic!("it waits for ever");
    };
    let told = ended.errors[0].deadlock.clone().unwrap();
    // The deadlock key is the one that the victim holds.
    assert_eq!((told.lock_ts, &told.deadlock_key), (one, &key(2)));
    assert_eq!(told.deadlock_key_hash, waits[0].key_hash);
    // A remaining waiter now waits for the new holder.
    let third = hold_one(&mut cluster, 2, START + 9);
    let_go(&mut cluster, two);
    assert_eq!((first.take(), third.take()), (taken, None));
    cluster.tick();
    let waits = deadlock::waits(&directory, cluster.now.moment);
    assert_eq!((waits[0].txn, waits[0].wait_for_txn), (START + 9, one));
}
