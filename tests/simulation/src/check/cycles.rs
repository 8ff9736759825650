//! Checks snapshot isolation or serializability by searching the dependency graph for cycles, without
//! using timestamps.
//!
//! A transaction reads every account that it writes, so each account's versions form a chain. The
//! chains give these edges:
//!
//! ```text
//! A wrote the version that B replaced    A → B    write dependency
//! A wrote the version that B read        A → B    read dependency
//! A read the version that B replaced     A ⇢ B    anti-dependency
//! ```
//!
//! Snapshot isolation allows only cycles with two consecutive anti-dependencies, as in write skew, and
//! serializability allows none.
//! A transaction with an unknown outcome is included if its writes were observed.
//!
//! See Adya, "Weak Consistency" (1999), and Kingsbury and Alvaro, "Elle" (2020).

use crate::history::bank::{Bank, Transaction, TxnOutcome};
use std::collections::{BTreeMap, BTreeSet};

/// The successors of each transaction, flagged if the edge is an anti-dependency.
type After = BTreeMap<usize, BTreeSet<(usize, bool)>>;

/// The cycles that are violations.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Forbidden {
    BySnapshotIsolation,
    EveryCycle,
}

/// Returns an error for the first forbidden cycle or lost update.
pub fn check(bank: &Bank, forbidden: Forbidden) -> Result<(), String> {
    let after = order(bank, forbidden)?;
    // A search state is a transaction and whether an anti-dependency led to it. If so, the next
    // edge must not be one.
    let (mut done, mut way) = (BTreeSet::new(), Vec::new());
    for start in after.keys().map(|number| (*number, false)) {
        let mut open = vec![(start, steps(&after, start))];
        while let Some((place, next)) = open.last_mut() {
            let place = *place;
            if way.last() != Some(&place) {
                way.push(place);
            }
            match next.pop() {
                Some(next) if way.contains(&next) => {
                    let cycle = way.iter().skip_while(|place| **place != next);
                    let numbers: Vec<_> = cycle.map(|(number, _)| number.to_string()).collect();
                    return Err(format!(
                        "no order explains this cycle of transactions: {}",
                        numbers.join(", ")
                    ));
                }
                Some(next) if done.contains(&next) => {}
                Some(next) => open.push((next, steps(&after, next))),
                None => {
                    done.insert(place);
                    way.pop();
                    open.pop();
                }
            }
        }
    }
    Ok(())
}

fn steps(after: &After, (number, was_anti): (usize, bool)) -> Vec<(usize, bool)> {
    let steps = after.get(&number).into_iter().flatten().copied();
    steps
        .filter(|(_, is_anti)| !(was_anti && *is_anti))
        .collect()
}

fn order(bank: &Bank, forbidden: Forbidden) -> Result<After, String> {
    let all = || bank.transactions.iter().enumerate();
    let seen: BTreeSet<usize> = all()
        .flat_map(|(_, one)| one.reads.iter().filter_map(|(_, found)| found.writer))
        .collect();
    let happened = |(number, one): &(usize, &Transaction)| match one.end {
        TxnOutcome::Committed(_) => true,
        TxnOutcome::Unknown => seen.contains(number),
        TxnOutcome::Aborted => false,
    };
    // Maps each version of an account to the transaction that replaced it.
    let mut replaced = BTreeMap::new();
    for (number, one) in all().filter(happened) {
        let written = one
            .reads
            .iter()
            .filter(|(account, _)| one.writes.contains(account));
        for (account, found) in written {
            if let Some(other) = replaced.insert((*account, found.writer), number) {
                return Err(format!(
                    "lost update of account {account}: transactions {other} and {number} both replace what {:?} wrote",
                    found.writer
                ));
            }
        }
    }
    let mut after = After::new();
    let mut follows = |one: usize, other: usize, is_anti| {
        if one != other {
            // Without the flag, any edge may follow an anti-dependency.
            let is_anti = is_anti && forbidden == Forbidden::BySnapshotIsolation;
            after.entry(one).or_default().insert((other, is_anti));
        }
    };
    // A failed writer may have read a locked key beside an older snapshot, which is why it had to fail.
    let counts = |entry: &(usize, &Transaction)| {
        forbidden == Forbidden::BySnapshotIsolation || entry.1.writes.is_empty() || happened(entry)
    };
    for (number, one) in all().filter(counts) {
        for (account, found) in &one.reads {
            if let Some(by) = found.writer {
                follows(by, number, false);
            }
            if let Some(next) = replaced.get(&(*account, found.writer)) {
                follows(number, *next, true);
            }
        }
    }
    Ok(after)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::bank::Balance;

    /// Builds a transaction from the versions that it reads and the accounts that it writes.
    fn one(reads: &[(usize, Option<usize>)], writes: &[usize]) -> Transaction {
        let found = |by| Balance {
            amount: 0,
            writer: by,
            times: 0,
        };
        Transaction {
            start: 0,
            acknowledged_ts: 0,
            reads: reads
                .iter()
                .map(|(account, by)| (*account, found(*by)))
                .collect(),
            writes: writes.to_vec(),
            end: TxnOutcome::Committed(0),
        }
    }

    fn verdict(transactions: Vec<Transaction>) -> String {
        verdict_of(transactions, Forbidden::BySnapshotIsolation)
    }

    fn verdict_of(transactions: Vec<Transaction>, forbidden: Forbidden) -> String {
        let bank = Bank {
            transactions,
            acknowledged_ts: 0,
        };
        check(&bank, forbidden).err().unwrap_or_default()
    }

    #[test]
    fn serializability_also_forbids_write_skew() {
        let verdict = |transactions| verdict_of(transactions, Forbidden::EveryCycle);
        let skew = |writes| one(&[(0, None), (1, None)], &[writes]);
        assert!(verdict(vec![skew(0), skew(1)]).contains("no order"));
        let aborted = Transaction {
            end: TxnOutcome::Aborted,
            ..skew(1)
        };
        let later = one(&[(0, Some(0)), (1, None)], &[1]);
        assert_eq!(verdict(vec![skew(0), aborted, later]), "");
    }

    #[test]
    fn finds_cycles_that_snapshot_isolation_forbids() {
        let first = || one(&[(0, None), (1, None)], &[0, 1]);
        assert_eq!(
            verdict(vec![first(), one(&[(0, Some(0)), (1, Some(0))], &[])]),
            ""
        );
        let torn = one(&[(0, Some(0)), (1, None)], &[]);
        assert!(
            verdict(vec![first(), torn.clone()]).contains("no order"),
            "a torn read"
        );
        let unknown = Transaction {
            end: TxnOutcome::Unknown,
            ..first()
        };
        assert!(verdict(vec![unknown, torn]).contains("no order"));
        // Write skew is allowed.
        let skew = |writes| one(&[(0, None), (1, None)], &[writes]);
        assert_eq!(verdict(vec![skew(0), skew(1)]), "");
        assert!(verdict(vec![skew(0), skew(0)]).contains("lost update"));
        // A reader sees only the second of the two writers.
        let reader = one(&[(0, None), (1, Some(1))], &[]);
        assert_eq!(verdict(vec![skew(0), skew(1), reader]), "");
        let later = one(&[(0, Some(0)), (1, None)], &[1]);
        let reader = one(&[(0, None), (1, Some(1))], &[]);
        assert!(verdict(vec![skew(0), later, reader]).contains("no order"));
    }
}
