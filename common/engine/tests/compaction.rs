//! Tests of compaction filters, blob files, space reclamation and write pressure in RocksDB.

#[path = "../build/prebuilt.rs"]
mod prebuilt;

use std::ops::{ControlFlow, Range};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tempfile::{TempDir, tempdir};
use yadkv_engine::rocks::{
    BlockCache, CompactionFilter, FamilyOptions, FamilyRange, Options, Rocks,
};
use yadkv_engine::{
    ColumnFamily, Direction, Durability, Engine, Error, Ingest, LogEngine, WriteBatch,
};

const DATA: ColumnFamily = ColumnFamily(0);
const BLOB: usize = 64 << 10;
const INLINE: usize = 16 << 10;

fn options() -> Options {
    let data = FamilyOptions {
        blobs: true,
        filtered: true,
        level0_files: 16,
        ..FamilyOptions::new("data")
    };
    Options::new(
        vec![data, FamilyOptions::new("other")],
        BlockCache::new(1 << 20),
    )
}

fn open(directory: &TempDir) -> Rocks {
    Rocks::open(directory.path().join("kv"), &options()).unwrap()
}

fn incompressible(key: u16, bytes: usize) -> Vec<u8> {
    let words =
        (0..bytes as u32 / 4).map(|at| crc32fast::hash(&(u32::from(key) << 16 | at).to_be_bytes()));
    words.flat_map(u32::to_be_bytes).collect()
}

/// Writes incompressible values to one level 0 file.
fn flush(engine: &Rocks, keys: Range<u16>, bytes: usize) {
    let mut batch = WriteBatch::new();
    for key in keys {
        batch.put(DATA, key.to_be_bytes().to_vec(), incompressible(key, bytes));
    }
    engine.write(batch, Durability::Synced).unwrap();
}

/// Ingests a file that overlaps all others, so that RocksDB puts it above them.
fn ingest(engine: &Rocks, mib: usize) {
    let mut writer = engine.stage("file").unwrap();
    for key in 0..((mib << 20) / INLINE) as u16 {
        let value = incompressible(key, INLINE);
        writer.put(DATA, &key.to_be_bytes(), &value).unwrap();
    }
    writer.finish().unwrap();
    engine.ingest("file").unwrap();
    engine.discard("file").unwrap();
}

fn files(directory: &TempDir, extension: &str) -> Vec<PathBuf> {
    let paths = directory
        .path()
        .join("kv")
        .read_dir()
        .unwrap()
        .flatten()
        .map(|entry| entry.path());
    paths
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect()
}

/// Creates a database with 64 values in one file, and corrupts the first of them.
fn corrupted(bytes: usize, extension: &str) -> TempDir {
    let directory = tempdir().unwrap();
    let engine = open(&directory);
    flush(&engine, 0..64, bytes);
    engine.compact();
    drop(engine);
    let file = std::fs::File::options()
        .write(true)
        .open(&files(&directory, extension)[0]);
    file.unwrap().write_all_at(b"corrupt", 1000).unwrap();
    directory
}

fn wait_for_mib(engine: &Rocks, is_idle: bool, wanted: u64) {
    let began = Instant::now();
    while engine.statistics().disk_bytes >> 20 != wanted {
        assert!(
            began.elapsed() < Duration::from_secs(60),
            "{:?}",
            engine.statistics()
        );
        engine.adapt_to_files(is_idle).unwrap();
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn drop_below(key: u16) -> CompactionFilter {
    Arc::new(move |found, _| *found < key.to_be_bytes()[..])
}

#[test]
fn a_filter_waits_for_older_snapshots_and_spares_other_column_families() {
    let directory = tempdir().unwrap();
    let engine = open(&directory);
    flush(&engine, 0..2, 8);
    let older = engine.snapshot();
    let mut batch = WriteBatch::new();
    batch.put(ColumnFamily(1), vec![0, 0], "kept");
    engine.write(batch, Durability::Synced).unwrap();
    engine.set_compaction_filter(&drop_below(1), || false);
    engine.compact();
    assert!(older.get(DATA, &[0, 0]).unwrap().is_some());

    let (mut older, _current) = (Some(older), engine.snapshot());
    engine.set_compaction_filter(&drop_below(1), || older.take().is_some());
    engine.compact();
    let exists = |(family, key)| engine.get(family, &[0, key]).unwrap().is_some();
    assert_eq!(
        [(DATA, 0), (DATA, 1), (ColumnFamily(1), 0)].map(exists),
        [false, true, true]
    );
}

#[test]
fn a_range_compaction_filters_the_output_of_a_compaction_with_an_older_filter() {
    let directory = tempdir().unwrap();
    let engine = open(&directory);
    let (started, has_started) = mpsc::channel();
    let slow: CompactionFilter = Arc::new(move |_, _| {
        started.send(()).unwrap();
        // RocksDB does not tell when a range compaction has begun to wait for this one.
        std::thread::sleep(Duration::from_millis(200));
        false
    });
    engine.set_compaction_filter(&slow, || false);
    for _ in 0..options().families[0].level0_files {
        flush(&engine, 0..2, 8);
    }
    has_started.recv_timeout(Duration::from_secs(60)).unwrap();

    engine.set_compaction_filter(&drop_below(1), || false);
    engine.compact_range(&FamilyRange {
        family: DATA,
        start: "".into(),
        end: "".into(),
    });
    let exists = |key| engine.get(DATA, &[0, key]).unwrap().is_some();
    assert_eq!([0, 1].map(exists), [false, true]);
}

#[test]
fn blobs_are_rewritten_only_to_free_garbage() {
    let directory = tempdir().unwrap();
    let engine = open(&directory);
    flush(&engine, 0..64, BLOB);
    engine.compact();
    let blobs = files(&directory, "blob");
    assert_eq!(blobs.len(), 1);
    assert!(engine.approximate_size(DATA, b"", b"").unwrap().bytes > 3 << 20);
    engine.adapt_to_files(false).unwrap();
    engine.compact();
    assert_eq!(files(&directory, "blob"), blobs);

    engine.set_compaction_filter(&drop_below(48), || false);
    engine.compact();
    wait_for_mib(&engine, false, 1);
    assert_eq!(engine.get(DATA, &[0, 48]).unwrap().unwrap().len(), BLOB);
}

#[test]
fn a_read_attributes_a_corrupt_blob_to_its_key_range() {
    let directory = corrupted(BLOB, "blob");
    let engine = open(&directory);
    assert!(matches!(
        engine.get(DATA, &[0, 0]),
        Err(Error::Corrupt { .. })
    ));
    let file = engine.corrupt_files().unwrap().remove(0);
    assert_eq!(
        (&file.first[..], &file.last[..]),
        (&[0, 0][..], &[0, 63][..])
    );
    assert!(engine.discard_corrupt_file(&file).unwrap());
    wait_for_mib(&engine, false, 0);
}

#[test]
fn a_corrupt_blob_fails_only_one_compaction() {
    let directory = corrupted(BLOB, "blob");
    for is_first_run in [true, false] {
        let engine = open(&directory);
        engine.set_compaction_filter(&drop_below(0), || false);
        engine.compact();
        let mut batch = WriteBatch::new();
        batch.put(DATA, "key", "value");
        assert_eq!(
            engine.write(batch, Durability::Synced).is_err(),
            is_first_run
        );
        assert!(engine.has_unlocated_corruption());
    }
}

#[test]
fn an_idle_database_drops_overwritten_values() {
    let directory = tempdir().unwrap();
    let engine = open(&directory);
    for _ in 0..3 {
        flush(&engine, 0..128, INLINE);
    }
    wait_for_mib(&engine, false, 6);
    wait_for_mib(&engine, true, 2);
    let stats = engine.stats();
    let mib = [
        stats.flush_bytes,
        stats.compaction_read_bytes,
        stats.compaction_write_bytes,
    ]
    .map(|bytes| bytes >> 20);
    assert!(mib[0] >= 6 && mib[1] >= 5 && mib[2] >= 2, "{mib:?}");
}

#[test]
fn level0_reaches_a_limit_while_corruption_pauses_compaction() {
    let directory = corrupted(INLINE, "sst");
    let engine = open(&directory);
    engine.get(DATA, &[0, 0]).unwrap_err();
    for (files, expected) in [
        (23, (false, 0.0, false)),
        (24, (true, 0.0, false)),
        (40, (true, 0.5, false)),
        (48, (true, 1.0, true)),
    ] {
        while engine.stats().level0_files < files {
            flush(&engine, 100..101, 8);
        }
        assert_eq!(
            (
                engine.has_compaction_backlog(),
                engine.write_pressure(),
                engine.is_level0_stuck()
            ),
            expected
        );
    }
    assert!(
        engine
            .discard_corrupt_file(&engine.corrupt_files().unwrap()[0])
            .unwrap()
    );
    assert!(!engine.is_level0_stuck());
}

#[test]
fn the_pressure_counts_the_bytes_that_wait_for_a_compaction() {
    // A flush is 7/8 MiB, and the base level's target is 2 MiB per level 0 file.
    for (level0_files, files_mib, expected) in [
        // One file in level 0 is worth 40 flushes.
        (16, &[1, 35][..], (true, 0.5)),
        // RocksDB would not compact this level 0, so slowing clients down would not help.
        (16, &[1, 30], (false, 0.0)),
        // The base level is 14 MiB above its target.
        (2, &[20, 18], (false, 0.0)),
        (2, &[20, 18, 21], (true, 0.5)),
    ] {
        let mut options = options();
        options.write_buffer_bytes = 2 << 20;
        options.compactions = false;
        options.families[0].level0_files = level0_files;
        let directory = tempdir().unwrap();
        let engine = Rocks::open(directory.path().join("kv"), &options).unwrap();
        files_mib.iter().for_each(|&mib| ingest(&engine, mib));
        let found = (engine.has_compaction_backlog(), engine.write_pressure());
        assert_eq!(found, expected, "{files_mib:?}");
    }
}

#[test]
fn a_long_scan_releases_memtables_and_misses_no_key() {
    for direction in [Direction::Forward, Direction::Backward] {
        let directory = tempdir().unwrap();
        let engine = open(&directory);
        let mut batch = WriteBatch::new();
        (0..20_u8).for_each(|key| batch.put(DATA, vec![key], vec![key; 1 << 20]));
        engine.write(batch, Durability::Buffered).unwrap();
        let (mut keys, began) = (Vec::new(), Instant::now());
        let scanned = engine.scan(DATA, b"", b"", direction, &mut |key, _| {
            keys.push(key[0]);
            engine.flush().unwrap();
            while keys.len() == 20 && engine.stats().memtable_bytes >= 20 << 20 {
                assert!(
                    began.elapsed() < Duration::from_secs(60),
                    "the memtable is pinned"
                );
                std::thread::yield_now();
            }
            ControlFlow::Continue(())
        });
        scanned.unwrap();
        if direction == Direction::Backward {
            keys.reverse();
        }
        assert!(keys.into_iter().eq(0..20));
    }
}

#[test]
fn touching_ranges_are_coalesced() {
    let range = |(family, start, end): (u8, &'static str, &'static str)| FamilyRange {
        family: ColumnFamily(family),
        start: start.into(),
        end: end.into(),
    };
    let mut ranges = [
        (0, "c", "f"),
        (1, "a", "b"),
        (0, "a", "c"),
        (0, "d", "e"),
        (0, "g", "i"),
        (0, "h", ""),
        (0, "x", "y"),
    ]
    .map(range)
    .into();
    FamilyRange::coalesce(&mut ranges);
    assert_eq!(
        ranges,
        [(0, "a", "f"), (0, "g", ""), (1, "a", "b")].map(range)
    );
}

#[test]
fn a_prebuilt_rocksdb_of_another_version_fails_the_build() {
    let [old, new, same] = ["10", "11", "11"].map(|version| {
        let include = tempdir().unwrap();
        std::fs::create_dir(include.path().join("rocksdb")).unwrap();
        std::fs::write(include.path().join("rocksdb/version.h"), version).unwrap();
        include
    });
    assert_eq!(prebuilt::check(same.path(), new.path()), Ok(()));
    for stale in [old.path(), &old.path().join("deleted")] {
        assert!(
            prebuilt::check(stale, new.path())
                .unwrap_err()
                .contains("make rocksdb")
        );
    }
}
