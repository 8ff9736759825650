//! The results and errors of each command.

use super::*;

#[test]
fn commit_is_atomic_and_keeps_old_versions() {
    let fixture = Fixture::new();
    let long = "v".repeat(1000);
    assert_eq!(
        fixture.prewrite(10, b'a', vec![put(b'a', "1"), put(b'b', &long)]),
        []
    );
    assert!(fixture.get(b'a', 9).not_found, "it begins later");
    let blocking = fixture.get(b'b', 10).error.and_then(|error| error.locked);
    assert_eq!(
        blocking.map(|lock| (lock.lock_version, lock.primary_lock.clone())),
        Some((10, key(b'a')))
    );
    assert_eq!(fixture.scan(11, 10, false), "a? b?");
    assert_eq!(fixture.commit(10, 12, b"a"), None);
    assert_eq!(fixture.scan(12, 10, false), "a=1 b?");
    assert_eq!(fixture.commit(10, 12, b"b"), None);
    assert_eq!(fixture.get(b'b', 12).value, long);
    assert!(fixture.get(b'b', 11).not_found);

    let change = vec![with(Op::Del, b'a'), put(b'b', "2"), put(b'c', "3")];
    assert_eq!(fixture.prewrite(20, b'b', change), []);
    assert_eq!(fixture.scan(20, 10, false), "a? b? c?");
    assert_eq!(fixture.commit(20, 22, b"abc"), None);
    assert_eq!(fixture.scan(u64::MAX, 10, false), "b=2 c=3");
    assert_eq!(fixture.scan(u64::MAX, 1, true), "c=3");
    assert_eq!(fixture.scan(21, 1, false), "a=1");
    assert_eq!(fixture.get(b'b', 21).value, long);
    assert_eq!(fixture.scan(21, 10, true), format!("b={long} a=1"));
}

/// A commit replaces the lock by a version atomically. A reader that checked the version first
/// could miss both.
#[test]
fn cached_read_sees_a_commit_between_lookups() {
    let fixture = Fixture::new();
    fixture.prewrite(10, b'a', vec![put(b'a', "old")]);
    fixture.commit(10, 11, b"a");
    fixture.prewrite(20, b'a', vec![put(b'a', "new")]);
    let request = GetRequest {
        context: context(),
        key: key(b'a'),
        version: 30,
        ..Default::default()
    };
    let found = fixture.get_cached(&request, &|| drop(fixture.commit(20, 21, b"a")));
    let value = found.expect("a valid read").map(|found| found.value);
    assert!(value.is_none_or(|value| value == "new"), "stale read");
}

#[test]
fn committed_delete_lock_does_not_shorten_a_page() {
    let fixture = Fixture::new();
    let all = vec![put(b'a', "1"), put(b'b', "2"), put(b'c', "3")];
    assert_eq!(fixture.prewrite(10, b'a', all), []);
    assert_eq!(fixture.commit(10, 12, b"abc"), None);
    assert_eq!(fixture.prewrite(20, b'a', vec![with(Op::Del, b'a')]), []);
    let mut knows = context().unwrap_or_default();
    knows.committed_locks = vec![20];
    let request = ScanRequest {
        context: Some(knows),
        start_key: key(0),
        end_key: key(255),
        limit: 2,
        version: 30,
        ..Default::default()
    };
    let page = fixture
        .read(|view| view.scan(&request))
        .expect("it is valid");
    assert_eq!(page.pairs.len(), 2, "c is behind it");
}

#[test]
fn mvcc_by_key_returns_all_records() {
    let fixture = Fixture::new();
    let long = "v".repeat(1000);
    assert_eq!(fixture.prewrite(10, b'a', vec![put(b'a', &long)]), []);
    assert_eq!(fixture.commit(10, 12, b"a"), None);
    assert_eq!(fixture.roll_back(15, b"a"), None);
    assert_eq!(fixture.prewrite(20, b'a', vec![with(Op::Lock, b'a')]), []);
    assert_eq!(fixture.commit(20, 21, b"a"), None);
    assert_eq!(fixture.prewrite(30, b'a', vec![with(Op::Del, b'a')]), []);
    assert_eq!(fixture.commit(30, 32, b"a"), None);
    assert_eq!(
        fixture.prewrite(40, b'b', vec![put(b'a', "new"), put(b'b', "")]),
        []
    );
    let request = MvccGetByKeyRequest {
        context: context(),
        key: key(b'a'),
    };
    let records = fixture
        .read(|view| view.mvcc_by_key(&request))
        .expect("it is valid");
    let info = records.info.expect("there is something");
    let lock = info.lock.expect("it is locked");
    assert_eq!((lock.start_ts, &lock.short_value[..]), (40, &b"new"[..]));
    assert_eq!(lock.primary, key(b'b'));
    let writes: Vec<_> = info
        .writes
        .iter()
        .map(|one| (one.r#type(), one.start_ts, one.commit_ts))
        .collect();
    assert_eq!(
        writes,
        [
            (Op::Del, 30, 32),
            (Op::Lock, 20, 21),
            (Op::Rollback, 15, 15),
            (Op::Put, 10, 12)
        ]
    );
    assert_eq!(info.values.len(), 1);
    assert_eq!(
        (info.values[0].start_ts, &info.values[0].value[..]),
        (10, long.as_bytes())
    );
}

#[test]
fn second_writer_gets_lock_or_write_conflict() {
    let fixture = Fixture::new();
    assert_eq!(fixture.prewrite(10, b'a', vec![put(b'a', "1")]), []);
    let errors = fixture.prewrite(11, b'b', vec![put(b'a', "2"), put(b'b', "2")]);
    assert!(
        errors.len() == 1 && errors[0].locked.is_some(),
        "{errors:?}"
    );
    assert!(fixture.get(b'b', 99).not_found, "all or nothing");
    assert_eq!(fixture.commit(10, 12, b"a"), None);
    let errors = fixture.prewrite(11, b'a', vec![put(b'a', "2")]);
    let conflict = errors[0].conflict.clone().expect("a conflict");
    assert_eq!(
        (conflict.conflict_ts, conflict.conflict_commit_ts),
        (10, 12)
    );
    assert!(errors[0].retryable.contains("write conflict"));
    // A lock-only commit also causes conflicts.
    assert_eq!(fixture.prewrite(20, b'a', vec![with(Op::Lock, b'a')]), []);
    assert!(!fixture.get(b'a', 30).not_found, "it hides nothing");
    assert_eq!(fixture.commit(20, 25, b"a"), None);
    assert_eq!(fixture.commit(20, 25, b"a"), None, "again");
    assert!(
        fixture.prewrite(22, b'a', vec![put(b'a', "3")])[0]
            .conflict
            .is_some()
    );
    assert_eq!(fixture.get(b'a', 30).value, "1");
}

#[test]
fn inserts_and_assertions_check_existence() {
    let fixture = Fixture::new();
    assert_eq!(fixture.prewrite(10, b'a', vec![with(Op::Insert, b'a')]), []);
    assert_eq!(fixture.commit(10, 12, b"a"), None);
    for op in [Op::Insert, Op::CheckNotExists] {
        assert!(
            fixture.prewrite(20, b'a', vec![with(op, b'a')])[0]
                .already_exist
                .is_some()
        );
    }
    assert_eq!(fixture.prewrite(20, b'a', vec![with(Op::Del, b'a')]), []);
    assert_eq!(fixture.commit(20, 22, b"a"), None);
    assert_eq!(
        fixture.prewrite(30, b'a', vec![with(Op::CheckNotExists, b'a')]),
        []
    );
    assert!(
        fixture.get(b'a', 99).error.is_none(),
        "a check leaves no lock"
    );
    let asserted = Mutation {
        assertion: Assertion::Exist as i32,
        ..put(b'a', "1")
    };
    let request = |assertion_level| PrewriteRequest {
        context: context(),
        mutations: vec![asserted.clone()],
        primary_lock: key(b'a'),
        start_version: 40,
        assertion_level,
        ..Default::default()
    };
    let Ok(StoreResponse::KvPrewrite(strict)) = fixture.execute(request(2)) else {
        panic!("expected a prewrite response")
    };
    assert_eq!(
        strict.errors[0]
            .assertion_failed
            .as_ref()
            .map(|failed| failed.existing_commit_ts),
        Some(22)
    );
    let Ok(StoreResponse::KvPrewrite(off)) = fixture.execute(request(0)) else {
        panic!("expected a prewrite response")
    };
    assert_eq!(off.errors, []);
}

#[test]
fn late_commands_of_an_ended_transaction_change_nothing() {
    let fixture = Fixture::new();
    let mutations = vec![put(b'a', "1"), put(b'b', "1")];
    assert_eq!(fixture.roll_back(10, b"a"), None);
    let late = fixture.prewrite(10, b'a', mutations.clone());
    let conflict = late[0].conflict.clone().expect("a conflict");
    assert_eq!(conflict.reason(), write_conflict::Reason::SelfRolledBack);
    assert!(
        fixture
            .commit(10, 12, b"a")
            .expect("refused")
            .txn_lock_not_found
            .is_some()
    );

    assert_eq!(fixture.prewrite(20, b'a', mutations.clone()), []);
    assert_eq!(fixture.commit(20, 22, b"ab"), None);
    assert_eq!(
        fixture.prewrite(20, b'a', mutations),
        [],
        "it was carried out"
    );
    assert_eq!(
        fixture.scan(99, 9, false),
        "a=1 b=1",
        "without another lock"
    );
    assert!(
        fixture
            .roll_back(20, b"a")
            .expect("refused")
            .abort
            .contains("committed at 22")
    );
    assert_eq!(fixture.check(20, b'a').commit_version, 22);
}

#[test]
fn invalid_commands_are_rejected() {
    let fixture = Fixture::new();
    let prewrite = |change: fn(&mut PrewriteRequest)| {
        let mut request = PrewriteRequest {
            context: context(),
            mutations: vec![put(b'a', "1")],
            primary_lock: key(b'a'),
            start_version: 10,
            ..Default::default()
        };
        change(&mut request);
        fixture.execute(request).expect_err("it is refused")
    };
    let cases = [
        (
            prewrite(|request| request.start_version = 0),
            "invalid start_ts 0",
        ),
        (
            prewrite(|request| request.start_version = u64::MAX),
            "invalid start_ts",
        ),
        (
            prewrite(|request| request.primary_lock.clear()),
            "needs a primary",
        ),
        (
            prewrite(|request| request.for_update_ts = 5),
            "below start_ts",
        ),
        (
            prewrite(|request| request.use_async_commit = true),
            "two-phase commit",
        ),
        (
            prewrite(|request| request.mutations.push(put(b'a', "2"))),
            "twice",
        ),
        (
            prewrite(|request| request.mutations[0].op = 77),
            "operation 77",
        ),
        (
            prewrite(|request| request.mutations[0].key = "k".into()),
            "begins with 'x'",
        ),
    ];
    for (message, expected) in cases {
        assert!(message.contains(expected), "{message}");
    }
    let early = CommitRequest {
        start_version: 10,
        commit_version: 10,
        keys: vec![key(b'a')],
        ..Default::default()
    };
    assert!(
        fixture
            .execute(early)
            .expect_err("too early")
            .contains("later timestamp")
    );
    assert_eq!(fixture.scan(99, 9, false), "");
}

#[test]
fn pessimistic_lock_lasts_until_prewrite_or_rollback() {
    let fixture = Fixture::new();
    fixture.prewrite(10, b'a', vec![put(b'a', "1")]);
    fixture.commit(10, 12, b"a");
    let early = fixture.lock((11, 11), b'a', b"a").errors;
    let conflict = early[0].conflict.clone().expect("it has changed");
    assert_eq!(conflict.reason(), write_conflict::Reason::PessimisticRetry);
    let taken = fixture.lock((11, 15), b'a', b"ab");
    assert_eq!(taken.errors, []);
    assert_eq!(taken.values, ["1", ""]);
    assert_eq!(taken.not_founds, [false, true]);
    assert_eq!(fixture.scan(99, 9, false), "a=1", "reads are not blocked");
    let other = fixture.lock((20, 20), b'a', b"a").errors;
    assert_eq!(other[0].locked.clone().expect("held").lock_version, 11);
    assert!(
        fixture.prewrite(21, b'a', vec![put(b'a', "2")])[0]
            .locked
            .is_some()
    );

    let release = |for_update_ts| {
        let request = PessimisticRollbackRequest {
            start_version: 11,
            for_update_ts,
            keys: vec![key(b'b')],
            ..Default::default()
        };
        fixture.execute(request).expect("a valid command");
        fixture.lock((22, 22), b'b', b"b").errors.is_empty()
    };
    assert!(!release(14), "a later statement has taken it again");
    assert!(release(15));
    let lost = fixture.prewrite_locked((11, 15), b'a', put(b'b', "2"));
    assert!(
        lost[0].abort.contains("PessimisticLockNotFound"),
        "{lost:?}"
    );

    assert_eq!(fixture.prewrite_locked((11, 15), b'a', put(b'a', "2")), []);
    assert_eq!(fixture.commit(11, 30, b"a"), None);
    assert_eq!(fixture.scan(99, 9, false), "a=2");
    let late = fixture.lock((11, 31), b'a', b"a").errors;
    assert!(late[0].abort.contains("has ended"), "{late:?}");
}
