//! A row cache in front of an engine.
//!
//! A hit avoids searching memtables and SST blocks, which takes many more CPU cache misses. A store
//! wraps its KV engine in a [`RowCache`], and all writes must go through the wrapper. Only
//! [`Engine::get_cached`] uses the cache. Snapshots, scans and blocking reads bypass it, so a
//! lookup that returns [`Cached::Unknown`] caches nothing until it is repeated.
//!
//! The wrapper also keeps the engine's [gaps](crate::gaps), which must see every write too.
//!
//! # Consistency
//!
//! Two rules keep every cached row equal to the engine's value:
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

use crate::gaps::Gaps;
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

/// A cache miss.
#[derive(Debug)]
struct Miss {
    shard: usize,
    /// The shard's [`Rows::version`] at the time of the miss.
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
        }
    }

    /// Lets scans remember gaps from this many rows, so that small tests have some.
    pub fn with_gaps_from(mut self, rows: usize) -> Self {
        self.gaps = Gaps::new(rows);
        self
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

    fn lookup(&self, row: &RowKeyRef<'_>) -> std::result::Result<Bytes, Miss> {
        let number = self.shard_index(row);
        let shard = &self.shards[number];
        let rows = shard.rows.read();
        if let Some(value) = rows.cache.get(row) {
            shard.hits.fetch_add(1, Ordering::Relaxed);
            return Ok(value.clone());
        }
        shard.misses.fetch_add(1, Ordering::Relaxed);
        let version = rows.version();
        Err(Miss {
            shard: number,
            version,
        })
    }

    /// Caches the value read after a miss, unless a write overlapped the read.
    fn fill(&self, miss: Miss, key_ref: &RowKeyRef<'_>, value: &Bytes) {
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
        let written = self.engine.write(batch, durability);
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
        let miss = match self.lookup(&row) {
            Ok(value) => return Ok(Cached::Found(value)),
            Err(miss) => miss,
        };
        let found = self.engine.get_cached(family, key)?;
        if let Cached::Found(value) = &found {
            self.fill(miss, &row, value);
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
        self.gaps.snapshot(|| self.engine.snapshot())
    }

    fn owned_snapshot(self: Arc<Self>) -> Box<dyn Snapshot + Send> {
        self.engine.clone().owned_snapshot()
    }

    fn corrupt_files(&self) -> Result<Vec<CorruptFile>> {
        self.engine.corrupt_files()
    }

    fn discard_corrupt_file(&self, file: &CorruptFile) -> Result<bool> {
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
        let ingested = self.engine.ingest(name);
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::memory::{Fault, Memory};
    use proptest::prelude::*;
    use std::thread;

    const FAMILY: ColumnFamily = ColumnFamily(0);

    fn cache(bytes: usize) -> RowCache<Memory> {
        let engine = Arc::new(Memory::new(3));
        RowCache::new(
            engine,
            &[FAMILY, ColumnFamily(1)],
            bytes,
            RandomState::new(),
        )
    }

    fn put(cache: &RowCache<Memory>, key: &str, value: &str) {
        let mut batch = WriteBatch::new();
        batch.put(FAMILY, key.to_owned(), value.to_owned());
        cache.write(batch, Durability::Buffered).unwrap();
    }

    fn get(cache: &RowCache<Memory>, key: &str) -> Cached {
        cache.get_cached(FAMILY, key.as_bytes()).unwrap()
    }

    fn found(value: &str) -> Cached {
        Cached::Found(Bytes::copy_from_slice(value.as_bytes()))
    }

    /// Runs a cache miss up to its engine read, and returns a closure that completes it.
    fn start_miss(cache: &RowCache<Memory>, key: &'static str) -> impl FnOnce(&RowCache<Memory>) {
        let row = || RowKeyRef {
            family: FAMILY,
            key: key.as_bytes(),
        };
        let miss = cache.lookup(&row()).unwrap_err();
        let value = cache.engine.get(FAMILY, key.as_bytes()).unwrap().unwrap();
        move |cache| cache.fill(miss, &row(), &value)
    }

    #[test]
    fn row_is_cached_until_overwritten() {
        let cache = cache(1 << 20);
        put(&cache, "a", "1");
        assert_eq!(
            cache.stats(),
            RowCacheStats::default(),
            "writes do not fill the cache"
        );
        for _ in 0..3 {
            assert_eq!(get(&cache, "a"), found("1"));
        }
        let counts = cache.stats();
        assert_eq!((counts.hits, counts.misses), (2, 1));
        put(&cache, "a", "2");
        assert_eq!(cache.stats().bytes, 0);
        assert_eq!(get(&cache, "a"), found("2"));
        assert_eq!(get(&cache, "b"), Cached::Missing);
        assert_eq!(
            cache.get_cached(ColumnFamily(1), b"a").unwrap(),
            Cached::Missing
        );
    }

    #[test]
    fn small_values_are_stored_inline() {
        for (key, bytes) in [("", 0), ("k", 1), ("k", INLINE_BYTES_MAX)] {
            let value = Bytes::from(vec![7; bytes]);
            let key_ref = RowKeyRef {
                family: FAMILY,
                key: key.as_bytes(),
            };
            let (row, cached) = key_ref.to_entry(&value);
            assert_eq!((&row.key[..], &cached), (key.as_bytes(), &value));
            assert_eq!(row.key.as_ptr_range().end, cached.as_ptr());
        }
        let large = Bytes::from(vec![7; INLINE_BYTES_MAX + 1]);
        let (_, cached) = RowKeyRef {
            family: FAMILY,
            key: b"k",
        }
        .to_entry(&large);
        assert_eq!(cached.as_ptr(), large.as_ptr(), "it was copied");
        let cache = cache(1 << 20);
        for (key, value) in [("", ""), ("k", ""), ("", "v")] {
            put(&cache, key, value);
            for _ in 0..2 {
                assert_eq!(get(&cache, key), found(value));
            }
        }
        assert_eq!(cache.stats().hits, 3);
    }

    #[test]
    fn other_column_families_bypass_the_cache() {
        let cache = cache(1 << 20);
        let mut batch = WriteBatch::new();
        batch.put(ColumnFamily(2), "a", "1");
        let touched = cache.begin_write(batch.operations());
        assert_eq!(touched.0, 0);
        cache.write(batch, Durability::Buffered).unwrap();
        for _ in 0..2 {
            assert_eq!(cache.get_cached(ColumnFamily(2), b"a").unwrap(), found("1"));
        }
        assert_eq!(cache.stats(), RowCacheStats::default());
    }

    #[test]
    fn miss_racing_a_range_deletion_is_not_cached() {
        let cache = cache(1 << 20);
        put(&cache, "a", "old");
        let finish_miss = start_miss(&cache, "a");
        let mut batch = WriteBatch::new();
        batch.delete_range(FAMILY, "", "b");
        cache.write(batch, Durability::Buffered).unwrap();
        finish_miss(&cache);
        assert_eq!(get(&cache, "a"), Cached::Missing);
    }

    #[test]
    fn failed_write_leaves_the_cache_consistent() {
        let cache = cache(1 << 20);
        put(&cache, "a", "old");
        assert_eq!(get(&cache, "a"), found("old"));
        cache.engine.fail_writes(Fault::Write, 0);
        let mut batch = WriteBatch::new();
        batch.put(FAMILY, "a", "new");
        assert!(cache.write(batch, Durability::Buffered).is_err());
        for _ in 0..2 {
            assert_eq!(get(&cache, "a"), found("old"), "matches the engine");
        }
        assert_eq!(cache.stats().hits, 1, "the write has ended");
    }

    #[test]
    fn miss_racing_a_write_is_not_cached() {
        let cache = cache(1 << 20);
        put(&cache, "a", "old");
        let finish_miss = start_miss(&cache, "a");
        put(&cache, "a", "new");
        finish_miss(&cache);
        assert_eq!(get(&cache, "a"), found("new"));
    }

    #[test]
    fn miss_during_a_write_is_not_cached() {
        let cache = cache(1 << 20);
        put(&cache, "a", "old");
        let mut batch = WriteBatch::new();
        batch.put(FAMILY, "a", "new");
        let touched = cache.begin_write(batch.operations());
        let finish_miss = start_miss(&cache, "a");
        cache.engine.write(batch, Durability::Buffered).unwrap();
        cache.end_write(touched);
        finish_miss(&cache);
        assert_eq!(get(&cache, "a"), found("new"));
    }

    #[test]
    fn miss_during_overlapping_writes_is_not_cached() {
        let cache = cache(1 << 20);
        put(&cache, "a", "old");
        let batch = || {
            let mut batch = WriteBatch::new();
            batch.put(FAMILY, "a", "new");
            batch
        };
        let first = cache.begin_write(batch().operations());
        let second = cache.begin_write(batch().operations());
        cache.end_write(first);
        let finish_miss = start_miss(&cache, "a");
        cache.engine.write(batch(), Durability::Buffered).unwrap();
        finish_miss(&cache);
        cache.end_write(second);
        assert_eq!(get(&cache, "a"), found("new"));
    }

    #[test]
    fn ingestion_and_file_deletion_invalidate_the_cache() {
        let cache = cache(1 << 20);
        put(&cache, "a", "old");
        assert_eq!(get(&cache, "a"), found("old"));
        let mut stage = cache.stage("set").unwrap();
        stage.put(FAMILY, b"a", b"new").unwrap();
        stage.finish().unwrap();
        let finish_miss = clear_and_start_miss(&cache);
        cache.ingest("set").unwrap();
        finish_miss(&cache);
        assert_eq!(get(&cache, "a"), found("new"));
        let file = CorruptFile {
            name: "7.sst".into(),
            family: FAMILY,
            first: "a".into(),
            last: "a".into(),
        };
        cache.engine.corrupt_and_detect(file.clone());
        assert!(cache.discard_corrupt_file(&file).unwrap());
        assert_eq!(get(&cache, "a"), Cached::Missing);
    }

    /// Clears the cache and starts a miss.
    fn clear_and_start_miss(cache: &RowCache<Memory>) -> impl FnOnce(&RowCache<Memory>) {
        cache.end_write(cache.begin_write_all());
        start_miss(cache, "a")
    }

    #[test]
    fn cache_respects_its_size_limits() {
        const BYTES: usize = 256 << 10;
        let cache = cache(BYTES);
        let value = "v".repeat(1000);
        for key in 0..2000 {
            let key = key.to_string();
            put(&cache, &key, &value);
            get(&cache, &key);
            assert!(cache.stats().bytes <= BYTES as u64);
        }
        assert!(cache.stats().bytes > BYTES as u64 / 2);
        put(&cache, "large", &"v".repeat(VALUE_BYTES_MAX + 1));
        get(&cache, "large");
        let before = cache.stats().hits;
        get(&cache, "large");
        assert_eq!(cache.stats().hits, before);
    }

    #[test]
    fn concurrent_reads_are_never_stale() {
        let cache = cache(1 << 20);
        put(&cache, "a", "0");
        let last = AtomicU64::new(0);
        thread::scope(|scope| {
            scope.spawn(|| {
                for number in 1..20_000_u64 {
                    put(&cache, "a", &number.to_string());
                    last.store(number, Ordering::SeqCst);
                }
            });
            for _ in 0..2 {
                scope.spawn(|| {
                    let mut seen = 0;
                    while seen < 19_999 {
                        let least = last.load(Ordering::SeqCst).max(seen);
                        let Cached::Found(value) = get(&cache, "a") else {
                            panic!("the key is missing");
                        };
                        seen = std::str::from_utf8(&value).unwrap().parse().unwrap();
                        assert!(seen >= least, "{seen} after {least}");
                    }
                });
            }
        });
    }

    #[derive(Clone, Debug)]
    enum Step {
        Write(Vec<(u8, u8)>),
        Delete(u8),
        DeleteRange(u8, u8),
        Read(u8),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            prop::collection::vec((0..16_u8, any::<u8>()), 1..4).prop_map(Step::Write),
            (0..16_u8).prop_map(Step::Delete),
            (0..16_u8, 0..17_u8).prop_map(|(start, end)| Step::DeleteRange(start, end)),
            (0..16_u8).prop_map(Step::Read),
        ];
        prop::collection::vec(step, 1..60)
    }

    proptest! {
        #[test]
        fn cache_matches_the_engine(steps in steps()) {
            let cache = cache(64 << 10);
            for step in steps {
                let mut batch = WriteBatch::new();
                match step {
                    Step::Write(ref pairs) => for (key, value) in pairs {
                        batch.put(FAMILY, vec![*key], vec![*value]);
                    },
                    Step::Delete(key) => batch.delete(FAMILY, vec![key]),
                    Step::DeleteRange(start, end) => {
                        // 16 stands for an unbounded end.
                        let end = if end == 16 { vec![] } else { vec![end] };
                        batch.delete_range(FAMILY, vec![start], end);
                    }
                    Step::Read(_) => {}
                }
                cache.write(batch, Durability::Buffered).unwrap();
                if let Step::Read(key) = step {
                    let expected = cache.engine.get_cached(FAMILY, &[key]).unwrap();
                    prop_assert_eq!(cache.get_cached(FAMILY, &[key]).unwrap(), expected);
                }
            }
        }
    }
}
