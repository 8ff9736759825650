//! Counts what scans read, and decides when that justifies an early compaction of level 0.
//!
//! No filter helps a scan, so it reads a block of every level 0 file, even for a few rows. RocksDB compacts only for
//! writes, and its own trigger for reads counts tombstones instead of such seeks. Here scans run up a debt, and the
//! compaction starts when the debt equals its cost. A database without scans therefore compacts no more than its
//! writes need, and the additional work of any other is proportional to what its scans have wasted.

use super::files::FileReads;
use std::sync::atomic::{AtomicU64, Ordering};

/// A byte of a random read, for which a client waits, is worth this many bytes of a compaction.
const RANDOM_READ_WEIGHT: u64 = 4;

/// The scans of one column family since the database was opened. Bulk reads are not included.
#[derive(Default)]
pub(super) struct ScanCounters {
    scans: AtomicU64,
    file_reads: AtomicU64,
    file_bytes: AtomicU64,
}

/// The number of scans, and their reads that the block cache could not serve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanTotals {
    pub scans: u64,
    pub file_reads: u64,
    pub file_bytes: u64,
}

impl ScanCounters {
    pub(super) fn count_scan(&self) {
        self.scans.fetch_add(1, Ordering::Relaxed);
    }

    /// Runs a part of a scan, and counts its file reads.
    pub(super) fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        let before = FileReads::of_thread();
        let result = work();
        let after = FileReads::of_thread();
        if after.count > before.count {
            self.file_reads
                .fetch_add(after.count - before.count, Ordering::Relaxed);
            self.file_bytes
                .fetch_add(after.bytes - before.bytes, Ordering::Relaxed);
        }
        result
    }

    pub(super) fn totals(&self) -> ScanTotals {
        ScanTotals {
            scans: self.scans.load(Ordering::Relaxed),
            file_reads: self.file_reads.load(Ordering::Relaxed),
            file_bytes: self.file_bytes.load(Ordering::Relaxed),
        }
    }
}

/// The level 0 of a column family.
#[derive(Clone, Copy)]
pub(super) struct Level0 {
    pub(super) files: u64,
    pub(super) block_bytes: u64,
    /// Its size, plus that of the level into which it is compacted.
    pub(super) compaction_bytes: u64,
}

/// What scans have spent on the current level 0 files.
#[derive(Clone, Copy, Default)]
pub(super) struct ScanDebt {
    counted: ScanTotals,
    files: u64,
    wasted_bytes: u64,
}

impl ScanDebt {
    /// Adds the scans since the last call, and returns whether level 0 should be compacted.
    pub(super) fn update(&mut self, totals: ScanTotals, level0: Level0) -> bool {
        let seeks = (totals.scans - self.counted.scans) * level0.files;
        // Seeks that the block cache serves are cheap, and a long scan needs its other reads in any case.
        let wasted_reads = seeks.min(totals.file_reads - self.counted.file_reads);
        if level0.files < self.files {
            // A compaction has paid the debt.
            self.wasted_bytes = 0;
        } else {
            self.wasted_bytes += wasted_reads * level0.block_bytes;
        }
        self.counted = totals;
        self.files = level0.files;
        self.wasted_bytes > level0.compaction_bytes / RANDOM_READ_WEIGHT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its compaction is worth 1,000 reads.
    const TEN_FILES: Level0 = Level0 {
        files: 10,
        block_bytes: 100,
        compaction_bytes: 400_000,
    };

    fn totals(scans: u64, file_reads: u64) -> ScanTotals {
        ScanTotals {
            scans,
            file_reads,
            file_bytes: file_reads * 100,
        }
    }

    #[test]
    fn short_cold_scans_add_up_until_a_compaction_pays_for_them() {
        let mut debt = ScanDebt::default();
        assert!(!debt.update(totals(60, 700), TEN_FILES));
        assert!(debt.update(totals(120, 1400), TEN_FILES));
        assert!(debt.update(totals(120, 1400), TEN_FILES));
        let one_file = Level0 {
            files: 1,
            ..TEN_FILES
        };
        assert!(!debt.update(totals(5000, 50_000), one_file));
        assert!(!debt.update(totals(5500, 55_000), one_file));
    }

    #[test]
    fn cached_scans_and_long_ones_cause_no_compaction() {
        assert!(!ScanDebt::default().update(totals(1_000_000, 50), TEN_FILES));
        assert!(!ScanDebt::default().update(totals(5, 1_000_000), TEN_FILES));
    }
}
