//! Tests of what RocksDB reads from its files for scans, ordered lookups and prefetches.

use proptest::prelude::*;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tempfile::{TempDir, tempdir};
use yadkv_engine::rocks::{BlockCache, Compression, FamilyOptions, Options, Rocks};
use yadkv_engine::{
    Cached, ColumnFamily, Direction, Durability, Engine, Error, LogEngine, WriteBatch,
};

const DATA: ColumnFamily = ColumnFamily(0);
const KEYS: u16 = 8000;

fn open(directory: &TempDir, reads_ahead_early: bool) -> Rocks {
    let data = FamilyOptions {
        reads_ahead_early,
        blobs: true,
        level0_files: 16,
        compression: Compression::None,
        ..FamilyOptions::new("data")
    };
    let options = Options::new(vec![data], BlockCache::new(1 << 20));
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

/// Scans `count` keys, and returns the number of its file reads.
fn scan(engine: &Rocks, first: u16, count: u16) -> u64 {
    let before = engine.stats().scans.file_reads;
    let mut next = first;
    let end = (first + count).to_be_bytes();
    let mut visit = |_: &[u8], found: &[u8]| {
        assert_eq!(found, value(next));
        next += 1;
        ControlFlow::Continue(())
    };
    engine
        .scan(
            DATA,
            &first.to_be_bytes(),
            &end,
            Direction::Forward,
            &mut visit,
        )
        .unwrap();
    assert_eq!(next, first + count);
    engine.stats().scans.file_reads - before
}

/// Returns a counter of proc_pid_io(5) for this thread.
fn thread_io(name: &str) -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let count = text.lines().find_map(|line| line.strip_prefix(name));
    count.unwrap().trim().parse().unwrap()
}

#[test]
fn short_scans_get_level_0_compacted_although_the_database_is_not_idle() {
    let directory = tempdir().unwrap();
    let engine = filled(&directory, 10);
    assert!(scan(&engine, 4000, 10) >= 10);
    for first in (0..KEYS).step_by(200) {
        scan(&engine, first, 10);
    }
    // RocksDB writes a new options file before a changed trigger takes effect.
    let untouched = file_names(&directory);
    engine.adapt_compaction(false, 8 << 20).unwrap();
    assert!(
        file_names(&directory).is_subset(&untouched),
        "the disk has no room"
    );

    let began = Instant::now();
    while engine.stats().level0_files > 0 {
        assert!(
            began.elapsed() < Duration::from_secs(60),
            "{:?}",
            engine.stats()
        );
        engine.adapt_compaction(false, 1 << 30).unwrap();
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(scan(&engine, 4000, 10) <= 3);
}

#[test]
fn a_scan_of_two_blocks_reads_ahead_only_if_its_family_asks_for_that() {
    let bytes_read = |reads_ahead_early| {
        let directory = tempdir().unwrap();
        let engine = fill(open(&directory, reads_ahead_early), 1);
        scan(&engine, 0, 100);
        let before = thread_io("read_bytes:");
        assert_eq!(scan(&engine, 4000, 17), 2);
        thread_io("read_bytes:") - before
    };
    let early = bytes_read(true);
    assert!(early > 75_000, "{early} bytes");
    let late = bytes_read(false);
    assert!(late < 50_000, "{late} bytes");
}

#[test]
fn an_ordered_reader_reads_several_blocks_at_once_but_none_past_its_last_key() {
    let directory = tempdir().unwrap();
    let engine = filled(&directory, 1);
    let snapshot = engine.snapshot();
    let mut reader = snapshot.ordered_reader(DATA, &[0, 100], &[0, 199]);
    for key in 100..200 {
        assert_eq!(reader(&[0, key]).unwrap().unwrap(), value(key.into()));
    }
    let totals = engine.stats().scans;
    assert!(totals.file_reads <= 2, "{totals:?}");
    assert!(
        (100_000..140_000).contains(&totals.file_bytes),
        "{totals:?}"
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
                prefetched - before >= 40 * 15_000,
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
    let mut reader = snapshot.ordered_reader(DATA, &[0, 0], &[0, 255]);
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
    fn an_ordered_reader_finds_what_gets_find(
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

        let mut ascending = shuffled.clone();
        ascending.sort_unstable();
        let descending = Vec::from_iter(ascending.iter().rev().copied());
        for order in [ascending, descending] {
            let mut reader = snapshot.ordered_reader(DATA, &order[..1], &order[order.len() - 1..]);
            for key in order.iter().chain(&shuffled) {
                snapshot.prefetch(DATA, &[*key]);
                prop_assert!(reader(&[*key]).unwrap() == snapshot.get(DATA, &[*key]).unwrap(), "key {}", key);
            }
        }
    }
}
