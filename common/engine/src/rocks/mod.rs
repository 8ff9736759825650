//! The RocksDB engine, which holds the state machines of stores and PD.
//!
//! It has no write-ahead log, because the Raft log replays unflushed writes. A synced write
//! therefore waits for a flush. All column families are flushed atomically, so a crash preserves
//! a prefix of the batches.
//!
//! Checksums are always verified. Corruption is reported as [`Error::Corrupt`] with its file and
//! offset. The manifest is checked on open, and SST files by every read and compaction.
//!
//! Opening a directory that is locked or holds foreign data returns [`Error::Open`]. A failed write
//! or sync poisons the engine, because the state of the disk is unknown until the next recovery.
//!
//! RocksDB documents the underlying guarantees in `options.h` and `log_format.h`.

mod approximate_size;
mod compaction_filter;
mod corruption;
mod error_location;
mod files;
mod flush;
mod flush_blocks;
mod ingest;
mod level0;
mod options;
mod ordered_reader;
mod pressure;
mod reclaim;
mod scan_counters;
mod snapshot;
mod stats;
mod verify_manifest;

pub use compaction_filter::CompactionFilter;
pub use options::{BlockCache, Compression, FamilyOptions, Options};
pub use reclaim::FamilyRange;
pub use scan_counters::ScanTotals;
pub use stats::RocksStats;

use crate::{
    AFTER_EVERY_KEY, ApproximateSize, Cached, ColumnFamily, CorruptFile, Direction, Durability,
    Engine, Error, LogEngine, Operation, Result, Snapshot, Statistics, Visitor, WriteBatch,
};
use approximate_size::SstTotalsCache;
use bytes::Bytes;
use compaction_filter::FilterSlot;
use corruption::CorruptFileList;
use error_location::{corruption_error, open_error};
use parking_lot::Mutex;
use reclaim::ReclaimState;
use rocksdb::{DB, ErrorKind, ReadOptions, ReadTier, WriteOptions, properties};
use scan_counters::ScanCounters;
use snapshot::View;
use std::ffi::CStr;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

/// The maximum overhead of an operation in a RocksDB write batch.
const OPERATION_BYTES: usize = 16;

/// The property for the size of a column family's blob files, including their garbage.
const BLOB_BYTES: &CStr = c"rocksdb.live-blob-file-size";
const BLOB_GARBAGE_BYTES: &CStr = c"rocksdb.live-blob-file-garbage-size";

/// A RocksDB database.
pub struct Rocks {
    db: DB,
    directory: PathBuf,
    /// The column family names, indexed by [`ColumnFamily`].
    families: Vec<String>,
    options: Options,
    /// The options that the database was opened with, which own its statistics.
    database_options: rocksdb::Options,
    /// The options for writing each column family's SST files.
    table_options: Vec<rocksdb::Options>,
    corrupt_list: CorruptFileList,
    sst_totals_cache: SstTotalsCache,
    /// The compaction filter of each column family.
    filters: Vec<Arc<FilterSlot>>,
    reclaim: ReclaimState,
    /// The counters of each column family.
    scans: Vec<ScanCounters>,
    supports_direct_io: bool,
    read_alignment: usize,
    /// True while the database is larger than [`Options::page_cache_bytes`].
    scans_directly: AtomicBool,
    /// True during a merge of level 0.
    is_merging: AtomicBool,
    /// Serializes explicit flushes, because each takes one of the few immutable memtables.
    flushing: Mutex<()>,
    poisoned: OnceLock<String>,
    buffered: WriteOptions,
    read: ReadOptions,
    read_cached: ReadOptions,
    read_durable: ReadOptions,
}

impl Rocks {
    /// Opens or creates the database in `directory`.
    ///
    /// Returns [`Error::Open`] if another process holds its lock or an I/O error occurs, and
    /// [`Error::Corrupt`] if files are missing or corrupt.
    pub fn open(directory: impl AsRef<Path>, options: &Options) -> Result<Self> {
        let directory = directory.as_ref().to_path_buf();
        std::fs::create_dir_all(&directory).map_err(|error| Error::Open {
            directory: directory.display().to_string(),
            reason: error.to_string(),
        })?;
        check_current(&directory)?;
        verify_manifest::verify(&directory)?;
        let damage = CorruptFileList::load(&directory)?;
        let mut options = options.clone();
        options.compactions &= damage.is_empty();
        let options = &options;
        let supports_direct_io = crate::direct::is_supported(&directory);
        let database = options.database(supports_direct_io);
        let filters: Vec<_> = options.families.iter().map(|_| Arc::default()).collect();
        let db = DB::open_cf_descriptors(&database, &directory, options.descriptors(&filters))
            .map_err(|error| open_error(&directory, &error))?;
        let mut buffered = WriteOptions::default();
        buffered.disable_wal(true);
        let mut read_cached = ReadOptions::default();
        read_cached.set_read_tier(ReadTier::BlockCache);
        let mut read_durable = ReadOptions::default();
        read_durable.set_read_tier(ReadTier::Persisted);
        Ok(Self {
            db,
            read_alignment: crate::direct::read_alignment(&directory.join("CURRENT")),
            directory,
            families: options
                .families
                .iter()
                .map(|family| family.name.clone())
                .collect(),
            options: options.clone(),
            table_options: options.tables(),
            corrupt_list: damage,
            sst_totals_cache: SstTotalsCache::new(options.families.len()),
            database_options: database,
            filters,
            reclaim: ReclaimState::new(options),
            scans: options
                .families
                .iter()
                .map(|_| ScanCounters::default())
                .collect(),
            supports_direct_io,
            scans_directly: AtomicBool::new(false),
            is_merging: AtomicBool::new(false),
            flushing: Mutex::new(()),
            poisoned: OnceLock::new(),
            buffered,
            read: ReadOptions::default(),
            read_cached,
            read_durable,
        })
    }

    /// Flushes all memtables to SST files.
    pub fn flush(&self) -> Result<()> {
        let _flushing = self.flushing.lock();
        self.check_poison()?;
        let families: Vec<_> = self.families.iter().map(|name| self.handle(name)).collect();
        self.db
            .flush_cfs_opt(&families, &flush::options())
            .map_err(|error| self.poison(&error))
    }

    /// Runs a full compaction, which applies tombstones and the compaction filter.
    /// This is slow because it rewrites all data.
    pub fn compact(&self) {
        for family in &self.families {
            self.db
                .compact_range_cf(self.handle(family), None::<&[u8]>, None::<&[u8]>);
        }
    }

    fn handle(&self, name: &str) -> &rocksdb::ColumnFamily {
        self.db
            .cf_handle(name)
            .expect("every column family was opened with the database")
    }

    fn family(&self, family: ColumnFamily) -> &rocksdb::ColumnFamily {
        let name = self
            .families
            .get(usize::from(family.0))
            .expect("the engine was opened with this column family");
        self.handle(name)
    }

    fn scan_counters(&self, family: ColumnFamily) -> &ScanCounters {
        &self.scans[usize::from(family.0)]
    }

    fn read_error(&self, error: &rocksdb::Error) -> Error {
        match error.kind() {
            ErrorKind::Corruption => {
                self.record_corruption(error);
                corruption_error(&self.directory, error)
            }
            _ => Error::Read(error.to_string()),
        }
    }

    fn check_poison(&self) -> Result<()> {
        match self.poisoned.get() {
            Some(reason) => Err(Error::Poisoned(reason.clone())),
            None => Ok(()),
        }
    }

    fn poison(&self, error: &rocksdb::Error) -> Error {
        if error.kind() == ErrorKind::Corruption {
            self.record_corruption(error);
            self.corrupt_list.record_blob_failure(error);
        }
        let reason = format!("{}: {error}", self.directory.display());
        Error::Poisoned(self.poisoned.get_or_init(|| reason).clone())
    }

    fn translate(&self, batch: &WriteBatch) -> rocksdb::WriteBatch {
        let bytes = batch.bytes() + batch.operations().len() * OPERATION_BYTES;
        let mut out = rocksdb::WriteBatch::with_capacity_bytes(bytes);
        // Join all two-part values in one buffer, which stays in the CPU cache.
        let mut joined = Vec::new();
        for operation in batch.operations() {
            match operation {
                Operation::Put(family, key, value) => {
                    let value = match value.parts() {
                        [[], rest] => rest,
                        [head, rest] => {
                            joined.clear();
                            joined.extend_from_slice(head);
                            joined.extend_from_slice(rest);
                            &joined
                        }
                    };
                    out.put_cf(self.family(*family), key, value);
                }
                Operation::Delete(family, key) => out.delete_cf(self.family(*family), key),
                Operation::DeleteRange(family, start, end) if end.is_empty() => {
                    out.delete_range_cf(self.family(*family), &start[..], &AFTER_EVERY_KEY[..]);
                }
                Operation::DeleteRange(family, start, end) if start < end => {
                    out.delete_range_cf(self.family(*family), start, end);
                }
                Operation::DeleteRange(..) => {}
            }
        }
        out
    }

    /// Returns the sum of a property over all column families.
    fn property(&self, name: &CStr) -> u64 {
        self.families
            .iter()
            .map(|family| self.property_of(family, name))
            .sum()
    }

    /// An unreadable property counts as 0, because statistics must never fail a server.
    fn property_of(&self, family: &str, name: &CStr) -> u64 {
        let value = self.db.property_int_value_cf(self.handle(family), name);
        value.ok().flatten().unwrap_or(0)
    }
}

impl LogEngine for Rocks {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        self.db
            .get_pinned_cf_opt(self.family(family), key, &self.read)
            .map(|found| found.map(|value| Bytes::copy_from_slice(&value)))
            .map_err(|error| self.get_error(family, key, &error))
    }

    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.snapshot().scan(family, start, end, direction, visit)
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        self.check_poison()?;
        if !batch.is_empty() {
            self.db
                .write_opt(self.translate(&batch), &self.buffered)
                .map_err(|error| self.poison(&error))?;
            self.reclaim.record_write(&batch);
        }
        match durability {
            Durability::Buffered => Ok(()),
            Durability::Synced => self.flush(),
        }
    }

    fn sync(&self) -> Result<()> {
        self.flush()
    }

    fn release_spare_files(&self) -> Result<()> {
        Ok(())
    }

    fn reclaim(&self) -> Result<()> {
        self.flush()?;
        self.compact();
        Ok(())
    }

    fn statistics(&self) -> Statistics {
        Statistics {
            disk_bytes: self.property(properties::TOTAL_SST_FILES_SIZE)
                + self.property(c"rocksdb.total-blob-file-size"),
            spare_bytes: 0,
            dead_bytes: 0,
            memory_bytes: self.property(properties::CUR_SIZE_ALL_MEM_TABLES)
                + self.property(properties::ESTIMATE_TABLE_READERS_MEM),
        }
    }
}

impl Engine for Rocks {
    fn get_cached(&self, family: ColumnFamily, key: &[u8]) -> Result<Cached> {
        let found = self
            .db
            .get_pinned_cf_opt(self.family(family), key, &self.read_cached);
        match found {
            Ok(Some(value)) => Ok(Cached::Found(Bytes::copy_from_slice(&value))),
            Ok(None) => Ok(Cached::Missing),
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(Cached::Unknown),
            Err(error) => Err(self.read_error(&error)),
        }
    }

    fn get_durable(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        self.db
            .get_pinned_cf_opt(self.family(family), key, &self.read_durable)
            .map(|found| found.map(|value| Bytes::copy_from_slice(&value)))
            .map_err(|error| self.read_error(&error))
    }

    fn approximate_size(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
    ) -> Result<ApproximateSize> {
        self.approximate_sst_size(family, start, end)
    }

    fn has_compaction_backlog(&self) -> bool {
        self.has_level0_backlog()
    }

    fn snapshot(&self) -> Box<dyn Snapshot + '_> {
        Box::new(View::new(self, true))
    }

    fn owned_snapshot(self: Arc<Self>) -> Box<dyn Snapshot + Send> {
        snapshot::hold(self)
    }

    fn corrupt_files(&self) -> Result<Vec<CorruptFile>> {
        self.live_corrupt_files()
    }

    fn discard_corrupt_file(&self, file: &CorruptFile) -> Result<bool> {
        self.discard_file(file)
    }
}

/// Rejects a directory that has data files but no `CURRENT` file. RocksDB would treat it as a new
/// database and delete the files.
fn check_current(directory: &Path) -> Result<()> {
    let entries = std::fs::read_dir(directory).map_err(|error| Error::Open {
        directory: directory.display().to_string(),
        reason: error.to_string(),
    })?;
    let names: Vec<String> = entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    let current = names.iter().any(|name| name == "CURRENT");
    // An interrupted creation may leave a manifest, but only SST files hold data.
    let data = names.iter().find(|name| name.ends_with(".sst"));
    match data {
        Some(data) if !current => Err(Error::Corrupt {
            place: directory.join("CURRENT").display().to_string(),
            reason: format!("the file is missing although {data} exists"),
        }),
        _ => Ok(()),
    }
}
