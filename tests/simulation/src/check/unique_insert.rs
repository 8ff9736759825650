//! Checks a key that transactions insert only if it is absent.
//!
//! An insert may fail with "already exists" only if the key existed at its `start_ts`, and may
//! commit only if the key was absent just before. A transaction with an unknown outcome may have
//! committed at any time after its start, so it can justify either result.

use crate::history::unique_insert::{Attempt, TxnOutcome};

/// Returns an error for the first violation.
pub fn check(attempts: &[Attempt]) -> Result<(), String> {
    for one in attempts {
        // The timestamp at which the key was checked, and whether it must have existed then.
        let (at, expected) = match one.end {
            TxnOutcome::AlreadyExists => (one.start, true),
            TxnOutcome::Committed(commit) if one.is_insert => (commit - 1, false),
            _ => continue,
        };
        let changes = attempts.iter().filter_map(|other| match other.end {
            TxnOutcome::Committed(commit) if commit <= at => Some((commit, other.is_insert)),
            _ => None,
        });
        let (since, was_taken) = changes.max().unwrap_or((0, false));
        let excused = attempts.iter().any(|other| {
            other.end == TxnOutcome::Unknown && other.is_insert == expected && other.start <= at
        });
        if was_taken != expected && !excused {
            let wording = if expected { "exists" } else { "is missing" };
            return Err(format!(
                "a transaction that began at {} learns that a key {wording}, although that changed at {since}",
                one.start
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(start: u64, end: TxnOutcome) -> Attempt {
        let takes = true;
        Attempt {
            start,
            is_insert: takes,
            end,
        }
    }

    fn delete(start: u64, end: TxnOutcome) -> Attempt {
        let takes = false;
        Attempt {
            start,
            is_insert: takes,
            end,
        }
    }

    #[test]
    fn each_violation_is_detected() {
        let first = insert(1, TxnOutcome::Committed(3));
        let gone = delete(5, TxnOutcome::Committed(7));
        let unless_violated = [
            first,
            insert(4, TxnOutcome::AlreadyExists),
            gone,
            insert(8, TxnOutcome::Committed(9)),
        ];
        assert_eq!(check(&unless_violated), Ok(()));
        let reported = check(&[first, gone, insert(8, TxnOutcome::AlreadyExists)]);
        assert!(
            reported
                .is_err_and(|violation| violation.contains("exists, although that changed at 7"))
        );
        let reported = check(&[first, insert(4, TxnOutcome::Committed(9))]);
        assert!(
            reported.is_err_and(
                |violation| violation.contains("is missing, although that changed at 3")
            )
        );
        let unknown = insert(2, TxnOutcome::Unknown);
        assert_eq!(
            check(&[first, gone, unknown, insert(8, TxnOutcome::AlreadyExists)]),
            Ok(())
        );
        let unknown = delete(2, TxnOutcome::Unknown);
        assert_eq!(
            check(&[first, unknown, insert(4, TxnOutcome::Committed(9))]),
            Ok(())
        );
    }
}
