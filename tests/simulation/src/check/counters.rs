//! Two numbers that clients count up together, each holding them before it looks.
//!
//! *The laws*:
//! - both are the same at every moment;
//! - in the end they are as many as there were commits.
//!
//! *Next stop*: [`super::linearizable`].

/// What clients know of their transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Those that were committed.
    pub committed: u64,
    /// Those of which nobody knows.
    pub unknown: u64,
}

/// The law that two numbers break, read at one moment; after everything has ended, `counts` says how large they are.
pub fn check(found: &[u64], counts: Option<Counts>) -> Result<(), String> {
    if found.iter().any(|number| *number != found[0]) {
        return Err(format!("numbers that are counted together are {found:?}"));
    }
    match counts {
        Some(Counts { committed, unknown })
            if !(committed..=committed + unknown).contains(&found[0]) =>
        {
            Err(format!(
                "{committed} transactions have counted, and {unknown} of which nobody knows: the number is {}",
                found[0]
            ))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_law_is_seen_to_be_broken() {
        let counts = Counts {
            committed: 3,
            unknown: 1,
        };
        assert_eq!(check(&[4, 4], Some(counts)), Ok(()));
        assert_eq!(check(&[7, 7], None), Ok(()));
        assert!(check(&[3, 4], None).is_err());
        assert!(check(&[2, 2], Some(counts)).is_err());
        assert!(check(&[5, 5], Some(counts)).is_err());
    }
}
