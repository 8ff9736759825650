//! Checks a history for atomicity and snapshot isolation.
//!
//! The final value of a key lists its writers in version order. The checker compares that order with what the clients reported:
//!
//! - A committed transaction appears once in every key that it wrote, a failed one in none, and an unknown one in all or none.
//! - Every read returns a version of that order, and transfers preserve the sum of the balances.
//! - A snapshot shows exactly the transactions whose commit timestamp is not above its own.
//! - A transaction that begins after a commit was acknowledged sees that commit.
//!
//! The simulation's checkers do not fit here, because they assume that every read happens at the start timestamp.

mod tests;

use crate::mixed_clients::history::{History, INITIAL_BALANCE, Outcome, Transaction, TxnId, Value};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Anomaly {
    /// A key lists a transaction twice, or one that never wrote it.
    ForeignWrite,
    /// A committed transaction is missing from a key that it wrote.
    LostWrite,
    /// A transaction that was reported as failed is visible.
    FailedButVisible,
    /// A transaction with an unknown outcome is visible in only some of its keys.
    PartialCommit,
    /// A read returned a version that is not part of the key's final version order.
    DirtyRead,
    /// A balance differs from the sum of the transfers that its value lists.
    WrongBalance,
    /// No commit timestamp explains which snapshots show a transaction.
    InconsistentSnapshot,
    /// The commit timestamps of a key's versions do not increase.
    VersionOrder,
    /// A transaction began after an acknowledged commit, but at an earlier timestamp.
    StaleStart,
}

#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) anomaly: Anomaly,
    pub(crate) detail: String,
    /// The transactions whose records explain the violation.
    pub(crate) involved: Vec<TxnId>,
}

fn require(
    holds: bool,
    anomaly: Anomaly,
    involved: &[TxnId],
    detail: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds {
        return Ok(());
    }
    Err(Violation {
        anomaly,
        detail: detail(),
        involved: involved.to_vec(),
    })
}

/// Returns the first violation in the history.
pub(crate) fn check(history: &History) -> Result<(), Violation> {
    check_final_values(history)?;
    for (id, txn) in &history.transactions {
        check_atomicity(history, *id, txn)?;
    }
    for (id, txn) in &history.transactions {
        check_reads(history, *id, txn)?;
    }
    check_snapshots(history)?;
    check_version_order(history)
}

fn version_order<'a>(history: &'a History, key: &str) -> &'a [TxnId] {
    let value = history.final_values.get(key);
    value.map_or(&[], |value| &value.writers)
}

fn check_final_values(history: &History) -> Result<(), Violation> {
    for (key, value) in &history.final_values {
        for (position, id) in value.writers.iter().enumerate() {
            let txn = history.transactions.get(id);
            let wrote = txn.is_some_and(|txn| txn.writes.contains_key(key));
            let is_first = !value.writers[..position].contains(id);
            require(wrote && is_first, Anomaly::ForeignWrite, &[*id], || {
                format!("{key} ends as {value}")
            })?;
        }
        check_balance(history, key, value, &[])?;
    }
    Ok(())
}

/// Each transfer's amounts add up to zero, so correct balances and atomic snapshots imply a constant total.
fn check_balance(
    history: &History,
    key: &str,
    value: &Value,
    readers: &[TxnId],
) -> Result<(), Violation> {
    let amount = |id: &TxnId| history.transactions[id].writes[key];
    let expected = INITIAL_BALANCE + value.writers.iter().map(amount).sum::<i64>();
    let detail = || format!("{key} is {value}, but its transfers give {expected}");
    let holds = value.balance == expected;
    require(holds, Anomaly::WrongBalance, readers, detail)
}

fn check_atomicity(history: &History, id: TxnId, txn: &Transaction) -> Result<(), Violation> {
    let is_present = |key: &&String| version_order(history, key).contains(&id);
    let (present, missing): (Vec<_>, Vec<_>) = txn.writes.keys().partition(is_present);
    let (holds, anomaly) = match txn.outcome {
        Outcome::Committed(_) => (missing.is_empty(), Anomaly::LostWrite),
        Outcome::Failed => (present.is_empty(), Anomaly::FailedButVisible),
        Outcome::Unknown => (
            present.is_empty() || missing.is_empty(),
            Anomaly::PartialCommit,
        ),
    };
    require(holds, anomaly, &[id], || {
        format!("transaction {id} is in {present:?} and not in {missing:?}")
    })
}

fn check_reads(history: &History, id: TxnId, txn: &Transaction) -> Result<(), Violation> {
    let (start_ts, acknowledged) = (txn.start_ts, txn.acknowledged_before);
    require(start_ts >= acknowledged, Anomaly::StaleStart, &[id], || {
        format!("transaction {id} began at {start_ts}, after a commit at {acknowledged}")
    })?;
    for (key, value) in txn.snapshot_reads.iter().chain(&txn.locked_reads) {
        let order = version_order(history, key);
        let involved: Vec<_> = value
            .writers
            .last()
            .into_iter()
            .copied()
            .chain([id])
            .collect();
        let holds = order.starts_with(&value.writers);
        require(holds, Anomaly::DirtyRead, &involved, || {
            format!("transaction {id} read {key} as {value}, but its final writers are {order:?}")
        })?;
        check_balance(history, key, value, &[id])?;
    }
    Ok(())
}

/// The commit timestamps that a transaction can have, and the reader that set each bound.
struct CommitRange {
    earliest: (u64, TxnId),
    latest: (u64, TxnId),
}

/// Narrows each writer's possible commit timestamps by every snapshot that shows it or misses it.
fn check_snapshots(history: &History) -> Result<(), Violation> {
    let mut ranges = BTreeMap::new();
    for (id, txn) in &history.transactions {
        let latest = match txn.outcome {
            Outcome::Committed(commit_ts) => commit_ts,
            _ => u64::MAX,
        };
        let known = Some(latest).filter(|latest| *latest != u64::MAX);
        let earliest = known.unwrap_or(0).max(txn.start_ts + 1);
        let (earliest, latest) = ((earliest, *id), (latest, *id));
        ranges.insert(*id, CommitRange { earliest, latest });
    }
    for (reader, txn) in &history.transactions {
        for (key, value) in &txn.snapshot_reads {
            for (position, writer) in version_order(history, key).iter().enumerate() {
                let range = ranges.get_mut(writer).unwrap();
                if position < value.writers.len() {
                    range.latest = range.latest.min((txn.start_ts, *reader));
                } else {
                    range.earliest = range.earliest.max((txn.start_ts + 1, *reader));
                }
            }
        }
    }
    for (id, CommitRange { earliest, latest }) in ranges {
        let ((earliest, missed_by), (latest, seen_by)) = (earliest, latest);
        let detail = || {
            format!(
                "transaction {id} must have committed at {earliest} or later (by {missed_by}), \
                 and at {latest} or earlier (by {seen_by})"
            )
        };
        let (holds, involved) = (earliest <= latest, [id, missed_by, seen_by]);
        require(holds, Anomaly::InconsistentSnapshot, &involved, detail)?;
    }
    Ok(())
}

fn check_version_order(history: &History) -> Result<(), Violation> {
    for (key, value) in &history.final_values {
        let mut previous = (0, 0);
        for id in &value.writers {
            if let Outcome::Committed(commit_ts) = history.transactions[id].outcome {
                let (holds, involved) = (previous.0 < commit_ts, [previous.1, *id]);
                require(holds, Anomaly::VersionOrder, &involved, || {
                    format!(
                        "{key} has a version of {commit_ts} after one of {}",
                        previous.0
                    )
                })?;
                previous = (commit_ts, *id);
            }
        }
    }
    Ok(())
}
