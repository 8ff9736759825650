//! Shows that the checker accepts correct histories and finds each anomaly in a history that has it.

use super::{Anomaly, check};
use crate::mixed_clients::history::Outcome::{self, Committed, Failed, Unknown};
use crate::mixed_clients::history::{History, Transaction, Value, Values};

/// The accounts `a` and `b` before any transfer, after transfer 1, and after transfers 1 and 2.
const BEFORE: [&str; 2] = ["100", "100"];
const AFTER_FIRST: [&str; 2] = ["95 1", "105 1"];
const AFTER_BOTH: [&str; 2] = ["90 1 2", "110 1 2"];
/// The accounts with only the first half of transfer 1.
const HALF: [&str; 2] = [AFTER_FIRST[0], BEFORE[1]];

fn accounts([a, b]: [&str; 2]) -> Values {
    [("a".into(), Value::parse(a)), ("b".into(), Value::parse(b))].into()
}

/// Moves 5 from `a` to `b`.
fn transfer(start_ts: u64, outcome: Outcome) -> Transaction {
    Transaction {
        start_ts,
        writes: [("a".into(), -5), ("b".into(), 5)].into(),
        outcome,
        ..Transaction::default()
    }
}

fn snapshot(start_ts: u64, values: [&str; 2]) -> Transaction {
    Transaction {
        start_ts,
        snapshot_reads: accounts(values),
        ..Transaction::default()
    }
}

/// Checks a history whose transactions have the ids 1, 2 and so on.
fn anomaly<const N: usize>(txns: [Transaction; N], final_values: [&str; 2]) -> Option<Anomaly> {
    let history = History {
        transactions: (1..).zip(txns).collect(),
        final_values: accounts(final_values),
    };
    check(&history).err().map(|violation| violation.anomaly)
}

#[test]
fn correct_histories_pass() {
    for outcome in [Committed(20), Unknown] {
        let readers = (snapshot(19, BEFORE), snapshot(20, AFTER_FIRST));
        let txns = [transfer(10, outcome), readers.0, readers.1];
        assert_eq!(anomaly(txns, AFTER_FIRST), None);
    }
    for outcome in [Failed, Unknown] {
        let txns = [transfer(10, outcome), snapshot(30, BEFORE)];
        assert_eq!(anomaly(txns, BEFORE), None);
    }
}

#[test]
fn a_locked_read_may_be_newer_than_the_snapshot() {
    let pessimistic = Transaction {
        snapshot_reads: accounts(BEFORE),
        locked_reads: accounts(AFTER_FIRST),
        ..transfer(15, Committed(30))
    };
    let txns = [transfer(10, Committed(20)), pessimistic];
    assert_eq!(anomaly(txns, AFTER_BOTH), None);
}

#[test]
fn a_committed_transaction_must_be_whole() {
    for final_values in [BEFORE, HALF] {
        let found = anomaly([transfer(10, Committed(20))], final_values);
        assert_eq!(found, Some(Anomaly::LostWrite));
    }
}

#[test]
fn an_update_must_not_overwrite_a_concurrent_one() {
    let txns = [transfer(10, Committed(20)), transfer(11, Committed(21))];
    assert_eq!(anomaly(txns, ["95 2", "105 2"]), Some(Anomaly::LostWrite));
}

#[test]
fn a_failed_transaction_must_be_invisible() {
    for final_values in [AFTER_FIRST, HALF] {
        let found = anomaly([transfer(10, Failed)], final_values);
        assert_eq!(found, Some(Anomaly::FailedButVisible));
    }
    let txns = [transfer(10, Failed), snapshot(30, AFTER_FIRST)];
    assert_eq!(anomaly(txns, BEFORE), Some(Anomaly::DirtyRead));
}

#[test]
fn an_unknown_transaction_must_be_whole_or_absent() {
    let found = anomaly([transfer(10, Unknown)], HALF);
    assert_eq!(found, Some(Anomaly::PartialCommit));
}

#[test]
fn a_locked_read_must_return_a_committed_version() {
    let pessimistic = Transaction {
        locked_reads: accounts(AFTER_FIRST),
        ..transfer(15, Failed)
    };
    let txns = [transfer(10, Unknown), pessimistic];
    assert_eq!(anomaly(txns, BEFORE), Some(Anomaly::DirtyRead));
}

#[test]
fn a_snapshot_must_match_the_commit_timestamp() {
    let cases = [
        (Committed(20), snapshot(30, HALF)),
        (Committed(20), snapshot(20, BEFORE)),
        (Committed(20), snapshot(19, AFTER_FIRST)),
        (Unknown, snapshot(30, HALF)),
        (Unknown, snapshot(10, AFTER_FIRST)),
    ];
    for (outcome, reader) in cases {
        let found = anomaly([transfer(10, outcome), reader], AFTER_FIRST);
        assert_eq!(found, Some(Anomaly::InconsistentSnapshot));
    }
}

#[test]
fn a_later_snapshot_must_not_lose_an_unknown_transaction() {
    let readers = (snapshot(20, AFTER_FIRST), snapshot(30, BEFORE));
    let found = anomaly([transfer(10, Unknown), readers.0, readers.1], AFTER_FIRST);
    assert_eq!(found, Some(Anomaly::InconsistentSnapshot));
}

#[test]
fn versions_must_follow_their_commit_timestamps() {
    let txns = [transfer(10, Committed(30)), transfer(11, Committed(20))];
    assert_eq!(anomaly(txns, AFTER_BOTH), Some(Anomaly::VersionOrder));
}

#[test]
fn a_transaction_must_start_after_acknowledged_commits() {
    let reader = Transaction {
        acknowledged_before: 20,
        ..snapshot(19, BEFORE)
    };
    let found = anomaly([transfer(10, Committed(20)), reader], AFTER_FIRST);
    assert_eq!(found, Some(Anomaly::StaleStart));
}

#[test]
fn values_must_come_from_the_recorded_writes() {
    let first = || transfer(10, Committed(20));
    for final_values in [["90 1 1", "105 1"], ["95 1 7", "105 1"]] {
        let found = anomaly([first()], final_values);
        assert_eq!(found, Some(Anomaly::ForeignWrite));
    }
    let wrong = ["96 1", "105 1"];
    assert_eq!(anomaly([first()], wrong), Some(Anomaly::WrongBalance));
    let found = anomaly([first(), snapshot(30, wrong)], AFTER_FIRST);
    assert_eq!(found, Some(Anomaly::WrongBalance));
}
