//! Frees disk space that automatic compaction would keep, because only new writes trigger it.
//!
//! The caller decides when these operations run. None of them starts a compaction while a corrupt
//! file is known.

use super::{AFTER_EVERY_KEY, BLOB_BYTES, BLOB_GARBAGE_BYTES, Options, Rocks};
use crate::{ColumnFamily, Error, Operation, Result, WriteBatch};
use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::{AsRawPtr, BottommostLevelCompaction, CompactOptions, properties};
use std::sync::atomic::Ordering;

/// Further deleted ranges are not recorded, and wait for automatic compaction.
const DELETED_RANGES_MAX: usize = 4096;
/// Blob GC runs while at least `1 / BLOB_GARBAGE_DIVISOR` of the blob bytes are garbage.
const BLOB_GARBAGE_DIVISOR: u64 = 4;
/// The approximate size of the oldest blob files that one GC pass rewrites.
const BLOB_GC_BYTES: u64 = 4 << 30;
/// An idle database compacts level 0 if that rewrites at most this many times its size.
const IDLE_AMPLIFICATION_MAX: u64 = 8;
/// A smaller level 0 is not worth compacting.
const IDLE_BYTES_MIN: u64 = 4 << 20;

/// The keys `[start, end)` of a column family. An empty end is unbounded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FamilyRange {
    pub family: ColumnFamily,
    pub start: Bytes,
    pub end: Bytes,
}

impl FamilyRange {
    /// Sorts ranges, and joins those that touch.
    pub fn coalesce(ranges: &mut Vec<Self>) {
        ranges.sort();
        ranges.dedup_by(|next, kept| {
            let touches =
                next.family == kept.family && (kept.end.is_empty() || next.start <= kept.end);
            if touches && !kept.end.is_empty() && (next.end.is_empty() || next.end > kept.end) {
                kept.end = next.end.clone();
            }
            touches
        });
    }
}

pub(super) struct ReclaimState {
    deleted: Mutex<Vec<FamilyRange>>,
    /// The current tuning of each column family. Changing it rewrites RocksDB's options file.
    tuning: Mutex<Vec<Tuning>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Tuning {
    /// The number of files by which the trigger of level 0 is lowered.
    level0_discount: u64,
    collects_blobs: bool,
}

impl ReclaimState {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            deleted: Mutex::default(),
            tuning: Mutex::new(vec![Tuning::default(); options.families.len()]),
        }
    }

    pub(super) fn record_write(&self, batch: &WriteBatch) {
        for operation in batch.operations() {
            if let Operation::DeleteRange(family, start, end) = operation
                && let mut deleted = self.deleted.lock()
                && deleted.len() < DELETED_RANGES_MAX
            {
                // Copy the keys, which may be slices of a large network buffer.
                let [start, end] = [start, end].map(|key| Bytes::copy_from_slice(key));
                deleted.push(FamilyRange {
                    family: *family,
                    start,
                    end,
                });
            }
        }
    }
}

impl Rocks {
    /// Returns the ranges that have been deleted since the last call.
    pub fn take_deleted_ranges(&self) -> Vec<FamilyRange> {
        std::mem::take(&mut self.reclaim.deleted.lock())
    }

    /// Rewrites the files that overlap a range without their deleted and filtered pairs. A failure
    /// is reported by the next write.
    pub fn compact_range(&self, FamilyRange { family, start, end }: &FamilyRange) {
        let end = if end.is_empty() {
            &AFTER_EVERY_KEY[..]
        } else {
            end
        };
        if !self.corrupt_list.is_empty() {
            return;
        }
        let mut options = CompactOptions::default();
        // RocksDB takes every file that is created from now on for this call's own output, and does
        // not filter it again. A running compaction may write such files with an older filter.
        if self.running_compactions() > 0 {
            options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        }
        self.db
            .compact_range_cf_opt(self.family(*family), Some(start), Some(end), &options);
    }

    /// Aborts all current and future calls of [`Self::compact_range`] and [`Self::merge_for_scans`], before a shutdown.
    #[allow(unsafe_code)]
    pub fn cancel_range_compactions(&self) {
        // SAFETY: The database is open, and the function is thread-safe.
        unsafe { librocksdb_sys::rocksdb_disable_manual_compaction(self.db.as_raw_ptr()) };
        self.abort_merge();
    }

    /// Returns the number of point deletions in the active memtables.
    pub fn unflushed_deletions(&self) -> u64 {
        self.property(properties::NUM_DELETES_ACTIVE_MEM_TABLE)
    }

    /// Returns a number that changes whenever a flush or compaction ends.
    pub fn file_set_version(&self) -> u64 {
        self.property(properties::CURRENT_SUPER_VERSION_NUMBER)
    }

    /// Adapts automatic compaction and the reads of scans to the files on disk. Call this every few seconds.
    ///
    /// RocksDB's blob GC rewrites the oldest files in every compaction, even if all their values
    /// are live, so it is enabled only while there is enough garbage. An idle database also
    /// compacts level 0, which drops the values that it has overwritten.
    pub fn adapt_to_files(&self, is_idle: bool) -> Result<()> {
        let options = &self.options;
        let is_large = self.property(properties::LIVE_SST_FILES_SIZE) > options.page_cache_bytes;
        self.scans_directly
            .store(is_large && self.supports_direct_io, Ordering::Relaxed);
        for (index, current) in self.reclaim.tuning.lock().iter_mut().enumerate() {
            let family = &options.families[index];
            let name = &family.name;
            let blobs = self.property_of(name, BLOB_BYTES);
            let garbage = self.property_of(name, BLOB_GARBAGE_BYTES);
            let rewritten = self
                .property_of(name, properties::LIVE_SST_FILES_SIZE)
                .min(options.level_base_bytes(family));
            let worthwhile = IDLE_BYTES_MIN.max(rewritten / IDLE_AMPLIFICATION_MAX);
            let levels = self.level_bytes(name);
            let level0 = levels.first().copied().unwrap_or(0);
            let level0_files = u64::from(family.level0_files);
            let level0_discount = if is_idle && level0 >= worthwhile {
                level0_files
            } else {
                self.merged_files(family, level0)
            };
            let wanted = Tuning {
                level0_discount,
                collects_blobs: garbage > blobs / BLOB_GARBAGE_DIVISOR
                    && !self.has_unlocated_corruption(),
            };
            if wanted == *current {
                continue;
            }
            let trigger = level0_files.saturating_sub(level0_discount).max(1);
            let oldest = BLOB_GC_BYTES as f64 / blobs.max(BLOB_GC_BYTES) as f64;
            // Only a pass that covers every file can tell by itself when the garbage is gone.
            let threshold = if oldest < 1.0 {
                0.0
            } else {
                1.0 / BLOB_GARBAGE_DIVISOR as f64
            };
            let changes = [
                ("level0_file_num_compaction_trigger", &*trigger.to_string()),
                (
                    "enable_blob_garbage_collection",
                    &wanted.collects_blobs.to_string(),
                ),
                ("blob_garbage_collection_age_cutoff", &oldest.to_string()),
                (
                    "blob_garbage_collection_force_threshold",
                    &threshold.to_string(),
                ),
            ];
            let changed = self.db.set_options_cf(self.handle(name), &changes);
            changed.map_err(|error| Error::Read(error.to_string()))?;
            *current = wanted;
        }
        Ok(())
    }
}
