//! Checks a key that transactions insert only if it is absent.
//!
//! An insert may fail with "already exists" only if the key existed at its `start_ts`, and may
//! commit only if the key was absent just before. A transaction with an unknown outcome may have
//! committed at any time after its start, so it can justify either result.

use crate::history::unique_insert::{Attempt, End};

/// Returns an error for the first violation.
pub fn check(attempts: &[Attempt]) -> Result<(), String> {
    for one in attempts {
        // The timestamp at which the key was checked, and whether it must have existed then.
        let (at, expected) = match one.end {
            End::Taken => (one.start, true),
            End::Committed(commit) if one.takes => (commit - 1, false),
            _ => continue,
        };
        let changes = attempts.iter().filter_map(|other| match other.end {
            End::Committed(commit) if commit <= at => Some((commit, other.takes)),
            _ => None,
        });
        let (since, was_taken) = changes.max().unwrap_or((0, false));
        let excused = attempts
            .iter()
            .any(|other| other.end == End::Unknown && other.takes == expected && other.start <= at);
        if was_taken != expected && !excused {
            let said = if expected { "exists" } else { "is missing" };
            return Err(format!(
                "a transaction that began at {} learns that a key {said}, although that changed at {since}",
                one.start
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(start: u64, end: End) -> Attempt {
        let takes = true;
        Attempt { start, takes, end }
    }

    fn delete(start: u64, end: End) -> Attempt {
        let takes = false;
        Attempt { start, takes, end }
    }

    #[test]
    fn each_law_is_seen_to_be_broken() {
        let first = insert(1, End::Committed(3));
        let gone = delete(5, End::Committed(7));
        let lawful = [
            first,
            insert(4, End::Taken),
            gone,
            insert(8, End::Committed(9)),
        ];
        assert_eq!(check(&lawful), Ok(()));
        let told = check(&[first, gone, insert(8, End::Taken)]);
        assert!(told.is_err_and(|law| law.contains("exists, although that changed at 7")));
        let told = check(&[first, insert(4, End::Committed(9))]);
        assert!(told.is_err_and(|law| law.contains("is missing, although that changed at 3")));
        let unknown = insert(2, End::Unknown);
        assert_eq!(
            check(&[first, gone, unknown, insert(8, End::Taken)]),
            Ok(())
        );
        let unknown = delete(2, End::Unknown);
        assert_eq!(
            check(&[first, unknown, insert(4, End::Committed(9))]),
            Ok(())
        );
    }
}
