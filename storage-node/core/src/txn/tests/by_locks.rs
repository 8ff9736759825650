//! Async commit and pessimistic locks.

use super::*;

const START: u64 = 10;

/// Prewrites some keys of an async-commit transaction on `a`, `b` and `c`.
fn part(bench: &Bench, names: &[u8], read: u64) -> PrewriteResponse {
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
    match bench.judge_at(request, Some(read + 1)) {
        Ok(StoreResponse::KvPrewrite(response)) => response,
        other => panic!("{other:?}"),
    }
}

fn ask(bench: &Bench, names: &[u8]) -> CheckSecondaryLocksResponse {
    let request = CheckSecondaryLocksRequest {
        context: context(),
        keys: names.iter().copied().map(key).collect(),
        start_version: START,
    };
    match bench.judge(request) {
        Ok(StoreResponse::KvCheckSecondaryLocks(response)) => response,
        other => panic!("{other:?}"),
    }
}

#[test]
fn all_locks_together_say_when_a_transaction_was_committed() {
    let bench = Bench::new();
    assert_eq!(part(&bench, b"a", 20).min_commit_ts, 21);
    assert_eq!(part(&bench, b"bc", 40).min_commit_ts, 41);
    assert_eq!(part(&bench, b"a", 60).min_commit_ts, 21, "duplicate");
    // `CheckTxnStatus` never rolls back an async-commit primary, even an expired one.
    let primary = bench.check(START, b'a');
    let lock = primary.lock_info.expect("its secondaries decide");
    assert_eq!(lock.secondaries, [key(b'b'), key(b'c')]);
    assert_eq!((lock.use_async_commit, lock.min_commit_ts), (true, 21));
    let cleanup = CleanupRequest {
        key: key(b'a'),
        start_version: START,
        ..Default::default()
    };
    match bench.judge(cleanup) {
        Ok(StoreResponse::KvCleanup(answer)) => assert!(answer.error.is_some(), "{answer:?}"),
        other => panic!("{other:?}"),
    }
    let told = ask(&bench, b"bc").locks;
    assert_eq!(told.iter().map(|lock| lock.min_commit_ts).max(), Some(41));
    assert_eq!(bench.resolve(START, 41, b"ab"), None);
    // A later check reports the commit and resolves the remaining lock.
    assert_eq!(ask(&bench, b"bc").commit_ts, 41);
    assert_eq!(bench.scan(41, 9, false), "a=new b=new c=new");
    assert_eq!(bench.scan(40, 9, false), "");
    assert_eq!(part(&bench, b"bc", 60).min_commit_ts, 41, "late");
}

/// Otherwise the client and a lock resolver would commit at different timestamps.
#[test]
fn a_repeated_part_tells_the_time_of_its_locks_whoever_leads() {
    let bench = Bench::new();
    assert_eq!(part(&bench, b"ab", 20).min_commit_ts, 21);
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
        match bench.judge(request) {
            Ok(StoreResponse::KvPrewrite(response)) => response.min_commit_ts,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(again(vec![put(b'a', "new"), put(b'b', "new")]), 21);
    assert_eq!(again(vec![with(Op::CheckNotExists, b'd')]), START + 1);
    assert_eq!(again(vec![put(b'b', "new"), put(b'c', "new")]), 0);
}

#[test]
fn a_key_that_is_not_locked_never_will_be() {
    let bench = Bench::new();
    part(&bench, b"a", 20);
    part(&bench, b"b", 20);
    let told = ask(&bench, b"bc");
    assert_eq!((told.locks.len(), told.commit_ts), (0, 0));
    let late = part(&bench, b"c", 20).errors;
    assert!(late[0].conflict.is_some(), "{late:?}");
    assert_eq!(bench.scan(99, 9, false), "a?", "the check rolled back b");
}

#[test]
fn what_is_declined_goes_on_in_two_phases_as_a_whole() {
    let bench = Bench::new();
    assert_eq!(part(&bench, b"b", 2000).min_commit_ts, 0, "too late");
    assert_eq!(
        part(&bench, b"abc", 20).min_commit_ts,
        0,
        "b has a 2PC lock"
    );
    let met = ask(&bench, b"bc").locks;
    assert!(met.iter().all(|lock| !lock.use_async_commit));
    // In 2PC the primary alone decides, and its lock has expired.
    assert_eq!(bench.check(START, b'a').lock_info, None);
}

#[test]
fn an_async_commit_lock_that_a_response_shows_is_queued_for_the_stores_resolver() {
    let bench = Bench::new();
    part(&bench, b"abc", 20);
    let shown = StoreResponse::KvGet(bench.get(b'b', 50));
    bench.region.meet_all(context().as_deref(), &shown);
    let now = yadkv_proto::time::Moment;
    let left = |at| {
        bench
            .region
            .met()
            .left(now(at), &bench.engine)
            .expect("it reads")
    };
    assert_eq!(left(0), [], "within the grace period");
    let left = left(1_000_000_000);
    assert_eq!(left.len(), 1);
    assert!(left[0].v2 && left[0].lock.primary_lock == key(b'a'));
}

#[test]
fn a_commit_by_one_call_is_later_than_what_was_told_of_its_locks() {
    let bench = Bench::new();
    assert_eq!(bench.lock((START, 70), b'a', b"a").errors, []);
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
    match bench.judge_at(request, Some(20)) {
        Ok(StoreResponse::KvPrewrite(answer)) => assert_eq!(answer.one_pc_commit_ts, 71),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_lock_that_is_taken_in_any_case_tells_what_has_changed() {
    let bench = Bench::new();
    bench.prewrite(20, b'a', vec![put(b'a', "1")]);
    bench.commit(20, 22, b"a");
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
        match bench.judge(request) {
            Ok(StoreResponse::KvPessimisticLock(answer)) => answer,
            other => panic!("{other:?}"),
        }
    };
    let refused = lock(b'a', Assertion::NotExist).errors;
    assert!(refused[0].conflict.is_some(), "{refused:?}");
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
    assert_eq!(bench.prewrite_locked((START, 22), b'a', put(b'a', "2")), []);
}
