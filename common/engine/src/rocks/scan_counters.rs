//! Counts what scans read, for the store's metrics and for [merges of level 0](super::level0).

use super::files::{FileReads, ScannedFiles};
use std::sync::atomic::{AtomicU64, Ordering};

/// The scans of one column family since the database was opened. Bulk reads are not included.
#[derive(Default)]
pub(super) struct ScanCounters {
    scans: AtomicU64,
    file_reads: AtomicU64,
    file_bytes: AtomicU64,
    pub(super) files: ScannedFiles,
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
