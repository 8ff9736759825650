//! The blind writes and the reads of a few hot keys, whose values are all different.

use super::bank::TxnOutcome;
use bytes::Bytes;

#[derive(Default)]
pub struct Registers {
    pub writes: Vec<Write>,
    pub reads: Vec<Read>,
}

/// A transaction that puts one value into its keys.
#[derive(Clone, Debug)]
pub struct Write {
    pub keys: Vec<&'static str>,
    pub value: Bytes,
    /// The highest commit timestamp of any key that had been acknowledged when the call began.
    pub acknowledged_ts: u64,
    pub end: TxnOutcome,
}

#[derive(Clone, Debug)]
pub struct Read {
    pub key: &'static str,
    pub value: Option<Bytes>,
    /// The snapshot, or `None` for a read of the latest value.
    pub snapshot_ts: Option<u64>,
    /// The highest commit timestamp of this key that had been acknowledged when the call began.
    pub acknowledged_ts: u64,
}

impl Registers {
    /// Returns the highest acknowledged commit timestamp of the writes that `is_counted` selects.
    pub fn acknowledged_ts(&self, is_counted: impl Fn(&Write) -> bool) -> u64 {
        let writes = self.writes.iter().filter(|write| is_counted(write));
        writes.filter_map(Write::commit_ts).max().unwrap_or(0)
    }
}

impl Write {
    pub fn commit_ts(&self) -> Option<u64> {
        match self.end {
            TxnOutcome::Committed(commit_ts) => Some(commit_ts),
            _ => None,
        }
    }
}
