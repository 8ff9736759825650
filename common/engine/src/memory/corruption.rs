//! The corrupt files of a simulated disk, and the reads that they fail.

use crate::{ColumnFamily, CorruptFile, Error, Result};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Clone)]
pub(super) struct Corruption {
    pub(super) file: CorruptFile,
    /// True once a read has hit the corruption. Snapshots share this flag.
    pub(super) detected: Arc<AtomicBool>,
}

/// Fails if `key` is within the range of a corrupt file.
pub(super) fn check_key(damaged: &[Corruption], family: ColumnFamily, key: &[u8]) -> Result<()> {
    check_range(damaged, family, key, Bound::Included(key))
}

/// Fails if the range overlaps a corrupt file, and marks that file as detected.
pub(super) fn check_range(
    damaged: &[Corruption],
    family: ColumnFamily,
    low: &[u8],
    high: Bound<&[u8]>,
) -> Result<()> {
    let overlaps = |one: &&Corruption| {
        let begins = match high {
            Bound::Included(high) => *one.file.first <= *high,
            Bound::Excluded(high) => *one.file.first < *high,
            Bound::Unbounded => true,
        };
        one.file.family == family && begins && *low <= *one.file.last
    };
    match damaged.iter().find(overlaps) {
        None => Ok(()),
        Some(one) => {
            one.detected.store(true, Ordering::Relaxed);
            Err(Error::Corrupt {
                place: one.file.name.clone(),
                reason: "block checksum mismatch".to_owned(),
            })
        }
    }
}
