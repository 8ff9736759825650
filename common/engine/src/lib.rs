//! Storage engines: ordered key-value stores with column families.
//!
//! [`LogEngine`] is the small interface that the Raft log needs. [`Engine`] extends it for the
//! state machines of stores and PD, and [`Ingest`] adds bulk loading. The implementations are:
//!
//! - [`journal`], the append-only Raft log engine.
//! - `rocks`, which wraps RocksDB and requires the Cargo feature of the same name.
//! - [`memory`], which simulates a disk for tests, including data loss in a crash.
//!
//! [`LogEngine::write`] applies a [`WriteBatch`] atomically across column families, and every later
//! read sees it. The batch is durable on return with [`Durability::Synced`], and otherwise after
//! the next synced batch or [`LogEngine::sync`]. Batches become durable in order, so a crash
//! preserves a prefix of them.
//!
//! A failed write or sync poisons the engine, and every later write fails. The state of the disk is
//! then unknown, so the process must stop. A read that detects corruption returns
//! [`Error::Corrupt`].

pub mod batch;
pub mod comparison;
mod direct;
mod gaps;
pub mod ingest;
pub mod journal;
pub mod memory;
mod page;
pub mod pauses;
pub mod range_deletions;
#[cfg(feature = "rocks")]
pub mod rocks;
pub mod row_cache;

pub use batch::{Operation, Value, WriteBatch};
pub use ingest::{Ingest, IngestWriter};
pub use page::{KeyOf, LONG_SKIP_ROWS, PageScan, PageVisitor, Step, TakenShortcuts};

use bytes::Bytes;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The end key for an unbounded range, where one is required. Keys are at most 8 KiB, or 9.3
/// KiB when encoded, so all of them sort before it.
static AFTER_EVERY_KEY: [u8; 16 * 1024] = [0xFF; 16 * 1024];

/// A column family, identified by its index in the list that the engine was opened with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ColumnFamily(pub u8);

/// The durability of a write when the call returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The write may be lost in a crash.
    Buffered,
    /// The write and all earlier writes are on disk.
    Synced,
}

/// The direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Backward,
}

/// The result of a lookup that must not perform disk I/O.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cached {
    Found(Bytes),
    /// The key definitely does not exist.
    Missing,
    /// The lookup needs disk I/O. Call [`LogEngine::get`] on a thread that may block.
    Unknown,
}

/// The disk and memory usage of an engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    pub disk_bytes: u64,
    /// The part of `disk_bytes` that [`LogEngine::release_spare_files`] would free.
    pub spare_bytes: u64,
    /// An estimate of the additional space that [`LogEngine::reclaim`] would free: deleted and
    /// overwritten data, and record overhead. It is 0 if unknown, in which case callers never
    /// reclaim.
    pub dead_bytes: u64,
    /// The memory used by memtables, caches and table readers.
    pub memory_bytes: u64,
}

/// The estimated size of a key range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ApproximateSize {
    /// The total size of the keys and values.
    pub bytes: u64,
    pub keys: u64,
}

/// An engine error, classified by how the caller should react.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Data on disk is corrupt. The caller must not serve it, and should report its location.
    #[error("corrupt data in {place}: {reason}")]
    Corrupt {
        /// The file and offset, as far as they are known.
        place: String,
        reason: String,
    },
    /// The directory is locked by another process or cannot be opened.
    #[error("cannot open {directory}: {reason}")]
    Open { directory: String, reason: String },
    /// This or an earlier write or sync failed. The caller must stop the process and never retry.
    #[error("write failed, and the engine accepts no more writes: {0}")]
    Poisoned(String),
    /// A read failed for a reason other than corruption. The caller may retry or return an error.
    #[error("read failed: {0}")]
    Read(String),
}

/// An SST file with corrupt data. Some of its keys may still be readable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptFile {
    /// The file name without its directory.
    pub name: String,
    pub family: ColumnFamily,
    /// The smallest key in the file.
    pub first: Bytes,
    /// The largest key in the file.
    pub last: Bytes,
}

pub type Result<T> = std::result::Result<T, Error>;

/// A callback for each pair of a scan. Returning `Break` ends the scan.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Returns the value of a key. See [`Snapshot::ordered_reader`].
pub type OrderedReader<'a> = dyn FnMut(&[u8]) -> Result<Option<Bytes>> + 'a;

/// The operations that Raft log storage needs. All methods are thread-safe.
pub trait LogEngine: Send + Sync {
    /// Returns the value of a key. May block on disk I/O.
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>>;

    /// Visits the pairs in `[start, end)`. An empty `end` is unbounded. The scan may or may not see
    /// concurrent writes.
    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()>;

    /// Applies a batch atomically.
    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()>;

    /// Makes all earlier writes durable.
    fn sync(&self) -> Result<()>;

    /// Deletes the files kept for reuse, except one that the next write may need. May block.
    fn release_spare_files(&self) -> Result<()>;

    /// Frees the space of deleted data and spare files. This blocks and may rewrite all live data,
    /// so call it rarely.
    fn reclaim(&self) -> Result<()>;

    /// Returns the space usage, which may be a few seconds old.
    fn statistics(&self) -> Statistics;

    /// Returns the space usage without waiting for a stalled disk, falling back to the previous
    /// result.
    fn recent_statistics(&self) -> Statistics {
        self.statistics()
    }
}

/// An ordered key-value engine with snapshots. All methods are thread-safe.
pub trait Engine: LogEngine {
    /// Looks up a key without disk I/O.
    fn get_cached(&self, family: ColumnFamily, key: &[u8]) -> Result<Cached>;

    /// Returns the value that a key would have after a power failure now. May block on disk I/O.
    fn get_durable(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>>;

    /// Estimates the size of `[start, end)` without scanning it. An empty `end` is unbounded. The
    /// estimate may omit unflushed data and include recently deleted data. May block on disk I/O.
    fn approximate_size(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
    ) -> Result<ApproximateSize>;

    /// Returns whether compaction is falling behind, which eventually causes a write stall. Bulk
    /// writers that can wait should do so.
    fn has_compaction_backlog(&self) -> bool {
        false
    }

    /// Returns a snapshot of all writes so far.
    fn snapshot(&self) -> Box<dyn Snapshot + '_>;

    /// Returns a snapshot that can be stored or sent to another thread. Its scans do not fill the
    /// caches, which suits bulk reads. Drop it soon, because it pins the space of overwritten and
    /// deleted data.
    fn owned_snapshot(self: Arc<Self>) -> Box<dyn Snapshot + Send>;

    /// Returns the remaining SST files in which corruption has been detected, including before a
    /// restart.
    fn corrupt_files(&self) -> Result<Vec<CorruptFile>>;

    /// Deletes a corrupt file and all other files within its key range without reading them, and
    /// returns whether that was possible. Their data is lost, so the caller must no longer need
    /// those keys.
    fn discard_corrupt_file(&self, file: &CorruptFile) -> Result<bool>;
}

/// An immutable view of an engine at one point in time.
pub trait Snapshot {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>>;

    /// Visits the pairs in `[start, end)`. An empty `end` is unbounded.
    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()>;

    /// Does the same for a [comparison], which must neither fill a cache nor count as a client's scan.
    fn scan_plain(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.scan(family, start, end, direction, visit)
    }

    /// Visits the pairs of a scan for which a client waits.
    fn scan_page(&self, page: &PageScan<'_>, visit: &mut PageVisitor<'_>) -> Result<()> {
        let visit = &mut |key: &[u8], value: &[u8]| match visit(key, value) {
            Step::Stop => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        };
        self.scan(page.family, page.start, page.end, page.direction, visit)
    }

    /// Returns whether a [`Self::scan_page`] has passed [`LONG_SKIP_ROWS`] of the engine's own tombstones at once since
    /// the last call. Its visitor sees none of them.
    fn take_long_skip(&self) -> bool {
        false
    }

    /// Returns the shortcuts that page scans and ordered readers have taken since the last call.
    fn take_shortcuts(&self) -> TakenShortcuts {
        TakenShortcuts::default()
    }

    /// Returns a reader for about `count` of the keys from `first` to `last`, which is fastest if they are asked for in
    /// that order. The order may be descending. No key may lie outside the two.
    fn ordered_reader(
        &self,
        family: ColumnFamily,
        _first: &[u8],
        _last: &[u8],
        _count: usize,
    ) -> Box<OrderedReader<'_>> {
        Box::new(move |key| self.get(family, key))
    }

    /// Returns whether a [`Self::get`] has waited for the disk since the last call.
    fn take_disk_wait(&self) -> bool {
        false
    }

    /// Starts the disk read that a [`Self::get`] of the key would need first, and does not wait for it. It changes no
    /// result.
    fn prefetch(&self, _family: ColumnFamily, _key: &[u8]) {}

    /// Returns whether `[start, end)` has any key.
    fn has_keys(&self, family: ColumnFamily, start: &[u8], end: &[u8]) -> Result<bool> {
        let mut found = false;
        self.scan(family, start, end, Direction::Forward, &mut |_, _| {
            found = true;
            std::ops::ControlFlow::Break(())
        })?;
        Ok(found)
    }
}
