//! A key that may be inserted only while it is missing: what was refused, and what was not.
//!
//! *The laws*:
//! - whoever is told that the key exists began while it did;
//! - whoever inserted it found it missing.
//!
//! *Invariants*: a change without a known outcome may have been made at any time after it began, so it excuses both.
//!
//! *Next stop*: [`super::linearizable`].

/// How an attempt ended, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It was committed then.
    Committed(u64),
    /// The key was there.
    Taken,
    /// Nothing of it happened.
    Nothing,
    /// Nobody knows.
    Unknown,
}

/// One transaction that inserts the key, or deletes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// When it began.
    pub start: u64,
    /// Whether it inserts.
    pub takes: bool,
    /// How it ended.
    pub end: End,
}

/// The first law that was broken.
pub fn check(attempts: &[Attempt]) -> Result<(), String> {
    for one in attempts {
        // The moment at which the key was looked at, and what it must have been.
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
                "a transaction that began at {} is told that a key {said}, although that changed at {since}",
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
