//! Tests of what RocksDB reads from its files for scans, ordered lookups and prefetches.

use proptest::prelude::*;
use std::collections::BTreeSet;
use std::hash::RandomState;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tempfile::{TempDir, tempdir};
use yadkv_engine::rocks::{
    BlockCache, CompactionFilter, Compression, FamilyOptions, Options, Rocks, RocksStats,
};
use yadkv_engine::row_cache::RowCache;
use yadkv_engine::{
    Cached, ColumnFamily, Direction, Durability, Engine, Error, LogEngine, PageScan, Step,
    WriteBatch,
};

const DATA: ColumnFamily = ColumnFamily(0);
const KEYS: u16 = 8000;

/// The block cache holds next to nothing.
fn open(directory: &TempDir, is_direct: bool) -> Rocks {
    let data = FamilyOptions {
        blobs: true,
        filtered: true,
        level0_files: 16,
        compression: Compression::None,
        ..FamilyOptions::new("data")
    };
    let mut options = Options::new(vec![data], BlockCache::new(1 << 20));
    options.write_buffer_bytes = 32 << 20;
    // RocksDB rewrites the oldest file once a snapshot is released, and a merge would leave that one out meanwhile.
    options.compactions = false;
    if is_direct {
        options.page_cache_bytes = 0;
    }
    Rocks::open(directory.path().join("kv"), &options).unwrap()
}

fn value(key: u16) -> Vec<u8> {
    key.to_be_bytes().repeat(500)
}

/// Spreads the keys over level 0 files that all overlap.
fn filled(directory: &TempDir, files: u16) -> Rocks {
    fill(open(directory, true), files)
}

fn fill(engine: Rocks, files: u16) -> Rocks {
    for file in 0..files {
        let mut batch = WriteBatch::new();
        for key in (file..KEYS).step_by(files.into()) {
            batch.put(DATA, key.to_be_bytes().to_vec(), value(key));
        }
        engine.write(batch, Durability::Synced).unwrap();
    }
    engine.adapt_to_files(false).unwrap();
    engine
}

fn file_names(directory: &TempDir) -> BTreeSet<PathBuf> {
    let entries = directory.path().join("kv").read_dir().unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn only_table(directory: &TempDir) -> PathBuf {
    let mut paths = file_names(directory).into_iter();
    paths
        .find(|path| path.extension() == Some("sst".as_ref()))
        .unwrap()
}

fn page<'a>(start: &'a [u8], end: &'a [u8], direction: Direction, keys: usize) -> PageScan<'a> {
    PageScan {
        family: DATA,
        start,
        end,
        direction,
        keys,
        as_of: 0,
        key_of: None,
    }
}

/// Scans `count` keys from `first` with the limit `keys`, and returns the number of blocks that it has read from files.
fn scan_with_limit(
    engine: &Rocks,
    first: u16,
    count: u16,
    direction: Direction,
    keys: usize,
) -> u64 {
    let before = engine.stats().scans.file_reads;
    let (start, end) = (first.to_be_bytes(), (first + count).to_be_bytes());
    let mut found = Vec::new();
    let visit = &mut |_: &[u8], value: &[u8]| {
        found.push(value.to_vec());
        Step::Live
    };
    engine
        .snapshot()
        .scan_page(&page(&start, &end, direction, keys), visit)
        .unwrap();
    if direction == Direction::Backward {
        found.reverse();
    }
    assert!(found.into_iter().eq((first..first + count).map(value)));
    engine.stats().scans.file_reads - before
}

fn scan(engine: &Rocks, first: u16, count: u16) -> u64 {
    scan_with_limit(engine, first, count, Direction::Forward, count.into())
}

/// Returns a counter of proc_pid_io(5) for this thread.
fn thread_io(name: &str) -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let count = text.lines().find_map(|line| line.strip_prefix(name));
    count.unwrap().trim().parse().unwrap()
}

#[test]
fn short_scans_get_the_files_of_level_0_merged() {
    let directory = tempdir().unwrap();
    let engine = filled(&directory, 10);
    assert!(scan(&engine, 4000, 10) >= 10);
    engine.merge_for_scans(1 << 30).unwrap();
    assert_eq!(
        engine.stats().level0_files,
        10,
        "one scan pays for no merge"
    );
    let run_up_debt = || {
        (0..KEYS)
            .step_by(50)
            .for_each(|first| _ = scan(&engine, first, 10))
    };
    run_up_debt();
    engine.merge_for_scans(1 << 20).unwrap();
    assert_eq!(engine.stats().level0_files, 10, "the disk has no room");
    run_up_debt();
    engine.merge_for_scans(1 << 30).unwrap();
    assert_eq!(engine.stats().level0_files, 1);
    assert!(scan(&engine, 4000, 10) <= 3);
    scan(&engine, 0, KEYS);
}

#[test]
fn a_merge_counts_as_a_running_compaction() {
    let directory = tempdir().unwrap();
    let engine = Arc::new(filled(&directory, 10));
    // The merge calls the filter, which therefore sees the statistics during the merge.
    let running = Arc::new(OnceLock::new());
    let (seen, weak) = (running.clone(), Arc::downgrade(&engine));
    let filter: CompactionFilter = Arc::new(move |_, _| {
        seen.get_or_init(|| weak.upgrade().unwrap().stats().compactions);
        false
    });
    engine.set_compaction_filter(&filter, || false);
    for first in (0..KEYS).step_by(20) {
        scan(&engine, first, 10);
    }
    engine.merge_for_scans(1 << 30).unwrap();
    assert_eq!(running.get(), Some(&1));
    assert_eq!(engine.stats().compactions, 0);
}

#[test]
fn merged_files_count_towards_the_compaction_of_level_0() {
    let directory = tempdir().unwrap();
    let data = FamilyOptions {
        level0_files: 8,
        ..FamilyOptions::new("data")
    };
    let mut options = Options::new(vec![data], BlockCache::new(1 << 20));
    options.write_buffer_bytes = 2 << 20;
    let engine = Rocks::open(directory.path().join("kv"), &options).unwrap();
    // Each of these nearly fills a flush.
    let flush = |file: u16| {
        let mut batch = WriteBatch::new();
        for key in (file..KEYS).step_by(10) {
            batch.put(DATA, key.to_be_bytes().to_vec(), value(key));
        }
        engine.write(batch, Durability::Synced).unwrap();
        engine.adapt_to_files(false).unwrap();
    };
    (0..7).for_each(flush);
    for first in (0..KEYS).step_by(20) {
        scan(&engine, first, 7);
    }
    // The merge would leave out a file that RocksDB is rewriting.
    wait_until(&engine, |stats| stats.compactions == 0);
    engine.merge_for_scans(1 << 30).unwrap();
    assert_eq!(engine.stats().level0_files, 1);
    (7..10).for_each(flush);
    wait_until(&engine, |stats| stats.level0_files <= 1);
    scan(&engine, 0, KEYS);
}

#[track_caller]
fn wait_until(engine: &Rocks, condition: impl Fn(&RocksStats) -> bool) {
    let began = Instant::now();
    while !condition(&engine.stats()) {
        assert!(
            began.elapsed() < Duration::from_secs(60),
            "{:?}",
            engine.stats()
        );
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Returns the read calls and the bytes from disk per scan, once the engine has seen some of them.
fn cost_per_scan(mut scan: impl FnMut(u16)) -> (u64, u64) {
    (0..20).for_each(|number| scan(number * 190));
    let before = (thread_io("syscr:"), thread_io("read_bytes:"));
    (20..40).for_each(|number| scan(number * 190));
    let calls = thread_io("syscr:") - before.0;
    (
        calls.div_ceil(20),
        (thread_io("read_bytes:") - before.1) / 20,
    )
}

#[test]
fn a_scan_learns_how_far_to_read_ahead_in_either_direction() {
    for direction in [Direction::Forward, Direction::Backward] {
        for is_direct in [false, true] {
            let directory = tempdir().unwrap();
            let engine = fill(open(&directory, is_direct), 1);
            let (calls, bytes) =
                cost_per_scan(|first| _ = scan_with_limit(&engine, first, 80, direction, 80));
            let case = format!("{direction:?}, direct: {is_direct}: {calls} calls, {bytes} bytes");
            // Without readahead, it would read twenty blocks one by one.
            assert!(calls <= 2 && (80_000..150_000).contains(&bytes), "{case}");
        }
    }
}

#[test]
fn scans_that_end_long_before_their_limit_read_little_ahead() {
    let directory = tempdir().unwrap();
    let engine = filled(&directory, 1);
    let (_, bytes) =
        cost_per_scan(|first| _ = scan_with_limit(&engine, first, 2, Direction::Forward, 10_000));
    assert!(bytes < 40_000, "{bytes} bytes");
}

#[test]
fn a_scan_reads_all_files_of_level_0_together_unless_the_kernel_refuses() {
    let directory = tempdir().unwrap();
    let engine = filled(&directory, 10);
    let (calls, bytes) = cost_per_scan(|first| assert!(scan(&engine, first, 10) >= 10));
    assert!(
        bytes < 140_000,
        "{bytes} bytes: a flush writes small blocks"
    );
    // The kernel does not count the reads of a ring as calls.
    let has_ring = io_uring::IoUring::new(1).is_ok();
    assert_eq!(calls <= 2, has_ring, "{calls} calls");
}

#[test]
fn a_scan_reports_a_corrupt_block_instead_of_ending_early() {
    let directory = tempdir().unwrap();
    let engine = filled(&directory, 2);
    let table = std::fs::File::options()
        .write(true)
        .open(only_table(&directory));
    table.unwrap().write_all_at(b"corrupt", 100).unwrap();
    for direction in [Direction::Forward, Direction::Backward] {
        let scanned = engine
            .snapshot()
            .scan_page(&page(&[], &[1], direction, 256), &mut |_, _| Step::Live);
        assert!(matches!(scanned, Err(Error::Corrupt { .. })), "{scanned:?}");
    }
    (1000..KEYS)
        .step_by(10)
        .for_each(|first| _ = scan(&engine, first, 10));
    engine.merge_for_scans(1 << 30).unwrap();
    assert_eq!(
        engine.stats().level0_files,
        2,
        "a merge would stop all writes"
    );
}

#[test]
fn a_repeated_scan_does_not_pass_the_same_tombstones_again() {
    for direction in [Direction::Forward, Direction::Backward] {
        let directory = tempdir().unwrap();
        let rocks = Arc::new(filled(&directory, 1));
        let engine = RowCache::new(rocks.clone(), &[], 1 << 20, RandomState::new());
        let mut batch = WriteBatch::new();
        for key in 1..KEYS - 1 {
            batch.delete(DATA, key.to_be_bytes().to_vec());
        }
        engine.write(batch, Durability::Buffered).unwrap();
        let scan = |expected: &[u16]| {
            let before = rocks.stats().scans.file_reads;
            let mut keys = BTreeSet::new();
            let visit = &mut |key: &[u8], _: &[u8]| {
                assert!(keys.insert(u16::from_be_bytes([key[0], key[1]])));
                Step::Live
            };
            engine
                .snapshot()
                .scan_page(&page(&[], &[], direction, 10), visit)
                .unwrap();
            assert_eq!(Vec::from_iter(keys), expected);
            rocks.stats().scans.file_reads - before
        };
        assert!(scan(&[0, KEYS - 1]) > 400);
        assert!(scan(&[0, KEYS - 1]) < 10);
        let mut batch = WriteBatch::new();
        batch.put(DATA, 77_u16.to_be_bytes().to_vec(), "again");
        engine.write(batch, Durability::Buffered).unwrap();
        assert!(scan(&[0, 77, KEYS - 1]) < 10);
    }
}

#[test]
fn an_ordered_reader_reads_several_blocks_at_once() {
    let directory = tempdir().unwrap();
    let engine = filled(&directory, 1);
    let (calls, bytes) = cost_per_scan(|first| {
        let snapshot = engine.snapshot();
        let mut reader =
            snapshot.ordered_reader(DATA, &first.to_be_bytes(), &(first + 99).to_be_bytes(), 100);
        for key in first..first + 100 {
            assert_eq!(reader(&key.to_be_bytes()).unwrap().unwrap(), value(key));
        }
    });
    assert!(
        calls <= 2 && (100_000..170_000).contains(&bytes),
        "{calls} calls, {bytes} bytes"
    );
}

#[test]
fn a_prefetch_starts_the_disk_read_that_the_get_then_needs() {
    let directory = tempdir().unwrap();
    // A flush writes with direct I/O, so the page cache does not have the blocks.
    let engine = filled(&directory, 1);
    let snapshot = engine.snapshot();
    // The first round loads the code, which would count as reads too.
    for (keys, counts) in [(1000..2000_u16, false), (2000..6000, true)] {
        let keys = keys.step_by(100);
        let before = thread_io("read_bytes:");
        for key in keys.clone() {
            snapshot.prefetch(DATA, &key.to_be_bytes());
            assert_eq!(
                engine.get_cached(DATA, &key.to_be_bytes()).unwrap(),
                Cached::Unknown
            );
        }
        let prefetched = thread_io("read_bytes:");
        for key in keys {
            assert_eq!(
                snapshot.get(DATA, &key.to_be_bytes()).unwrap().unwrap(),
                value(key)
            );
        }
        if counts {
            assert!(
                prefetched - before >= 40 * 4000,
                "TMPDIR must support direct I/O"
            );
            assert_eq!(thread_io("read_bytes:"), prefetched);
        }
    }
    assert_eq!(engine.corrupt_files().unwrap(), []);
}

#[test]
fn an_ordered_reader_reports_a_corrupt_block_instead_of_a_missing_key() {
    let directory = tempdir().unwrap();
    let engine = filled(&directory, 1);
    let table = std::fs::File::options()
        .write(true)
        .open(only_table(&directory));
    table.unwrap().write_all_at(b"corrupt", 100_000).unwrap();
    let snapshot = engine.snapshot();
    let mut reader = snapshot.ordered_reader(DATA, &[0, 0], &[0, 255], 256);
    let error = (0..=255).find_map(|key| match reader(&[0, key]) {
        Ok(found) => {
            assert_eq!(found.unwrap(), value(key.into()));
            None
        }
        Err(error) => Some(error),
    });
    assert!(matches!(error, Some(Error::Corrupt { .. })), "{error:?}");
    assert_eq!(engine.corrupt_files().unwrap().len(), 1);
}

/// A key with the size of its new value, or `None` for a deletion. The larger values become blobs.
fn change() -> impl Strategy<Value = (u8, Option<usize>)> {
    let sizes = prop::sample::select(vec![
        None,
        Some(0),
        Some(9),
        Some(300),
        Some(300),
        Some(40_000),
    ]);
    (any::<u8>(), sizes)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn page_scans_and_ordered_readers_find_what_gets_find(
        layers in prop::array::uniform4(prop::collection::vec(change(), 0..150)),
        shuffled in prop::collection::vec(any::<u8>(), 1..80),
    ) {
        let directory = tempdir().unwrap();
        let engine = open(&directory, true);
        let write = |layer: u8, durability| {
            let mut batch = WriteBatch::new();
            for (key, size) in &layers[usize::from(layer)] {
                match size {
                    Some(size) => batch.put(DATA, vec![*key], vec![key ^ layer; *size]),
                    None => batch.delete(DATA, vec![*key]),
                }
            }
            engine.write(batch, durability).unwrap();
        };
        write(0, Durability::Synced);
        write(0, Durability::Synced);
        engine.compact();
        write(1, Durability::Synced);
        write(2, Durability::Buffered);
        let snapshot = engine.snapshot();
        write(3, Durability::Buffered);
        engine.adapt_to_files(false).unwrap();

        for (direction, start) in [Direction::Forward, Direction::Backward].into_iter().cycle().zip(&shuffled).take(6) {
            let mut found = Vec::new();
            let visit = &mut |key: &[u8], value: &[u8]| {
                found.push((key[0], value.to_vec()));
                Step::Live
            };
            snapshot.scan_page(&page(&[*start], &[], direction, shuffled.len()), visit).unwrap();
            if direction == Direction::Backward {
                found.reverse();
            }
            let get = |key| Some((key, snapshot.get(DATA, &[key]).unwrap()?.to_vec()));
            prop_assert!(found.into_iter().eq((*start..=255).filter_map(get)), "{:?} from {}", direction, start);
        }

        let mut ascending = shuffled.clone();
        ascending.sort_unstable();
        let descending = Vec::from_iter(ascending.iter().rev().copied());
        for order in [ascending, descending] {
            let mut reader = snapshot.ordered_reader(DATA, &order[..1], &order[order.len() - 1..], order.len());
            for key in order.iter().chain(&shuffled) {
                snapshot.prefetch(DATA, &[*key]);
                prop_assert!(reader(&[*key]).unwrap() == snapshot.get(DATA, &[*key]).unwrap(), "key {}", key);
            }
        }
    }
}
