//! Async commit and pessimistic locks.

use super::*;
use crate::mvcc::unresolved;

const START: u64 = 10;

/// Prewrites some keys of an async-commit transaction on `a`, `b` and `c`.
fn prewrite_async(fixture: &Fixture, names: &[u8], max_ts: u64) -> PrewriteResponse {
    let mutations = names.iter().map(|name| put(*name, "new"));
    let request = PrewriteRequest {
        context: context(),
        mutations: mutations.collect(),
        primary_lock: key(b'a'),
        start_version: START,
        lock_ttl: 3000,
        use_async_commit: true,
        secondaries: vec![key(b'b'), key(b'c')],
        min_commit_ts: START + 1,
        max_commit_ts: 1000,
        ..Default::default()
    };
    match fixture.execute_at(request, Some(max_ts + 1)) {
        Ok(StoreResponse::KvPrewrite(response)) => response,
        other => panic!("{other:?}"),
    }
}

fn check_secondaries(fixture: &Fixture, names: &[u8]) -> CheckSecondaryLocksResponse {
    let request = CheckSecondaryLocksRequest {
        context: context(),
        keys: names.iter().copied().map(key).collect(),
        start_version: START,
    };
    match fixture.execute(request) {
        Ok(StoreResponse::KvCheckSecondaryLocks(response)) => response,
        other => panic!("{other:?}"),
    }
}

#[test]
fn async_commit_ts_is_the_maximum_over_all_locks() {
    let fixture = Fixture::new();
    assert_eq!(prewrite_async(&fixture, b"a", 20).min_commit_ts, 21);
    assert_eq!(prewrite_async(&fixture, b"bc", 40).min_commit_ts, 41);
    assert_eq!(
        prewrite_async(&fixture, b"a", 60).min_commit_ts,
        21,
        "duplicate"
    );
    // `CheckTxnStatus` never rolls back an async-commit primary, even an expired one.
    let primary = fixture.check(START, b'a');
    let lock = primary.lock_info.expect("its secondaries decide");
    assert_eq!(lock.secondaries, [key(b'b'), key(b'c')]);
    assert_eq!((lock.use_async_commit, lock.min_commit_ts), (true, 21));
    let cleanup = CleanupRequest {
        key: key(b'a'),
        start_version: START,
        ..Default::default()
    };
    match fixture.execute(cleanup) {
        Ok(StoreResponse::KvCleanup(response)) => assert!(response.error.is_some(), "{response:?}"),
        other => panic!("{other:?}"),
    }
    let checked = check_secondaries(&fixture, b"bc").locks;
    assert_eq!(
        checked.iter().map(|lock| lock.min_commit_ts).max(),
        Some(41)
    );
    assert_eq!(fixture.resolve(START, 41, b"ab"), None);
    // A later check reports the commit and resolves the remaining lock.
    assert_eq!(check_secondaries(&fixture, b"bc").commit_ts, 41);
    assert_eq!(fixture.scan(41, 9, false), "a=new b=new c=new");
    assert_eq!(fixture.scan(40, 9, false), "");
    assert_eq!(
        prewrite_async(&fixture, b"bc", 60).min_commit_ts,
        41,
        "late"
    );
}

/// Otherwise the client and a lock resolver would commit at different timestamps.
#[test]
fn retried_prewrite_returns_the_original_min_commit_ts() {
    let fixture = Fixture::new();
    assert_eq!(prewrite_async(&fixture, b"ab", 20).min_commit_ts, 21);
    let again = |mutations| {
        let request = PrewriteRequest {
            context: context(),
            mutations,
            primary_lock: key(b'a'),
            start_version: START,
            use_async_commit: true,
            min_commit_ts: START + 1,
            max_commit_ts: START + 2,
            ..Default::default()
        };
        // No timestamp is passed, as on a new leader that has not synced `max_ts`.
        match fixture.execute(request) {
            Ok(StoreResponse::KvPrewrite(response)) => response.min_commit_ts,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(again(vec![put(b'a', "new"), put(b'b', "new")]), 21);
    assert_eq!(again(vec![with(Op::CheckNotExists, b'd')]), START + 1);
    assert_eq!(again(vec![put(b'b', "new"), put(b'c', "new")]), 0);
}

#[test]
fn check_secondary_locks_rejects_a_late_prewrite() {
    let fixture = Fixture::new();
    prewrite_async(&fixture, b"a", 20);
    prewrite_async(&fixture, b"b", 20);
    let checked = check_secondaries(&fixture, b"bc");
    assert_eq!((checked.locks.len(), checked.commit_ts), (0, 0));
    let late = prewrite_async(&fixture, b"c", 20).errors;
    assert!(late[0].conflict.is_some(), "{late:?}");
    assert_eq!(fixture.scan(99, 9, false), "a?", "the check rolled back b");
}

#[test]
fn fallback_to_2pc_covers_the_whole_transaction() {
    let fixture = Fixture::new();
    assert_eq!(
        prewrite_async(&fixture, b"b", 2000).min_commit_ts,
        0,
        "too late"
    );
    assert_eq!(
        prewrite_async(&fixture, b"abc", 20).min_commit_ts,
        0,
        "b has a 2PC lock"
    );
    let locks = check_secondaries(&fixture, b"bc").locks;
    assert!(locks.iter().all(|lock| !lock.use_async_commit));
    // In 2PC the primary alone decides, and its lock has expired.
    assert_eq!(fixture.check(START, b'a').lock_info, None);
}

#[test]
fn an_async_commit_lock_that_a_response_shows_is_queued_for_the_stores_resolver() {
    let fixture = Fixture::new();
    prewrite_async(&fixture, b"abc", 20);
    let response = StoreResponse::KvGet(fixture.get(b'b', 50));
    unresolved::queue_async_commit_locks(&fixture.region, context().as_deref(), &response);
    let now = yadkv_proto::time::Moment;
    let due =
        |at| unresolved::take_due(&fixture.region, now(at), &fixture.engine).expect("it reads");
    assert_eq!(due(0), [], "within the grace period");
    let due = due(1_000_000_000);
    assert_eq!(due.len(), 1);
    assert!(due[0].v2 && due[0].lock.primary_lock == key(b'a'));
}

#[test]
fn one_pc_commits_above_for_update_ts() {
    let fixture = Fixture::new();
    assert_eq!(fixture.lock((START, 70), b'a', b"a").errors, []);
    let request = PrewriteRequest {
        context: context(),
        mutations: vec![put(b'a', "new")],
        primary_lock: key(b'a'),
        start_version: START,
        for_update_ts: START,
        pessimistic_actions: vec![PessimisticAction::DoPessimisticCheck as i32],
        try_one_pc: true,
        max_commit_ts: 1000,
        ..Default::default()
    };
    match fixture.execute_at(request, Some(20)) {
        Ok(StoreResponse::KvPrewrite(response)) => assert_eq!(response.one_pc_commit_ts, 71),
        other => panic!("{other:?}"),
    }
}

#[test]
fn force_lock_reports_the_conflict() {
    let fixture = Fixture::new();
    fixture.prewrite(20, b'a', vec![put(b'a', "1")]);
    fixture.commit(20, 22, b"a");
    let lock = |name: u8, assertion: Assertion| {
        let request = PessimisticLockRequest {
            context: context(),
            mutations: vec![Mutation {
                assertion: assertion as i32,
                ..with(Op::PessimisticLock, name)
            }],
            primary_lock: key(b'a'),
            start_version: START,
            for_update_ts: START,
            wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock as i32,
            ..Default::default()
        };
        match fixture.execute(request) {
            Ok(StoreResponse::KvPessimisticLock(response)) => response,
            other => panic!("{other:?}"),
        }
    };
    let rejected = lock(b'a', Assertion::NotExist).errors;
    assert!(rejected[0].conflict.is_some(), "{rejected:?}");
    let changed = PessimisticLockKeyResult {
        r#type: PessimisticLockKeyResultType::LockResultLockedWithConflict as i32,
        value: "1".into(),
        existence: true,
        locked_with_conflict_ts: 22,
        ..Default::default()
    };
    for _ in ["first", "again"] {
        assert_eq!(
            lock(b'a', Assertion::None).results,
            std::slice::from_ref(&changed)
        );
    }
    assert_eq!(lock(b'b', Assertion::None).results, [Default::default()]);
    assert_eq!(
        fixture.prewrite_locked((START, 22), b'a', put(b'a', "2")),
        []
    );
}
