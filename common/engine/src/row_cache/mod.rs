//! A row cache in front of an engine.
//!
//! A hit avoids searching memtables and SST blocks, which takes many more CPU cache misses. A store
//! wraps its KV engine in a [`RowCache`], and all writes must go through the wrapper. Only
//! [`Engine::get_cached`] uses the cache. Snapshots, scans and blocking reads bypass it, so a
//! lookup that returns [`Cached::Unknown`] caches nothing until it is repeated.
//!
//! The wrapper also keeps the engine's [gaps](crate::gaps), which must see every write too. In test builds, it
//! [compares](crate::comparison) the shortcuts with plain reads, and lets threads [pause](crate::pauses).
//!
//! # Rule
//!
//! A cached row equals the engine's value, unless it has expired and a compaction has dropped it. Two steps ensure that:
//!
//! - A write invalidates its keys **before** it reaches the engine. Range deletions, ingestion and
//!   file deletion clear the whole cache, because finding the affected rows would take longer than
//!   refilling it.
//! - A miss inserts its result only if no write to the same shard overlapped the engine read.
//!
//! # Eviction
//!
//! Each of the [`SHARDS`] gets an equal share of the capacity. Rows that were read only once are
//! evicted first, using the `quick_cache` implementation of "CLOCK-Pro: an effective improvement of
//! the CLOCK replacement" (Jiang, Chen and Zhang, USENIX 2005).

#[cfg(test)]
mod tests;

use crate::comparison::{Comparisons, Pace, RowFormat, Shortcut};
use crate::gaps::Gaps;
use crate::pauses::{HandOver, Pauses};
use crate::{
    ApproximateSize, Cached, ColumnFamily, CorruptFile, Direction, Durability, Engine, Ingest,
    IngestWriter, LONG_SKIP_ROWS, LogEngine, Operation, Result, Snapshot, Statistics, Visitor,
    WriteBatch,
};
use bytes::Bytes;
use parking_lot::RwLock;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use quick_cache::{Equivalent, Weighter};
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of independently locked shards. A write tracks the ones that it touches in a `u64`.
pub const SHARDS: usize = u64::BITS as usize;
/// The largest cached value. For larger ones, copying dominates the cost of a lookup.
pub const VALUE_BYTES_MAX: usize = 16 << 10;
/// The largest value that shares an allocation with its key.
const INLINE_BYTES_MAX: usize = 4 << 10;
/// The approximate overhead of a row beyond its key and value.
const ROW_BYTES: usize = 128;

/// An engine with a row cache. The default hasher, SipHash with a per-process key, resists hash
/// flooding.
pub struct RowCache<E, S = RandomState> {
    engine: Arc<E>,
    /// The column families to cache.
    families: Vec<ColumnFamily>,
    shards: Vec<Shard<S>>,
    hasher: S,
    gaps: Gaps,
    comparisons: Option<Comparisons>,
    pauses: Pauses,
}

/// Row cache statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowCacheStats {
    pub hits: u64,
    pub misses: u64,
    /// The current size of the cached rows.
    pub bytes: u64,
}

#[derive(Debug)]
struct Shard<S> {
    rows: RwLock<Rows<S>>,
    hits: AtomicU64,
    misses: AtomicU64,
}

#[derive(Debug)]
struct Rows<S> {
    cache: Cache<RowKey, Bytes, RowWeighter, S>,
    /// The number of writes that have started on this shard.
    begun: u64,
    in_flight: u64,
}

/// An owned cache key.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RowKey {
    family: ColumnFamily,
    key: Bytes,
}

/// A borrowed cache key.
struct RowKeyRef<'a> {
    family: ColumnFamily,
    key: &'a [u8],
}

impl RowKeyRef<'_> {
    /// Builds a cache entry. A small value is stored directly after its key, so comparing the key
    /// also loads the start of the value into the CPU cache. Larger values are not copied.
    fn to_entry(&self, value: &Bytes) -> (RowKey, Bytes) {
        let family = self.family;
        if value.len() > INLINE_BYTES_MAX {
            let key = Bytes::copy_from_slice(self.key);
            return (RowKey { family, key }, value.clone());
        }
        let mut key = Bytes::from([self.key, value].concat());
        let value = key.split_off(self.key.len());
        (RowKey { family, key }, value)
    }
}

/// The result of a lookup in the cache.
#[derive(Debug)]
struct Lookup {
    value: Option<Bytes>,
    shard: usize,
    /// The shard's [`Rows::version`] at the time of the lookup.
    version: Option<u64>,
}

#[derive(Clone, Debug)]
struct RowWeighter;

impl Hash for RowKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let family = self.family;
        let key = &self.key[..];
        RowKeyRef { family, key }.hash(state);
    }
}

impl Hash for RowKeyRef<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(self.key);
        state.write_u8(self.family.0);
    }
}

impl Equivalent<RowKey> for RowKeyRef<'_> {
    fn equivalent(&self, row: &RowKey) -> bool {
        self.family == row.family && *self.key == *row.key
    }
}

impl Weighter<RowKey, Bytes> for RowWeighter {
    fn weight(&self, row: &RowKey, value: &Bytes) -> u64 {
        (row.key.len() + value.len() + ROW_BYTES) as u64
    }
}

impl<S: BuildHasher> Rows<S> {
    /// Returns a version that must be the same before and after an engine read for its result to be
    /// cached. Returns `None` while a write is in flight.
    fn version(&self) -> Option<u64> {
        (self.in_flight == 0).then_some(self.begun)
    }

    fn begin(&mut self) {
        self.begun += 1;
        self.in_flight += 1;
    }

    fn clear(&mut self) {
        if !self.cache.is_empty() {
            self.cache.clear();
        }
    }
}

/// A bitset of the shards that a write touches.
#[derive(Clone, Copy, Default)]
struct Touched(u64);

impl Touched {
    const ALL: Self = Self(u64::MAX);

    /// Adds a shard and returns whether it is new.
    fn add(&mut self, shard: usize) -> bool {
        let bit = 1 << shard;
        let new = self.0 & bit == 0;
        self.0 |= bit;
        new
    }
}

impl<E, S: BuildHasher + Clone> RowCache<E, S> {
    /// Wraps an engine with a cache of about `bytes_max` for the given column families.
    pub fn new(engine: Arc<E>, families: &[ColumnFamily], bytes_max: usize, hasher: S) -> Self {
        let bytes = bytes_max / SHARDS;
        let shard = || {
            let rows = Cache::with(
                bytes as u64,
                RowWeighter,
                hasher.clone(),
                DefaultLifecycle::default(),
            );
            Shard {
                rows: RwLock::new(Rows {
                    cache: rows,
                    begun: 0,
                    in_flight: 0,
                }),
                hits: AtomicU64::new(0),
                misses: AtomicU64::new(0),
            }
        };
        Self {
            engine,
            families: families.to_vec(),
            shards: std::iter::repeat_with(shard).take(SHARDS).collect(),
            hasher,
            gaps: Gaps::new(LONG_SKIP_ROWS),
            comparisons: None,
            pauses: Pauses::default(),
        }
    }

    /// Lets scans remember gaps from this many rows, so that small tests have some.
    pub fn with_gaps_from(mut self, rows: usize) -> Self {
        self.gaps = Gaps::new(rows);
        self
    }

    /// Compares reads that take a shortcut with plain ones, in a build with debug assertions.
    pub fn with_comparisons(mut self, format: RowFormat, pace: impl Pace + 'static) -> Self {
        self.comparisons = Some(Comparisons::new(format, pace));
        self
    }

    pub fn with_pauses(mut self, pauses: Pauses) -> Self {
        self.pauses = pauses;
        self
    }

    fn comparisons(&self) -> Option<&Comparisons> {
        self.comparisons.as_ref().filter(|_| cfg!(debug_assertions))
    }

    /// Returns the number of reads that took the shortcut and were compared.
    pub fn compared_reads(&self, shortcut: Shortcut) -> u64 {
        self.comparisons()
            .map_or(0, |comparisons| comparisons.count(shortcut))
    }

    pub fn stats(&self) -> RowCacheStats {
        let mut counts = RowCacheStats::default();
        for shard in &self.shards {
            counts.hits += shard.hits.load(Ordering::Relaxed);
            counts.misses += shard.misses.load(Ordering::Relaxed);
            counts.bytes += shard.rows.read().cache.weight();
        }
        counts
    }

    fn shard_index(&self, row: &RowKeyRef<'_>) -> usize {
        // Use the middle bits, because the shard's own table uses the low and high bits of this
        // hash.
        (self.hasher.hash_one(row) >> 40) as usize % SHARDS
    }

    fn lookup(&self, row: &RowKeyRef<'_>) -> Lookup {
        let number = self.shard_index(row);
        let shard = &self.shards[number];
        let rows = shard.rows.read();
        let value = rows.cache.get(row).cloned();
        let counter = match value {
            Some(_) => &shard.hits,
            None => &shard.misses,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        Lookup {
            value,
            shard: number,
            version: rows.version(),
        }
    }

    /// Returns whether no write to the shard has overlapped the time since the lookup.
    fn is_unwritten_since(&self, lookup: &Lookup) -> bool {
        lookup.version.is_some()
            && self.shards[lookup.shard].rows.read().version() == lookup.version
    }

    /// Caches the value read after a miss, unless a write overlapped the read.
    fn fill(&self, miss: Lookup, key_ref: &RowKeyRef<'_>, value: &Bytes) {
        if miss.version.is_none() || value.len() > VALUE_BYTES_MAX {
            return;
        }
        let (row, value) = key_ref.to_entry(value);
        let mut rows = self.shards[miss.shard].rows.write();
        if rows.version() == miss.version {
            rows.cache.insert(row, value);
        }
    }

    /// Registers a write and invalidates the rows that it will change.
    fn begin_write(&self, operations: &[Operation]) -> Touched {
        let mut touched = Touched::default();
        for operation in operations {
            if !self.families.contains(&operation.family()) {
                continue;
            }
            match operation {
                Operation::Put(family, key, _) | Operation::Delete(family, key) => {
                    let family = *family;
                    let row = RowKeyRef { family, key };
                    let number = self.shard_index(&row);
                    let mut rows = self.shards[number].rows.write();
                    if touched.add(number) {
                        rows.begin();
                    }
                    rows.cache.remove(&row);
                }
                Operation::DeleteRange(..) => {
                    for (number, shard) in self.shards.iter().enumerate() {
                        let mut rows = shard.rows.write();
                        if touched.add(number) {
                            rows.begin();
                        }
                        rows.clear();
                    }
                }
            }
        }
        touched
    }

    /// Registers a write to unknown keys and clears the cache.
    fn begin_write_all(&self) -> Touched {
        for shard in &self.shards {
            let mut rows = shard.rows.write();
            rows.begin();
            rows.clear();
        }
        Touched::ALL
    }

    fn end_write(&self, touched: Touched) {
        for (number, shard) in self.shards.iter().enumerate() {
            if touched.0 & (1 << number) != 0 {
                shard.rows.write().in_flight -= 1;
            }
        }
    }
}

impl<E: LogEngine, S: BuildHasher + Clone + Send + Sync> LogEngine for RowCache<E, S> {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        self.engine.get(family, key)
    }

    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.engine.scan(family, start, end, direction, visit)
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        let _writing = self.gaps.begin_write(batch.operations());
        let touched = self.begin_write(batch.operations());
        self.pauses.at(HandOver::BeforeWrite);
        let written = self.engine.write(batch, durability);
        self.pauses.at(HandOver::AfterWrite);
        self.end_write(touched);
        written
    }

    fn sync(&self) -> Result<()> {
        self.engine.sync()
    }

    fn release_spare_files(&self) -> Result<()> {
        self.engine.release_spare_files()
    }

    fn reclaim(&self) -> Result<()> {
        self.engine.reclaim()
    }

    fn statistics(&self) -> Statistics {
        self.engine.statistics()
    }
}

impl<E: Engine + 'static, S: BuildHasher + Clone + Send + Sync> Engine for RowCache<E, S> {
    fn get_cached(&self, family: ColumnFamily, key: &[u8]) -> Result<Cached> {
        if !self.families.contains(&family) {
            return self.engine.get_cached(family, key);
        }
        let row = RowKeyRef { family, key };
        let lookup = self.lookup(&row);
        self.pauses.at(HandOver::Lookup);
        if let Some(comparisons) = self.comparisons() {
            if let Some(value) = &lookup.value {
                let is_unwritten = || self.is_unwritten_since(&lookup);
                comparisons.compare_cached(&*self.engine, family, key, value, is_unwritten);
            }
            if comparisons.samples_latest(family, key) {
                comparisons.compare_latest(&*self.engine.snapshot(), key);
            }
        }
        if let Some(value) = lookup.value {
            return Ok(Cached::Found(value));
        }
        let found = self.engine.get_cached(family, key)?;
        self.pauses.at(HandOver::Lookup);
        if let Cached::Found(value) = &found {
            self.fill(lookup, &row, value);
        }
        Ok(found)
    }

    fn get_durable(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        self.engine.get_durable(family, key)
    }

    fn approximate_size(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
    ) -> Result<ApproximateSize> {
        self.engine.approximate_size(family, start, end)
    }

    fn has_compaction_backlog(&self) -> bool {
        self.engine.has_compaction_backlog()
    }

    fn snapshot(&self) -> Box<dyn Snapshot + '_> {
        let snapshot = self.gaps.snapshot(&self.pauses, || self.engine.snapshot());
        match self.comparisons() {
            Some(comparisons) => comparisons.snapshot(snapshot),
            None => snapshot,
        }
    }

    fn owned_snapshot(self: Arc<Self>) -> Box<dyn Snapshot + Send> {
        self.engine.clone().owned_snapshot()
    }

    fn corrupt_files(&self) -> Result<Vec<CorruptFile>> {
        self.engine.corrupt_files()
    }

    fn discard_corrupt_file(&self, file: &CorruptFile) -> Result<bool> {
        if let Some(comparisons) = self.comparisons() {
            comparisons.end();
        }
        let _writing = self.gaps.begin_write_all();
        let touched = self.begin_write_all();
        let discarded = self.engine.discard_corrupt_file(file);
        self.end_write(touched);
        discarded
    }
}

impl<E: Ingest, S: BuildHasher + Clone + Send + Sync> Ingest for RowCache<E, S> {
    fn stage(&self, name: &str) -> Result<Box<dyn IngestWriter + '_>> {
        self.engine.stage(name)
    }

    fn ingest(&self, name: &str) -> Result<()> {
        let _writing = self.gaps.begin_write_all();
        let touched = self.begin_write_all();
        self.pauses.at(HandOver::BeforeWrite);
        let ingested = self.engine.ingest(name);
        self.pauses.at(HandOver::AfterWrite);
        self.end_write(touched);
        ingested
    }

    fn discard(&self, name: &str) -> Result<()> {
        self.engine.discard(name)
    }

    fn staged(&self) -> Result<Vec<String>> {
        self.engine.staged()
    }
}
