//! Checks blind writes against the reads of their keys.
//!
//! The commit timestamps must follow real time, and every read must return the write that they make the latest. A
//! write with an unknown outcome may have committed at any time, so its value is always accepted.

use crate::history::bank::TxnOutcome;
use crate::history::registers::{Read, Registers, Write};
use std::collections::BTreeMap;

pub fn check(registers: &Registers) -> Result<(), String> {
    let mut versions = BTreeMap::<&str, BTreeMap<u64, &Write>>::new();
    for write in &registers.writes {
        let Some(commit_ts) = write.commit_ts() else {
            continue;
        };
        if commit_ts <= write.acknowledged_ts {
            return Err(format!(
                "{write:?} commits below a write that was acknowledged before it began"
            ));
        }
        for key in &write.keys {
            if let Some(other) = versions.entry(key).or_default().insert(commit_ts, write) {
                return Err(format!(
                    "two versions of {key} have one timestamp: {write:?} and {other:?}"
                ));
            }
        }
    }
    let by_value = BTreeMap::from_iter(registers.writes.iter().map(|write| (&write.value, write)));
    for read in &registers.reads {
        let found = match &read.value {
            Some(value) => Some(
                *by_value
                    .get(value)
                    .ok_or(format!("nobody wrote the value of {read:?}"))?,
            ),
            None => None,
        };
        check_read(read, found, versions.entry(read.key).or_default())?;
    }
    Ok(())
}

fn check_read(
    read: &Read,
    found: Option<&Write>,
    versions: &BTreeMap<u64, &Write>,
) -> Result<(), String> {
    if read
        .snapshot_ts
        .is_some_and(|snapshot_ts| snapshot_ts < read.acknowledged_ts)
    {
        return Err(format!(
            "PD issues a timestamp below a write that was acknowledged before: {read:?}"
        ));
    }
    let found_ts = match found.map(|write| write.end) {
        None => 0,
        Some(TxnOutcome::Committed(commit_ts)) => commit_ts,
        Some(TxnOutcome::Unknown) => return Ok(()),
        Some(TxnOutcome::Aborted) => {
            return Err(format!("{read:?} returns a write that has failed"));
        }
    };
    let is_right = match read.snapshot_ts {
        Some(snapshot_ts) => {
            let latest = versions.range(..=snapshot_ts).next_back();
            found_ts == latest.map_or(0, |(commit_ts, _)| *commit_ts)
        }
        None => found_ts >= read.acknowledged_ts,
    };
    if is_right {
        Ok(())
    } else {
        Err(format!("{read:?} returns the wrong version, of {found_ts}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(
        second: TxnOutcome,
        value: &'static str,
        snapshot_ts: Option<u64>,
    ) -> Result<(), String> {
        let write = |value: &'static str, end| Write {
            keys: vec!["k"],
            value: value.into(),
            acknowledged_ts: 5,
            end,
        };
        check(&Registers {
            writes: vec![
                write("first", TxnOutcome::Committed(10)),
                write("second", second),
            ],
            reads: vec![Read {
                key: "k",
                value: Some(value.into()),
                snapshot_ts,
                acknowledged_ts: 10,
            }],
        })
    }

    #[test]
    fn each_violation_is_detected() {
        use TxnOutcome::{Aborted, Committed, Unknown};
        assert_eq!(verdict(Committed(20), "first", Some(19)), Ok(()));
        assert_eq!(verdict(Committed(20), "first", None), Ok(()));
        assert_eq!(verdict(Unknown, "second", Some(11)), Ok(()));
        assert!(verdict(Committed(20), "first", Some(20)).is_err());
        assert!(verdict(Committed(20), "second", Some(19)).is_err());
        assert!(verdict(Committed(8), "second", None).is_err());
        assert!(verdict(Committed(10), "first", None).is_err());
        assert!(verdict(Committed(5), "first", None).is_err());
        assert!(verdict(Aborted, "second", None).is_err());
        assert!(verdict(Unknown, "first", Some(9)).is_err());
        assert!(verdict(Unknown, "third", None).is_err());
    }
}
