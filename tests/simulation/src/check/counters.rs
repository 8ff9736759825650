//! Checks two counters that pessimistic transactions increment together.
//!
//! The counters must be equal in every snapshot, and at the end they must match the number of
//! commits.

use crate::history::Counts;

/// Checks the counters of one snapshot. After the workload has stopped, `counts` also bounds their
/// value.
pub fn check(found: &[u64], counts: Option<Counts>) -> Result<(), String> {
    if found.iter().any(|number| *number != found[0]) {
        return Err(format!("keys that are counted together differ, {found:?}"));
    }
    match counts {
        Some(Counts { committed, unknown })
            if !(committed..=committed + unknown).contains(&found[0]) =>
        {
            Err(format!(
                "{committed} transactions counted as committed and {unknown} as unknown: the counter is {}",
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
    fn each_violation_is_detected() {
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
