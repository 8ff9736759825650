//! Measures how close RocksDB is to a write stall, so that a store can slow its clients first.
//!
//! An atomic flush adds a level 0 file to every column family in use, so all have the same limits.

use super::{FamilyOptions, Rocks};
use rocksdb::properties;
use std::ops::Range;

/// The backlog, in level 0 files, from which background writers wait.
const BACKLOG_HIGH: u64 = 24;
/// The backlog over which the pressure rises from 0 to 1.
const LEVEL0_FILES: Range<u64> = 32..48;
/// The numbers of level 0 files at which RocksDB delays and stops writes.
pub(super) const LEVEL0_STALL: (i32, i32) = (56, 64);
/// The same limits for the estimated bytes of pending compactions.
const PENDING_BYTES: Range<u64> = 64 << 30..192 << 30;
pub(super) const PENDING_BYTES_STALL: (usize, usize) = (224 << 30, 256 << 30);
/// The pressure while a memtable waits for the flush of the previous one.
const FLUSH_BEHIND: f64 = 0.2;

impl Rocks {
    /// Returns 0 while flushes and compactions keep up, rising to 1 shortly before a write stall.
    pub fn write_pressure(&self) -> f64 {
        let most = |name| {
            self.families
                .iter()
                .map(|family| self.property_of(family, name))
                .max()
                .unwrap_or(0)
        };
        let level0 = position(self.backlog(), LEVEL0_FILES);
        let pending = position(
            most(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            PENDING_BYTES,
        );
        let flushes = if most(properties::NUM_IMMUTABLE_MEM_TABLE) > 1 {
            FLUSH_BEHIND
        } else {
            0.0
        };
        level0.max(pending).max(flushes)
    }

    /// Returns whether level 0 has reached its limit while corruption pauses compaction. RocksDB
    /// applies no write stall then, so the caller must stop writing.
    pub fn is_level0_stuck(&self) -> bool {
        !self.corrupt_list.is_empty() && self.level0_files_max() >= LEVEL0_FILES.end
    }

    pub(super) fn has_level0_backlog(&self) -> bool {
        self.backlog() >= BACKLOG_HIGH
    }

    /// Returns the number of level 0 files, or the number of flushes that the waiting data
    /// corresponds to if that is higher.
    fn backlog(&self) -> u64 {
        let families = self.options.families.iter();
        let flushes =
            families.map(|family| self.waiting_bytes(family) / self.options.flush_bytes());
        flushes.fold(self.level0_files_max(), u64::max)
    }

    /// Returns the size of level 0 plus the excess of the base level, as far as a compaction is due.
    ///
    /// The file count alone does not bound disk usage. Under sustained writes, RocksDB merges level
    /// 0 files with each other, and postpones draining the base level. Each level 0 compaction then
    /// needs space for a copy of both levels.
    fn waiting_bytes(&self, family: &FamilyOptions) -> u64 {
        let name = &family.name;
        let pending = self.property_of(name, properties::ESTIMATE_PENDING_COMPACTION_BYTES);
        if pending == 0 {
            return 0;
        }
        let levels = self.level_bytes(name);
        // The bottom level has no target size.
        let upper = &levels[..levels.len().saturating_sub(1)];
        let bytes = |level| upper.get(level).copied().unwrap_or(0);
        let base = bytes(self.property_of(name, properties::BASE_LEVEL) as usize);
        let excess = base.saturating_sub(self.options.level_base_bytes(family));
        pending.min(bytes(0) + excess)
    }

    fn level0_files_max(&self) -> u64 {
        self.level0_files().max().unwrap_or(0)
    }
}

fn position(value: u64, Range { start, end }: Range<u64>) -> f64 {
    (value.clamp(start, end) - start) as f64 / (end - start) as f64
}
