//! RocksDB tuning. Servers fill in [`Options`] from their configuration, and [`super::Rocks::open`]
//! translates them.

use super::{files, memtable};
use rocksdb::statistics::StatsLevel;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType,
    DBRecoveryMode, LogLevel, SliceTransform, compaction_filter::Decision,
};
use std::ffi::c_int;
use std::sync::Arc;

/// The number of RocksDB info logs to keep, each up to [`INFO_LOG_BYTES_MAX`].
const INFO_LOGS_MAX: usize = 4;
const INFO_LOG_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The number of memtables per column family at which writes stall. One is active, and the others
/// are being flushed.
const MEMTABLES_PER_FAMILY_MAX: c_int = 4;

/// The partition size of SST indexes and filters, so that a lookup loads only the two blocks that
/// it needs. Unpartitioned, they can exceed a block cache shard, and every lookup would then reread
/// them from disk.
const METADATA_BLOCK_BYTES: usize = 4 * 1024;

/// An SST file is marked for compaction if half of this many consecutive entries are tombstones, or
/// if [`DELETIONS_RATIO`] of all its entries are.
const DELETIONS_WINDOW: usize = 1024;
const DELETIONS_RATIO: f64 = 0.3;

/// The number of keys between restart points in a block. A lookup scans them linearly, and with
/// large values each step is a CPU cache miss. Using fewer than RocksDB's default of 16 costs a few
/// bytes per key.
const RESTART_INTERVAL: c_int = 4;

/// The fraction of a memtable used for its Bloom filter, which lets most lookups skip the memtable.
const MEMTABLE_BLOOM_RATIO: f64 = 0.02;

/// The estimated size of a block cache entry, between that of metadata and data blocks. If it is
/// too high, the cache runs out of slots before it is full. If it is too low, unused slots waste
/// memory.
const ENTRY_BYTES: usize = 8 * 1024;

/// The size of a compaction read. Larger reads would delay Raft log writes, which clients wait for.
/// At 5 ms per read, this size allows a compaction 50 MB/s.
const COMPACTION_READ_BYTES: usize = 256 * 1024;

/// The size of a flush or compaction write. A Raft log fsync waits for the writes queued ahead of
/// it.
const TABLE_WRITE_BYTES: u64 = 256 * 1024;

/// The refill period of the [`Options::background_rate`] limiter. It is short to avoid bursts.
const RATE_PERIOD_MICROS: i64 = 10_000;
/// Flushes take priority over compactions, except once in this many requests.
const RATE_FAIRNESS: i32 = 10;

/// The minimum memtable size, which prevents tiny SST files.
const MEMTABLE_BYTES_MIN: usize = 1024 * 1024;
/// The bounds on a memtable's arena block size. Blocks should be large enough for the allocator to
/// pack them onto huge pages, but small relative to the total memtable budget.
const ARENA_BYTES_MIN: usize = 64 * 1024;
const ARENA_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The default for [`FamilyOptions::level0_files`], which is twice RocksDB's. Level 1 is rewritten
/// half as often, while Bloom filters and the row cache hide most of the read amplification.
pub(super) const LEVEL0_FILES: u16 = 8;

/// The compression of level 0, which is compacted soon anyway, and of all deeper levels.
const BY_LEVEL: [DBCompressionType; 2] = [DBCompressionType::None, DBCompressionType::Lz4];

/// The compression of SST blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None,
    /// LZ4 on all levels except level 0.
    Lz4,
    /// Like `Lz4`, but with Zstandard on the bottommost level, which holds most of the data.
    Lz4ThenZstd,
}

/// A compaction filter, which returns true to drop a pair. It runs at any time on any thread and
/// ignores snapshots, so it must drop only data that no reader can still request.
pub type CompactionFilter = Arc<dyn Fn(&[u8], &[u8]) -> bool + Send + Sync>;

/// The options of a column family.
#[derive(Clone)]
pub struct FamilyOptions {
    /// The name on disk.
    pub name: String,
    /// The uncompressed block size, from 4 to 64 KiB. Small blocks suit point lookups, and large
    /// ones compress better.
    pub block_bytes: usize,
    /// The Bloom filter size, or 0 for no filter. With 10 bits, about 1% of probes are false
    /// positives.
    pub bloom_bits_per_key: f64,
    /// The key prefix length for the prefix Bloom filter, or 0 for none.
    pub prefix_bytes: usize,
    /// Enables the lazily sorted memtable. It speeds up writes that are not read soon, and costs
    /// about 60 bytes more per entry.
    pub lazy_sort: bool,
    pub compression: Compression,
    /// The number of level 0 files that triggers a compaction, at least 2. Writes are throttled at
    /// three times this number. A higher value trades read amplification for less write
    /// amplification, which suits short-lived data that is rarely read.
    pub level0_files: u16,
    /// The target SST file size below level 0. A compaction rewrites whole files, so large files
    /// suit large values, and small files suit scattered updates of small rows.
    pub table_bytes: u64,
    /// The factor by which the file size grows per level after the first two levels in use. It
    /// limits the number of files in a large database.
    pub table_growth: u8,
    pub compaction_filter: Option<CompactionFilter>,
}

impl FamilyOptions {
    /// Returns defaults for point lookups and scans: 16 KiB blocks, 10 Bloom filter bits and LZ4.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            block_bytes: 16 * 1024,
            bloom_bits_per_key: 10.0,
            prefix_bytes: 0,
            lazy_sort: false,
            compression: Compression::Lz4,
            level0_files: LEVEL0_FILES,
            table_bytes: 64 << 20,
            table_growth: 1,
            compaction_filter: None,
        }
    }
}

/// The cache of uncompressed blocks, shared by all databases in a process.
#[derive(Clone)]
pub struct BlockCache(Cache);

impl BlockCache {
    /// Creates a lock-free CLOCK cache with a capacity of `bytes`.
    pub fn new(bytes: usize) -> Self {
        Self(Cache::new_hyper_clock_cache(bytes, ENTRY_BYTES))
    }

    pub fn usage_bytes(&self) -> usize {
        self.0.get_usage()
    }
}

/// The options of a database.
#[derive(Clone)]
pub struct Options {
    /// The column families, indexed by [`crate::Family`].
    pub families: Vec<FamilyOptions>,
    pub block_cache: BlockCache,
    /// The total memtable budget. A small one causes more flushes and compactions, and a large one
    /// lengthens recovery.
    pub write_buffer_bytes: usize,
    /// Enables the write-ahead log. Without it, unflushed data is lost when the process exits, and
    /// a synced write is a flush. All column families are then flushed atomically, so a prefix of
    /// the batches survives.
    pub wal: bool,
    /// The number of flush and compaction threads, at least 2.
    pub background_jobs: u16,
    /// The write rate limit for flushes and compactions in bytes per second, or 0 for none. It
    /// keeps their bursts from delaying Raft log fsyncs on the same disk. Too low a limit causes
    /// write stalls.
    pub background_rate: u64,
    /// The WAL size above which the oldest memtable is flushed, so that its WAL files can be
    /// deleted.
    pub wal_bytes_max: u64,
    /// Enables background compactions. They stay disabled while a corrupt file is known.
    pub compactions: bool,
    /// Verifies every SST block on open, which is practical for small databases.
    pub verify: bool,
}

impl Options {
    /// Returns the defaults: 64 MiB of memtables, 256 MiB of WAL and 2 background jobs.
    pub fn new(families: Vec<FamilyOptions>, block_cache: BlockCache) -> Self {
        Self {
            families,
            block_cache,
            write_buffer_bytes: 64 * 1024 * 1024,
            wal: true,
            background_jobs: 2,
            background_rate: 0,
            wal_bytes_max: 256 * 1024 * 1024,
            compactions: true,
            verify: false,
        }
    }

    /// Enables full verification on open.
    pub fn verified(mut self) -> Self {
        self.verify = true;
        self
    }

    /// Disables the WAL, for a state machine that recovers by replaying the Raft log.
    pub fn without_wal(mut self) -> Self {
        self.wal = false;
        self
    }

    /// Builds the database options. `direct` enables direct I/O for flushes and compactions.
    pub(super) fn database(&self, direct: bool) -> rocksdb::Options {
        let options = rocksdb::Options::default().get_options_from_string(files::option());
        let mut options = options.expect("invariant: RocksDB knows this option");
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_paranoid_checks(true);
        // `verify_log` has already ruled out any corruption other than a torn last record.
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        // Otherwise the applied index could become durable before the data that it covers.
        options.set_atomic_flush(!self.wal);
        // Stale bytes in a recycled WAL file would be indistinguishable from corruption.
        options.set_recycle_log_file_num(0);
        // Detect WAL files that are missing or shorter than the manifest records.
        options.set_track_and_verify_wals_in_manifest(true);
        options.set_max_total_wal_size(self.wal_bytes_max);
        options.set_db_write_buffer_size(self.write_buffer_bytes);
        options.set_max_background_jobs(c_int::from(self.background_jobs.max(2)));
        if let Ok(rate @ 1..) = i64::try_from(self.background_rate) {
            options.set_ratelimiter(rate, RATE_PERIOD_MICROS, RATE_FAIRNESS);
        }
        options.set_use_direct_io_for_flush_and_compaction(direct);
        options.set_compaction_readahead_size(COMPACTION_READ_BYTES);
        options.set_writable_file_max_buffer_size(TABLE_WRITE_BYTES);
        options.set_bytes_per_sync(1024 * 1024);
        options.set_keep_log_file_num(INFO_LOGS_MAX);
        options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
        options.set_log_level(LogLevel::Warn);
        options.enable_statistics();
        options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
        options
    }

    pub(super) fn descriptors(&self) -> Vec<ColumnFamilyDescriptor> {
        let families = self.families.iter();
        families
            .map(|family| ColumnFamilyDescriptor::new(&family.name, self.family(family)))
            .chain(self.unused_default())
            .collect()
    }

    /// Returns the options for writing each column family's SST files.
    pub(super) fn tables(&self) -> Vec<rocksdb::Options> {
        let families = self.families.iter();
        families.map(|family| self.family(family)).collect()
    }

    /// Returns an unused `default` column family if necessary, because RocksDB requires one.
    fn unused_default(&self) -> Option<ColumnFamilyDescriptor> {
        let used = self.families.iter().any(|family| family.name == "default");
        (!used).then(|| ColumnFamilyDescriptor::new("default", rocksdb::Options::default()))
    }

    fn family(&self, family: &FamilyOptions) -> rocksdb::Options {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&self.block_cache.0);
        table.set_block_size(family.block_bytes);
        table.set_cache_index_and_filter_blocks(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        table.set_metadata_block_size(METADATA_BLOCK_BYTES);
        table.set_pin_top_level_index_and_filter(true);
        table.set_format_version(5);
        table.set_block_restart_interval(RESTART_INTERVAL);
        if family.bloom_bits_per_key > 0.0 {
            table.set_bloom_filter(family.bloom_bits_per_key, false);
        }
        let mut options = rocksdb::Options::default();
        if family.lazy_sort {
            let with = options.get_options_from_string(memtable::option());
            options = with.expect("invariant: RocksDB knows this option");
        }
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_RATIO);
        options.set_block_based_table_factory(&table);
        options.set_write_buffer_size((self.write_buffer_bytes / 2).max(MEMTABLE_BYTES_MIN));
        let arena = (self.write_buffer_bytes / 64).clamp(ARENA_BYTES_MIN, ARENA_BYTES_MAX);
        options.set_arena_block_size(arena);
        options.set_max_write_buffer_number(MEMTABLES_PER_FAMILY_MAX);
        options.set_level_compaction_dynamic_level_bytes(true);
        options.set_disable_auto_compactions(!self.compactions);
        let level0_files = c_int::from(family.level0_files.max(2));
        options.set_level_zero_file_num_compaction_trigger(level0_files);
        options.set_level_zero_slowdown_writes_trigger(3 * level0_files);
        options.set_level_zero_stop_writes_trigger(4 * level0_files);
        options.set_target_file_size_base(family.table_bytes);
        options.set_target_file_size_multiplier(family.table_growth.into());
        // Scans have to skip tombstones until a compaction removes them.
        options.add_compact_on_deletion_collector_factory(
            DELETIONS_WINDOW,
            DELETIONS_WINDOW / 2,
            DELETIONS_RATIO,
        );
        if family.prefix_bytes > 0 {
            options.set_prefix_extractor(SliceTransform::create_fixed_prefix(family.prefix_bytes));
        }
        match family.compression {
            Compression::None => options.set_compression_type(DBCompressionType::None),
            Compression::Lz4 => options.set_compression_per_level(&BY_LEVEL),
            Compression::Lz4ThenZstd => {
                options.set_compression_per_level(&BY_LEVEL);
                options.set_bottommost_compression_type(DBCompressionType::Zstd);
            }
        }
        if let Some(drop) = family.compaction_filter.clone() {
            options.set_compaction_filter("yadkv.drop", move |_level, key, value| {
                if drop(key, value) {
                    Decision::Remove
                } else {
                    Decision::Keep
                }
            });
        }
        options
    }
}
