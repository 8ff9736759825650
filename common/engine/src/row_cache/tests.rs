//! Tests that the row cache stays within its limits, and never returns an old value.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::memory::{Fault, Memory};
use proptest::prelude::*;
use std::hash::BuildHasherDefault;
use std::ops::ControlFlow;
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
    let miss = cache.lookup(&row());
    assert_eq!(miss.value, None);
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

/// Gives all rows the same hash.
#[derive(Default)]
struct Colliding;

impl Hasher for Colliding {
    fn finish(&self) -> u64 {
        0
    }

    fn write(&mut self, _: &[u8]) {}
}

#[test]
fn rows_with_the_same_hash_stay_apart() {
    let families = [FAMILY, ColumnFamily(1)];
    let hasher = BuildHasherDefault::<Colliding>::default();
    let cache = RowCache::new(Arc::new(Memory::new(2)), &families, 1 << 20, hasher);
    let rows = [
        (families[0], "a", "1"),
        (families[0], "b", "2"),
        (families[1], "a", "3"),
    ];
    let mut batch = WriteBatch::new();
    for (family, key, value) in rows {
        batch.put(family, key, value);
    }
    cache.write(batch, Durability::Buffered).unwrap();
    for (family, key, value) in rows.repeat(2) {
        assert_eq!(
            cache.get_cached(family, key.as_bytes()).unwrap(),
            found(value)
        );
    }
    assert_eq!(cache.stats().hits, 3);
}

#[test]
fn calls_without_a_shortcut_reach_the_engine() {
    let cache = cache(1 << 20);
    put(&cache, "a", "durable");
    cache.sync().unwrap();
    put(&cache, "a", "new");
    assert_eq!(cache.get_durable(FAMILY, b"a").unwrap().unwrap(), "durable");
    let mut values = Vec::new();
    let visit = &mut |_: &[u8], value: &[u8]| {
        values.push(value.to_vec());
        ControlFlow::Continue(())
    };
    cache
        .scan(FAMILY, b"", b"", Direction::Forward, visit)
        .unwrap();
    assert_eq!(values, [b"new"]);
    assert_eq!(cache.approximate_size(FAMILY, b"", b"").unwrap().keys, 1);
    assert_eq!(cache.statistics().disk_bytes, 4);
    assert!(!cache.has_compaction_backlog());

    cache.stage("set").unwrap().finish().unwrap();
    assert_eq!(cache.staged().unwrap(), ["set"]);
    cache.discard("set").unwrap();
    assert!(cache.staged().unwrap().is_empty());
}

/// A comparison would otherwise take that write's value for a difference, and stop a healthy server.
#[test]
fn a_write_that_overlaps_a_lookup_is_noticed() {
    let cache = cache(1 << 20);
    let row = RowKeyRef {
        family: FAMILY,
        key: b"a",
    };
    let before = cache.lookup(&row);
    assert!(cache.is_unwritten_since(&before));
    put(&cache, "a", "1");
    assert!(!cache.is_unwritten_since(&before));
    cache.begin_write_all();
    assert!(!cache.is_unwritten_since(&cache.lookup(&row)));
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
    assert_eq!(cache.corrupt_files().unwrap(), std::slice::from_ref(&file));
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
