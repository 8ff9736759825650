//! RocksDB tuning. Servers fill in [`Options`] from their configuration, and [`super::Rocks::open`]
//! translates them.

use super::compaction_filter::{self, FilterSlot};
use super::pressure::{LEVEL0_STALL, PENDING_BYTES_STALL};
use super::{files, flush_blocks};
use rocksdb::statistics::StatsLevel;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType,
    LogLevel,
};
use std::ffi::c_int;
use std::sync::Arc;

/// The number of RocksDB info logs to keep, each up to [`INFO_LOG_BYTES_MAX`].
const INFO_LOGS_MAX: usize = 4;
const INFO_LOG_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The number of unflushed memtables per column family at which writes stop.
///
/// RocksDB is given half of the memtable budget. It flushes at 7/8 of that, or at half of it while
/// an earlier flush is running. Three memtables therefore take 7/16 + 1/4 + 1/4 of the budget.
const MEMTABLES_PER_FAMILY_MAX: c_int = 3;

/// The partition size of SST indexes and filters, so that a lookup loads only the two blocks that
/// it needs. Unpartitioned, they can exceed a block cache shard, and every lookup would then reread
/// them from disk.
const METADATA_BLOCK_BYTES: usize = 4 * 1024;

/// An SST file is marked for compaction if half of this many consecutive entries are tombstones, or
/// if [`DELETIONS_RATIO`] of all its entries are.
const DELETIONS_WINDOW: usize = 1024;
const DELETIONS_RATIO: f64 = 0.3;

/// The number of range tombstones at which a memtable is flushed. Each new one makes the next read sort all of them.
const MEMTABLE_RANGE_DELETIONS_MAX: u32 = 256;

/// The number of keys between restart points in a block. A lookup scans them linearly, and with
/// large values each step is a CPU cache miss. Using fewer than RocksDB's default of 16 costs a few
/// bytes per key.
const RESTART_INTERVAL: c_int = 4;

/// The fraction of a memtable used for its Bloom filter, which lets most lookups skip the memtable.
const MEMTABLE_BLOOM_RATIO: f64 = 0.01;

/// The size of a compaction read. Larger reads would delay Raft log writes, which clients wait for.
/// At 5 ms per read, this size allows a compaction 50 MB/s.
pub(super) const COMPACTION_READ_BYTES: usize = 256 * 1024;

/// The size of a flush or compaction write. A Raft log fsync waits for the writes queued ahead of
/// it.
pub(super) const TABLE_WRITE_BYTES: u64 = 256 * 1024;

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

/// The target size of the base level, relative to a full level 0. A base level that is smaller than
/// level 0 only adds a rewrite of all data. A large one keeps overwritten values on disk, and every
/// level 0 compaction copies all of it.
const LEVEL_BASE_FACTOR: u64 = 2;
/// This limits the duration and the temporary space of a level 0 compaction.
const LEVEL_BASE_BYTES_MAX: u64 = 8 << 30;
/// The size ratio of adjacent levels. In a large database, the upper levels add a fifth to the
/// bottom one.
const LEVEL_MULTIPLIER: f64 = 6.0;
/// The smallest value that goes to a blob file. Smaller ones would slow scans down, because each
/// blob needs its own disk read.
pub(super) const BLOB_BYTES_MIN: u64 = 32 << 10;
/// Zstandard's fastest regular level, after RocksDB's default window size.
const ZSTD_WINDOW_AND_LEVEL: (c_int, c_int) = (-14, 1);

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

/// The options of a column family.
#[derive(Clone)]
pub struct FamilyOptions {
    /// The name on disk.
    pub name: String,
    /// The uncompressed block size, from 4 to 64 KiB. Small blocks suit point lookups, and large
    /// ones compress better. Flushes always write small ones.
    pub block_bytes: usize,
    /// The Bloom filter size, or 0 for no filter. With 10 bits, about 1% of probes are false
    /// positives.
    pub bloom_bits_per_key: f64,
    pub compression: Compression,
    /// The number of level 0 files that triggers a compaction, from 2 to 16. A higher value lowers
    /// write amplification, but a scan has to read every one of those files.
    pub level0_files: u16,
    /// This column family typically fills `1 / memtable_divisor` of the memtables.
    pub memtable_divisor: u64,
    /// The target SST file size below level 0. A compaction rewrites whole files, so large files
    /// suit large values, and small files suit scattered updates of small rows.
    pub table_bytes: u64,
    /// The factor by which the file size grows per level after the first two levels in use. It
    /// limits the number of files in a large database.
    pub table_growth: u8,
    /// Moves large values to blob files, which compactions do not rewrite.
    pub blobs: bool,
    /// Applies the filter from [`super::Rocks::set_compaction_filter`].
    pub filtered: bool,
}

impl FamilyOptions {
    /// Returns defaults for point lookups and scans: 16 KiB blocks, 10 Bloom filter bits and LZ4.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            block_bytes: 16 * 1024,
            bloom_bits_per_key: 10.0,
            compression: Compression::Lz4,
            level0_files: 4,
            memtable_divisor: 1,
            table_bytes: 64 << 20,
            table_growth: 1,
            blobs: false,
            filtered: false,
        }
    }
}

/// The cache of uncompressed blocks, shared by all databases in a process.
#[derive(Clone)]
pub struct BlockCache(Cache);

impl BlockCache {
    /// Creates a lock-free CLOCK cache with a capacity of `bytes`, whose table grows on demand.
    pub fn new(bytes: usize) -> Self {
        Self(Cache::new_hyper_clock_cache(bytes, 0))
    }

    pub fn usage_bytes(&self) -> usize {
        self.0.get_usage()
    }
}

/// The options of a database.
#[derive(Clone)]
pub struct Options {
    /// The column families, indexed by [`crate::ColumnFamily`].
    pub families: Vec<FamilyOptions>,
    pub block_cache: BlockCache,
    /// The total memtable budget. A small one causes more flushes and compactions, and a large one
    /// lengthens recovery.
    pub write_buffer_bytes: usize,
    /// The number of compaction threads. All databases of a process share them.
    pub compaction_threads: usize,
    pub flush_threads: usize,
    /// The write rate limit for flushes and compactions in bytes per second, or 0 for none. It
    /// keeps their bursts from delaying Raft log fsyncs on the same disk. Too low a limit causes
    /// write stalls.
    pub background_rate: u64,
    /// The size of the SST files up to which the kernel is likely to cache them. Scans of a larger database use direct
    /// I/O, because filling the page cache would cost more than its few hits save.
    pub page_cache_bytes: u64,
    /// Enables background compactions. They stay disabled while a corrupt file is known.
    pub compactions: bool,
    /// Opens SST files only when they are read, so that a missing one does not prevent the rest.
    pub tolerates_missing_files: bool,
}

/// The number of open files if they are opened on demand.
const LAZY_FILES_MAX: i32 = 512;

impl Options {
    /// Returns the defaults: 64 MiB of memtables and one thread of each kind.
    pub fn new(families: Vec<FamilyOptions>, block_cache: BlockCache) -> Self {
        Self {
            families,
            block_cache,
            write_buffer_bytes: 64 * 1024 * 1024,
            compaction_threads: 1,
            flush_threads: 1,
            background_rate: 0,
            page_cache_bytes: u64::MAX,
            compactions: true,
            tolerates_missing_files: false,
        }
    }

    /// Builds the database options. `direct` enables direct I/O for flushes and compactions.
    pub(super) fn database(&self, direct: bool) -> rocksdb::Options {
        let text = format!(
            "{};{};max_background_compactions={};max_background_flushes={};use_direct_io_for_compaction_reads={direct}",
            files::option(),
            flush_blocks::database_option(),
            self.compaction_threads,
            self.flush_threads
        );
        let options = rocksdb::Options::default().get_options_from_string(text);
        let mut options = options.expect("invariant: RocksDB knows this option");
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_paranoid_checks(!self.tolerates_missing_files);
        if self.tolerates_missing_files {
            options.set_max_open_files(LAZY_FILES_MAX);
        }
        // Otherwise the applied index could become durable before the data that it covers.
        options.set_atomic_flush(true);
        options.set_db_write_buffer_size(self.write_buffer_bytes / 2);
        // Only one compaction at a time can read level 0, so it is divided by key range.
        options.set_max_subcompactions((self.compaction_threads / 2).max(1) as u32);
        // A reader that drops the last reference to a file leaves its deletion to the background.
        options.set_avoid_unnecessary_blocking_io(true);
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

    pub(super) fn descriptors(&self, filters: &[Arc<FilterSlot>]) -> Vec<ColumnFamilyDescriptor> {
        let descriptors = self.families.iter().zip(filters).map(|(family, filter)| {
            let mut options = self.family(family);
            if family.filtered {
                compaction_filter::attach(&mut options, filter.clone());
            }
            ColumnFamilyDescriptor::new(&family.name, options)
        });
        descriptors.chain(self.unused_default()).collect()
    }

    fn memtable_bytes(&self) -> usize {
        (self.write_buffer_bytes / 2).max(MEMTABLE_BYTES_MIN)
    }

    /// Returns the size at which RocksDB flushes the memtables.
    pub(super) fn flush_bytes(&self) -> u64 {
        self.memtable_bytes() as u64 / 8 * 7
    }

    pub(super) fn level_base_bytes(&self, family: &FamilyOptions) -> u64 {
        let level0 = self.memtable_bytes() as u64 * u64::from(family.level0_files);
        (LEVEL_BASE_FACTOR * level0 / family.memtable_divisor).min(LEVEL_BASE_BYTES_MAX)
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

    fn table(&self, family: &FamilyOptions) -> BlockBasedOptions {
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
        table
    }

    fn family(&self, family: &FamilyOptions) -> rocksdb::Options {
        let text = format!(
            "blob_file_starting_level=1;memtable_max_range_deletions={MEMTABLE_RANGE_DELETIONS_MAX}"
        );
        let options = rocksdb::Options::default().get_options_from_string(text);
        let mut options = options.expect("invariant: RocksDB knows this option");
        options.set_enable_blob_files(family.blobs);
        options.set_min_blob_size(BLOB_BYTES_MIN);
        options.set_blob_compression_type(DBCompressionType::Lz4);
        options.set_blob_cache(&self.block_cache.0);
        options.set_memtable_whole_key_filtering(true);
        options
            .set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_RATIO / family.memtable_divisor as f64);
        options.set_block_based_table_factory(&self.table(family));
        let with_blocks = options.get_options_from_string(flush_blocks::family_option());
        let mut options = with_blocks.expect("invariant: RocksDB knows this option");
        options.set_write_buffer_size(self.memtable_bytes());
        let arena = (self.write_buffer_bytes / 256).clamp(ARENA_BYTES_MIN, ARENA_BYTES_MAX);
        options.set_arena_block_size(arena);
        options.set_max_write_buffer_number(MEMTABLES_PER_FAMILY_MAX);
        options.set_level_compaction_dynamic_level_bytes(true);
        options.set_max_bytes_for_level_base(self.level_base_bytes(family));
        options.set_max_bytes_for_level_multiplier(LEVEL_MULTIPLIER);
        options.set_disable_auto_compactions(!self.compactions);
        let level0_files = c_int::from(family.level0_files.max(2));
        options.set_level_zero_file_num_compaction_trigger(level0_files);
        options.set_level_zero_slowdown_writes_trigger(LEVEL0_STALL.0);
        options.set_level_zero_stop_writes_trigger(LEVEL0_STALL.1);
        options.set_soft_pending_compaction_bytes_limit(PENDING_BYTES_STALL.0);
        options.set_hard_pending_compaction_bytes_limit(PENDING_BYTES_STALL.1);
        options.set_target_file_size_base(family.table_bytes);
        options.set_target_file_size_multiplier(family.table_growth.into());
        // Scans have to skip tombstones until a compaction removes them.
        options.add_compact_on_deletion_collector_factory(
            DELETIONS_WINDOW,
            DELETIONS_WINDOW / 2,
            DELETIONS_RATIO,
        );
        match family.compression {
            Compression::None => options.set_compression_type(DBCompressionType::None),
            Compression::Lz4 => options.set_compression_per_level(&BY_LEVEL),
            Compression::Lz4ThenZstd => {
                options.set_compression_per_level(&BY_LEVEL);
                options.set_bottommost_compression_type(DBCompressionType::Zstd);
                let (window, level) = ZSTD_WINDOW_AND_LEVEL;
                options.set_bottommost_compression_options(window, level, 0, 0, true);
            }
        }
        options
    }
}
