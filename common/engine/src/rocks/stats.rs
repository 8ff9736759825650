//! RocksDB statistics on flushes, compactions and caches, for the store's metrics.
//!
//! Only counters that need no timer are enabled, so their cost on the read path is negligible.
//! Collecting the statistics queries about a dozen properties per column family, some under the
//! database mutex, so do not do it per request. RocksDB documents them in `statistics.h` and
//! `db.h`.

use super::{Rocks, ScanTotals};
use rocksdb::properties;
use rocksdb::statistics::Ticker;
use std::ffi::CStr;
use std::sync::atomic::Ordering;

/// Current gauges, and counters since the database was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RocksStats {
    /// Block cache hits.
    pub cache_hits: u64,
    /// Block cache misses.
    pub cache_misses: u64,
    /// SST file reads avoided by a Bloom filter.
    pub filtered: u64,
    pub memtable_hits: u64,
    pub scans: ScanTotals,
    /// Bytes written by flushes.
    pub flush_bytes: u64,
    pub compaction_read_bytes: u64,
    pub compaction_write_bytes: u64,
    /// Time spent in write stalls.
    pub stall_micros: u64,
    /// The size of all memtables, including those being flushed.
    pub memtable_bytes: u64,
    /// The estimated compaction backlog.
    pub pending_compaction_bytes: u64,
    /// The number of level 0 files across all column families.
    pub level0_files: u64,
    /// The number of running flushes.
    pub flushes: u64,
    /// The number of running compactions, including a merge of level 0.
    pub compactions: u64,
    /// True if writes are stopped until there are fewer files or memtables.
    pub stopped: bool,
    /// The block cache usage.
    pub cache_bytes: u64,
}

impl Rocks {
    pub fn stats(&self) -> RocksStats {
        let count = |ticker| self.database_options.get_ticker_count(ticker);
        let mut scans = ScanTotals::default();
        for counters in &self.scans {
            let totals = counters.totals();
            scans.scans += totals.scans;
            scans.file_reads += totals.file_reads;
            scans.file_bytes += totals.file_bytes;
        }
        RocksStats {
            scans,
            cache_hits: count(Ticker::BlockCacheHit),
            cache_misses: count(Ticker::BlockCacheMiss),
            filtered: count(Ticker::BloomFilterUseful),
            memtable_hits: count(Ticker::MemtableHit),
            flush_bytes: count(Ticker::FlushWriteBytes),
            compaction_read_bytes: count(Ticker::CompactReadBytes),
            compaction_write_bytes: count(Ticker::CompactWriteBytes),
            stall_micros: count(Ticker::StallMicros),
            memtable_bytes: self.property(properties::SIZE_ALL_MEM_TABLES),
            pending_compaction_bytes: self.property(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            level0_files: self.level0_files().sum(),
            flushes: self.shared_property(properties::NUM_RUNNING_FLUSHES),
            compactions: self.running_compactions(),
            stopped: self.property(properties::IS_WRITE_STOPPED) > 0,
            cache_bytes: self.shared_property(properties::BLOCK_CACHE_USAGE),
        }
    }

    /// RocksDB counts only the compactions on its own threads, and a merge of level 0 runs on its caller's.
    pub(super) fn running_compactions(&self) -> u64 {
        let merges = u64::from(self.is_merging.load(Ordering::SeqCst));
        self.shared_property(properties::NUM_RUNNING_COMPACTIONS) + merges
    }

    /// Returns a property of the whole database, which every column family reports alike.
    fn shared_property(&self, name: &CStr) -> u64 {
        let first = self.families.first();
        first.map_or(0, |family| self.property_of(family, name))
    }

    /// Returns the count for each column family.
    pub(super) fn level0_files(&self) -> impl Iterator<Item = u64> + '_ {
        self.families.iter().map(|name| self.level0_files_of(name))
    }

    /// RocksDB exposes this property only as a string. An unreadable one counts as 0.
    pub(super) fn level0_files_of(&self, family: &str) -> u64 {
        let name = properties::num_files_at_level(0);
        let text = self.db.property_value_cf(self.handle(family), &name);
        let text = text.ok().flatten().unwrap_or_default();
        text.parse().unwrap_or(0)
    }

    /// Returns the size of each level, rounded to MiB. RocksDB prints a table with the columns
    /// level, files and MiB, which is much cheaper than listing the files.
    pub(super) fn level_bytes(&self, family: &str) -> Vec<u64> {
        let table = self
            .db
            .property_value_cf(self.handle(family), properties::LEVELSTATS);
        let table = table.ok().flatten().unwrap_or_default();
        let mib = |row: &str| row.split_whitespace().nth(2)?.parse::<u64>().ok();
        table.lines().filter_map(mib).map(|mib| mib << 20).collect()
    }
}
