//! The data directory and its two engines.
//!
//! | path | content |
//! |---|---|
//! | `LOCK` | locked exclusively by the running process |
//! | `CLUSTER` | a copy of PD's metadata ([`crate::metadata_file`]) |
//! | `kv/` | RocksDB without a WAL; unflushed writes are replayed from the Raft logs |
//! | `kv.staged/` | incoming snapshots |
//! | `raft/` | the Raft log engine (journal): synced entries and hard states |
//! | `raft.corrupt-TIME/` | a journal that has been [salvaged](crate::recovery::salvage) |
//!
//! The `StoreRecord` in `kv/` binds the directory to one store of one cluster. The store refuses to
//! start if only one of the engines exists, or if opening finds corruption; the error then names
//! the file and offset.

use crate::comparison_pace::CpuShare;
use crate::config::Config;
use crate::pauses::PAUSES;
use std::fs::{self, File, TryLockError};
use std::hash::RandomState;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use yadkv_consensus::LogStore;
use yadkv_engine::journal::{self, Journal, MARKER_DELAY};
use yadkv_engine::rocks::{BlockCache, Compression, FamilyOptions, Options, Rocks};
use yadkv_engine::row_cache::RowCache;
use yadkv_engine::{ColumnFamily, Engine, Ingest};
use yadkv_proto::recovery::BEFORE_ERASING_A_STORE;
use yadkv_proto::storagepb::StoreRecord;
use yadkv_storage_core::raftstore::snapshot::install::Engines;
use yadkv_storage_core::region::records::StoreError;
use yadkv_storage_core::region::{layout, records};
use yadkv_storage_core::row_format::ROW_FORMAT;

/// Returns the tuning of a column family.
fn family_options(family: ColumnFamily) -> FamilyOptions {
    let base = FamilyOptions::new(layout::FAMILIES[usize::from(family.0)]);
    // User data dominates the disk, so it gets the least write amplification and best compression.
    let data = FamilyOptions {
        level0_files: 16,
        compression: Compression::Lz4ThenZstd,
        ..base.clone()
    };
    // Each GC batch causes the files of its key range to be rewritten, so they start small.
    let versions = FamilyOptions {
        table_bytes: 8 << 20,
        table_growth: 2,
        ..data.clone()
    };
    match family {
        layout::RAW | layout::RAW2 => FamilyOptions {
            blobs: true,
            filtered: true,
            ..data
        },
        layout::DEFAULT => FamilyOptions {
            blobs: true,
            ..versions
        },
        // Every transactional read and write looks up one of these small rows.
        layout::WRITE => FamilyOptions {
            block_bytes: 8 << 10,
            level0_files: 8,
            memtable_divisor: 2,
            ..versions
        },
        // The history is appended and soon deleted, and a catch-up looks up only rows that exist.
        layout::HISTORY => FamilyOptions {
            bloom_bits_per_key: 0.0,
            level0_files: 16,
            ..base
        },
        // Locks are deleted within seconds, and every scan has to skip their tombstones.
        layout::LOCK => FamilyOptions {
            block_bytes: 4 << 10,
            level0_files: 2,
            memtable_divisor: 2,
            table_bytes: 8 << 20,
            compression: Compression::None,
            ..base
        },
        _ => FamilyOptions {
            block_bytes: 4 << 10,
            memtable_divisor: 16,
            ..base
        },
    }
}

/// A failure to open the data directory.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{path}: {source}")]
    Io {
        path: String,
        source: std::io::Error,
    },
    #[error("{0} is in use by another process: stop it, or choose another --data-dir")]
    InUse(String),
    #[error("{0} holds no store's data: check --data-dir")]
    NoStore(String),
    /// An engine is corrupt or locked.
    #[error("{0}{advice}", advice = advice_for(.0))]
    Engine(#[from] yadkv_engine::Error),
    /// A metadata record is corrupt.
    #[error("{0}. {BEFORE_ERASING_A_STORE}")]
    Store(#[from] StoreError),
    /// The Raft logs are inconsistent with the data.
    #[error("{path}: {reason}. {BEFORE_ERASING_A_STORE}")]
    Log { path: String, reason: String },
}

fn advice_for(error: &yadkv_engine::Error) -> String {
    match error {
        yadkv_engine::Error::Corrupt { .. } => format!(". {BEFORE_ERASING_A_STORE}"),
        _ => String::new(),
    }
}

/// Returns the conversion of an I/O error at `path`.
pub(crate) fn io(path: &Path) -> impl FnOnce(std::io::Error) -> OpenError + use<> {
    let path = path.display().to_string();
    move |source| OpenError::Io { path, source }
}

/// Checks that a directory has a data engine and is not a PD member's, before a tool opens it.
pub(crate) fn check_is_store(root: &Path) -> Result<(), OpenError> {
    if root.join("kv").is_dir() && !root.join("MEMBER").exists() {
        Ok(())
    } else {
        Err(OpenError::NoStore(root.display().to_string()))
    }
}

/// Locks a data directory through its `LOCK` file, which `open` opens.
pub(crate) fn lock(
    root: &Path,
    open: fn(PathBuf) -> std::io::Result<File>,
) -> Result<File, OpenError> {
    let path = root.join("LOCK");
    let lock = open(path.clone()).map_err(io(&path))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse(root.display().to_string())),
        Err(TryLockError::Error(error)) => Err(io(&path)(error)),
    }
}

pub(crate) fn data_options(config: &Config) -> Options {
    let cache = BlockCache::new(config.cache_bytes());
    let families = (0..layout::FAMILIES.len() as u8)
        .map(ColumnFamily)
        .map(family_options);
    let mut options = Options::new(families.collect(), cache);
    options.compaction_threads = config.store.compaction_threads;
    // At most two memtables wait for a flush without stopping writes.
    options.flush_threads = config.store.compaction_threads.div_ceil(4).min(2);
    options.write_buffer_bytes = config.data_memtable_bytes();
    options.background_rate = config.store.background_rate.as_u64();
    // By default, the store has half of the machine's memory.
    options.page_cache_bytes = config.store.memory.as_u64().saturating_mul(2);
    options
}

pub(crate) fn open_data(root: &Path, options: &Options) -> yadkv_engine::Result<Rocks> {
    // RocksDB keeps every SST file open.
    yadkv_tls::raise_open_file_limit();
    Rocks::open(root.join("kv"), options)
}

pub(crate) fn open_journal(path: &Path, config: &Config) -> yadkv_engine::Result<Journal> {
    let options = journal::Options {
        families: yadkv_consensus::FAMILIES.to_vec(),
        segment_bytes: config.log_segment_bytes(),
        spare_bytes: config.log_kept_bytes(),
        marker_delay: MARKER_DELAY,
    };
    Journal::open(path, options)
}

/// An open data directory. It stays locked until this is dropped.
pub struct DataDir {
    /// The data engine.
    pub kv: Arc<dyn Engine>,
    /// Its SST ingestion interface.
    pub ingester: Arc<dyn Ingest>,
    /// RocksDB itself, for statistics and maintenance. Writes must go through `kv` and `ingester`.
    pub rocks: Arc<Rocks>,
    pub rows: Arc<RowCache<Rocks>>,
    pub log: LogStore,
    /// The store identity, or `None` for a new directory.
    pub record: Option<StoreRecord>,
    _lock: File,
}

impl DataDir {
    pub fn engines(&self) -> Engines {
        Engines {
            kv: self.kv.clone(),
            ingester: self.ingester.clone(),
            log: self.log.clone(),
        }
    }

    /// Opens or creates the directory.
    pub fn open(config: &Config) -> Result<Self, OpenError> {
        let root = &config.store.data_dir;
        fs::create_dir_all(root).map_err(io(root))?;
        let lock = lock(root, File::create)?;
        let raft_path = root.join("raft");
        let raft_existed = journal::exists(&raft_path);
        let rocks = Arc::new(open_data(root, &data_options(config))?);
        let families = layout::DATA;
        let bytes = config.row_bytes();
        let rows = RowCache::new(rocks.clone(), &families, bytes, RandomState::new())
            .with_comparisons(ROW_FORMAT, CpuShare::default())
            .with_pauses(PAUSES.clone());
        let rows = Arc::new(rows);
        let (kv, ingester): (Arc<dyn Engine>, Arc<dyn Ingest>) = (rows.clone(), rows.clone());
        let record = records::store_record(&*kv)?;
        if record.is_some() && !raft_existed {
            return Err(OpenError::Log {
                path: raft_path.display().to_string(),
                reason: "the Raft logs are gone: this store must not vote again".into(),
            });
        }
        let raft = Arc::new(open_journal(&raft_path, config)?);
        let log_error = |error: yadkv_consensus::OpenError| OpenError::Log {
            path: raft_path.display().to_string(),
            reason: error.to_string(),
        };
        let log = LogStore::open(raft, config.entry_bytes()).map_err(log_error)?;
        let orphaned = record.is_none() && !log.groups().map_err(log_error)?.is_empty();
        if orphaned {
            return Err(OpenError::Log {
                path: root.join("kv").display().to_string(),
                reason: "the data is gone, but the Raft logs exist".into(),
            });
        }
        Ok(Self {
            kv,
            ingester,
            rocks,
            rows,
            log,
            record,
            _lock: lock,
        })
    }
}
