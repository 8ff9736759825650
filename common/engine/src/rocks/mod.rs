//! The RocksDB engine, which holds the state machines of stores and PD.
//!
//! A batch is appended to the write-ahead log (`*.log`), fsynced on request, and inserted into the
//! memtables. Background flushes write the memtables to SST files (`*.sst`), after which the log
//! file is deleted. With [`Options::without_wal`], as in a store's `kv/` directory, a synced write
//! waits for a flush instead. All column families share one WAL or are flushed atomically, so a
//! batch is atomic across a crash either way.
//!
//! Checksums are always verified. Corruption is reported as [`Error::Corrupt`] with its file and
//! offset. The WAL and manifest are checked on open (`verify_log`). SST files are checked by every
//! read and compaction, and also on open if [`Options::verify`] is set.
//!
//! Opening a directory that is locked or holds foreign data returns [`Error::Open`]. A failed write
//! or sync poisons the engine, because the state of the disk is unknown until the next recovery.
//!
//! RocksDB documents the underlying guarantees in `options.h` and `log_format.h`.

mod approximate_size;
mod corruption;
mod error_location;
mod files;
mod flush;
mod ingest;
mod memtable;
mod options;
mod owned_snapshot;
mod stats;
mod verify_log;

pub use options::{BlockCache, CompactionFilter, Compression, FamilyOptions, Options};
pub use stats::RocksStats;

use crate::{
    ApproximateSize, Cached, CorruptFile, Direction, Durability, Engine, Error, Family, LogEngine,
    Operation, Result, Snapshot, Statistics, Visitor, WriteBatch,
};
use approximate_size::SstTotalsCache;
use bytes::Bytes;
use corruption::CorruptFileList;
use error_location::{corruption_error, open_error};
use rocksdb::{ColumnFamily, DB, ErrorKind, ReadOptions, ReadTier, WriteOptions, properties};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// The end key for an unbounded range, since RocksDB requires one. Keys are at most 8 KiB, or 9.3
/// KiB when encoded, so all of them sort before it.
const AFTER_EVERY_KEY: [u8; 16 * 1024] = [0xFF; 16 * 1024];

/// The maximum overhead of an operation in a RocksDB write batch.
const OPERATION_BYTES: usize = 16;

/// The readahead for a full verification, which keeps one or two disk requests in flight.
const VERIFY_READAHEAD_BYTES: usize = 2 * 1024 * 1024;

/// A RocksDB database.
pub struct Rocks {
    db: DB,
    directory: PathBuf,
    /// The column family names, indexed by [`Family`].
    families: Vec<String>,
    /// The options that the database was opened with, which own its statistics.
    database_options: rocksdb::Options,
    /// The options for writing each column family's SST files.
    table_options: Vec<rocksdb::Options>,
    has_wal: bool,
    corrupt_list: CorruptFileList,
    sst_totals_cache: SstTotalsCache,
    poisoned: OnceLock<String>,
    buffered: WriteOptions,
    synced: WriteOptions,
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
        verify_log::verify(&directory)?;
        let damage = CorruptFileList::load(&directory)?;
        let mut options = options.clone();
        options.compactions &= damage.is_empty();
        let options = &options;
        let database = options.database(crate::direct::is_supported(&directory));
        let db = DB::open_cf_descriptors(&database, &directory, options.descriptors())
            .map_err(|error| open_error(&directory, &error))?;
        let mut buffered = WriteOptions::default();
        buffered.disable_wal(!options.wal);
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        let mut read_cached = ReadOptions::default();
        read_cached.set_read_tier(ReadTier::BlockCache);
        let mut read_durable = ReadOptions::default();
        read_durable.set_read_tier(ReadTier::Persisted);
        let engine = Self {
            db,
            directory,
            families: options
                .families
                .iter()
                .map(|family| family.name.clone())
                .collect(),
            table_options: options.tables(),
            has_wal: options.wal,
            corrupt_list: damage,
            sst_totals_cache: SstTotalsCache::new(options.families.len()),
            database_options: database,
            poisoned: OnceLock::new(),
            buffered,
            synced,
            read: ReadOptions::default(),
            read_cached,
            read_durable,
        };
        if options.verify {
            engine.verify()?;
        }
        Ok(engine)
    }

    /// Verifies the checksum of every SST block without filling the block cache.
    pub fn verify(&self) -> Result<()> {
        for family in &self.families {
            let mut options = ReadOptions::default();
            options.fill_cache(false);
            options.set_readahead_size(VERIFY_READAHEAD_BYTES);
            options.set_total_order_seek(true);
            let mut pairs = self.db.raw_iterator_cf_opt(self.handle(family), options);
            pairs.seek_to_first();
            while pairs.valid() {
                pairs.next();
            }
            pairs.status().map_err(|error| self.read_error(&error))?;
        }
        Ok(())
    }

    /// Flushes all memtables to SST files, which makes the existing WAL obsolete.
    pub fn flush(&self) -> Result<()> {
        self.check_poison()?;
        let families: Vec<_> = self.families.iter().map(|name| self.handle(name)).collect();
        self.db
            .flush_cfs_opt(&families, &flush::options())
            .map_err(|error| self.poison(&error))
    }

    /// Runs a full compaction, which applies tombstones and [`FamilyOptions::compaction_filter`].
    /// This is slow because it rewrites all data.
    pub fn compact(&self) {
        for family in &self.families {
            self.db
                .compact_range_cf(self.handle(family), None::<&[u8]>, None::<&[u8]>);
        }
    }

    fn handle(&self, name: &str) -> &ColumnFamily {
        self.db
            .cf_handle(name)
            .expect("every column family was opened with the database")
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        let name = self
            .families
            .get(usize::from(family.0))
            .expect("the engine was opened with this column family");
        self.handle(name)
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

    fn property(&self, name: &rocksdb::properties::PropName) -> u64 {
        // An unreadable property counts as 0, because statistics must never fail a server.
        self.families
            .iter()
            .filter_map(|family| {
                self.db
                    .property_int_value_cf(self.handle(family), name)
                    .ok()
                    .flatten()
            })
            .sum()
    }
}

impl LogEngine for Rocks {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>> {
        self.db
            .get_pinned_cf_opt(self.family(family), key, &self.read)
            .map(|found| found.map(|value| Bytes::copy_from_slice(&value)))
            .map_err(|error| self.read_error(&error))
    }

    fn scan(
        &self,
        family: Family,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.snapshot().scan(family, start, end, direction, visit)
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        self.check_poison()?;
        let synced = durability == Durability::Synced;
        let options = if synced && self.has_wal {
            &self.synced
        } else {
            &self.buffered
        };
        if !batch.is_empty() {
            self.db
                .write_opt(self.translate(&batch), options)
                .map_err(|error| self.poison(&error))?;
        }
        // RocksDB writes no WAL record for an empty batch, so the sync has to be explicit.
        if synced && (batch.is_empty() || !self.has_wal) {
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        if !self.has_wal {
            return self.flush();
        }
        self.check_poison()?;
        self.db.flush_wal(true).map_err(|error| self.poison(&error))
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
                + log_bytes(&self.directory),
            spare_bytes: 0,
            dead_bytes: 0,
            memory_bytes: self.property(properties::CUR_SIZE_ALL_MEM_TABLES)
                + self.property(properties::ESTIMATE_TABLE_READERS_MEM),
        }
    }
}

impl Engine for Rocks {
    fn get_cached(&self, family: Family, key: &[u8]) -> Result<Cached> {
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

    fn get_durable(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>> {
        if self.has_wal {
            // RocksDB does not distinguish synced from unsynced WAL records when reading.
            self.sync()?;
        }
        self.db
            .get_pinned_cf_opt(self.family(family), key, &self.read_durable)
            .map(|found| found.map(|value| Bytes::copy_from_slice(&value)))
            .map_err(|error| self.read_error(&error))
    }

    fn approximate_size(
        &self,
        family: Family,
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
        owned_snapshot::hold(self)
    }

    fn corrupt_files(&self) -> Result<Vec<CorruptFile>> {
        self.live_corrupt_files()
    }

    fn discard_corrupt_file(&self, file: &CorruptFile) -> Result<bool> {
        self.discard_file(file)
    }
}

struct View<'a> {
    engine: &'a Rocks,
    snapshot: rocksdb::Snapshot<'a>,
    /// True if scans add blocks to the block cache.
    fills_cache: bool,
}

impl<'a> View<'a> {
    fn new(engine: &'a Rocks, fills_cache: bool) -> Self {
        Self {
            engine,
            snapshot: engine.db.snapshot(),
            fills_cache,
        }
    }
}

impl Snapshot for View<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>> {
        self.snapshot
            .get_pinned_cf(self.engine.family(family), key)
            .map(|found| found.map(|value| Bytes::copy_from_slice(&value)))
            .map_err(|error| self.engine.read_error(&error))
    }

    fn scan(
        &self,
        family: Family,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        if !end.is_empty() && start >= end {
            return Ok(());
        }
        let mut options = ReadOptions::default();
        options.fill_cache(self.fills_cache);
        options.set_total_order_seek(true);
        options.set_iterate_lower_bound(start);
        if !end.is_empty() {
            options.set_iterate_upper_bound(end);
        }
        let mut pairs = self
            .snapshot
            .raw_iterator_cf_opt(self.engine.family(family), options);
        match direction {
            Direction::Forward => pairs.seek_to_first(),
            Direction::Backward => pairs.seek_to_last(),
        }
        while let Some((key, value)) = pairs.item() {
            if visit(key, value) == ControlFlow::Break(()) {
                return Ok(());
            }
            match direction {
                Direction::Forward => pairs.next(),
                Direction::Backward => pairs.prev(),
            }
        }
        pairs
            .status()
            .map_err(|error| self.engine.read_error(&error))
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
    // An interrupted creation may leave a manifest, but only SST and WAL files hold data.
    let data = names
        .iter()
        .find(|name| name.ends_with(".sst") || name.ends_with(".log"));
    match data {
        Some(data) if !current => Err(Error::Corrupt {
            place: directory.join("CURRENT").display().to_string(),
            reason: format!("the file is missing although {data} exists"),
        }),
        _ => Ok(()),
    }
}

/// Returns the total size of the WAL files, or 0 if the directory is unreadable.
fn log_bytes(directory: &Path) -> u64 {
    let files = verify_log::log_files(directory).unwrap_or_default();
    files
        .iter()
        .filter_map(|path| path.metadata().ok())
        .map(|metadata| metadata.len())
        .sum()
}
