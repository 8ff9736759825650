//! Tests of the RocksDB engine with killed processes, torn and corrupt files, and failed writes.

use std::io::{BufRead, BufReader, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use yadkv_engine::rocks::{BlockCache, Compression, FamilyOptions, Options, Rocks};
use yadkv_engine::{
    Cached, ColumnFamily, Direction, Durability, Engine, Error, LogEngine, Snapshot, WriteBatch,
};

const A: ColumnFamily = ColumnFamily(0);

fn options() -> Options {
    let mut families: Vec<_> = ["a", "b"].map(FamilyOptions::new).into();
    // Disable compression so that file offsets are predictable and every flipped byte matters.
    families[0].compression = Compression::None;
    Options::new(families, BlockCache::new(1 << 20))
}

/// The environment variable that gives the child process its data directory.
const KILLED_DIRECTORY: &str = "YADKV_TEST_KILLED_DIRECTORY";
/// The last batch that the child process syncs.
const SYNCED: usize = 100;

fn small_memtables() -> Options {
    let mut options = options();
    options.write_buffer_bytes = 4 << 20;
    options
}

fn tables(directory: &Path) -> usize {
    let names = std::fs::read_dir(directory).unwrap();
    let names = names.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names.filter(|name| name.ends_with(".sst")).count()
}

fn key(number: usize) -> String {
    format!("{number:08}")
}

fn put(number: usize, size: usize) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for family in [A, ColumnFamily(1)] {
        batch.put(family, key(number), vec![number as u8; size]);
    }
    batch
}

fn fill(engine: &Rocks, numbers: std::ops::Range<usize>) {
    for number in numbers {
        engine
            .write(put(number, 100), Durability::Buffered)
            .unwrap();
    }
}

fn copy(from: &Path) -> tempfile::TempDir {
    let to = tempfile::tempdir().unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), to.path().join(entry.file_name())).unwrap();
    }
    to
}

fn count(engine: &Rocks, family: ColumnFamily) -> usize {
    let mut count = 0;
    engine
        .snapshot()
        .scan(family, b"", b"", Direction::Forward, &mut |found, _| {
            assert_eq!(found, key(count).as_bytes(), "a key is missing");
            count += 1;
            ControlFlow::Continue(())
        })
        .unwrap();
    count
}

fn file(directory: &Path, suffix: &str) -> PathBuf {
    let mut files: Vec<_> = std::fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.to_str().unwrap().ends_with(suffix))
        .filter(|path| path.metadata().unwrap().len() > 0)
        .collect();
    files.sort();
    files.pop().unwrap()
}

fn flip(path: &Path, at: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    std::fs::write(path, bytes).unwrap();
}

fn open_corruption(directory: &Path, options: &Options) -> (String, String) {
    match Rocks::open(directory, options) {
        Err(Error::Corrupt { place, reason }) => (place, reason),
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("opening succeeded unexpectedly"),
    }
}

#[test]
fn error_names_a_locked_directory() {
    let directory = tempfile::tempdir().unwrap();
    let _engine = Rocks::open(directory.path(), &options()).unwrap();
    match Rocks::open(directory.path(), &options()) {
        Err(Error::Open {
            directory: named,
            reason,
        }) => {
            assert_eq!(named, directory.path().display().to_string());
            assert!(reason.contains("in use by a process"), "{reason}");
        }
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("opening succeeded unexpectedly"),
    }
}

/// The child process of [`a_killed_process_leaves_a_prefix`].
#[test]
#[ignore = "runs until it is killed"]
fn write_until_killed() {
    let Ok(directory) = std::env::var(KILLED_DIRECTORY) else {
        return;
    };
    let engine = Rocks::open(directory, &small_memtables()).unwrap();
    for number in 0..1_000_000 {
        let mut batch = put(number, 10);
        batch.put(A, key(number), vec![number as u8; 3000]);
        engine.write(batch, Durability::Buffered).unwrap();
        if number == SYNCED {
            engine.sync().unwrap();
            writeln!(std::io::stdout(), "synced").unwrap();
        }
    }
}

/// A child process that is killed on drop.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The first column family fills its memtables much faster than the second. Without atomic flushes,
/// a kill would leave them inconsistent.
#[test]
fn a_killed_process_leaves_a_prefix() {
    for _ in 0..3 {
        let directory = tempfile::tempdir().unwrap();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "rocks::write_until_killed"])
            .args(["--ignored", "--nocapture"])
            .env(KILLED_DIRECTORY, directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut child = KillOnDrop(child);
        let output = BufReader::new(child.0.stdout.take().unwrap());
        let mut lines = output.lines().map_while(Result::ok);
        // The test runner may print the test name on the same line.
        assert!(lines.any(|line| line.ends_with("synced")));
        let begun = Instant::now();
        while tables(directory.path()) < 8 {
            assert!(begun.elapsed() < Duration::from_secs(60), "no flush");
            std::thread::yield_now();
        }
        drop(child);
        let left = Rocks::open(directory.path(), &small_memtables()).unwrap();
        let found = count(&left, A);
        assert_eq!(found, count(&left, ColumnFamily(1)), "a torn flush");
        assert!(found > SYNCED, "{found}");
    }
}

#[test]
fn synced_write_flushes() {
    let directory = tempfile::tempdir().unwrap();
    let engine = Rocks::open(directory.path(), &small_memtables()).unwrap();
    fill(&engine, 0..10);
    engine.write(put(10, 100), Durability::Synced).unwrap();
    engine.write(put(11, 100), Durability::Buffered).unwrap();
    let copied = copy(directory.path());
    let left = Rocks::open(copied.path(), &small_memtables()).unwrap();
    assert_eq!(count(&left, A), 11);
    let durable = |number| engine.get_durable(A, key(number).as_bytes()).unwrap();
    assert_eq!(durable(10), Some(vec![10; 100].into()));
    assert_eq!(durable(11), None, "it is in a memtable only");
    engine.write(WriteBatch::new(), Durability::Synced).unwrap();
    assert_eq!(durable(11), Some(vec![11; 100].into()));
    let copied = copy(directory.path());
    let left = Rocks::open(copied.path(), &small_memtables()).unwrap();
    assert_eq!(count(&left, A), 12);
}

#[test]
fn corrupt_sst_block_is_never_served() {
    let directory = tempfile::tempdir().unwrap();
    {
        let engine = Rocks::open(directory.path(), &options()).unwrap();
        fill(&engine, 0..1000);
        engine.flush().unwrap();
    }
    let mut tables: Vec<_> = std::fs::read_dir(directory.path())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "sst"))
        .collect();
    tables.sort_by_key(|path| std::cmp::Reverse(path.metadata().unwrap().len()));
    let table = &tables[0];
    flip(table, 40_000);

    // Only reads of the corrupt block fail.
    let engine = Rocks::open(directory.path(), &options()).unwrap();
    let mut damaged = 0;
    // The file may belong to either column family.
    let all = [A, ColumnFamily(1)].into_iter();
    let all = all.flat_map(|family| (0..1000).map(move |number| (family, number)));
    for (family, number) in all {
        match engine.get(family, key(number).as_bytes()) {
            Ok(Some(value)) => assert_eq!(value, vec![number as u8; 100]),
            Ok(None) => panic!("{number} vanished"),
            Err(Error::Corrupt { place, .. }) => {
                assert!(
                    place.starts_with(&format!("{} offset ", table.display())),
                    "{place}"
                );
                damaged += 1;
            }
            Err(other) => panic!("{other}"),
        }
    }
    assert!((1..400).contains(&damaged), "{damaged}");
}

/// On its own, RocksDB treats a corrupt record length as the end of the manifest and ignores all
/// later edits.
#[test]
fn manifest_corruption_is_detected_at_every_offset() {
    let directory = tempfile::tempdir().unwrap();
    {
        let engine = Rocks::open(directory.path(), &options()).unwrap();
        for round in 0..3 {
            fill(&engine, round * 20..round * 20 + 20);
            engine.reclaim().unwrap();
        }
    }
    let current = std::fs::read_to_string(directory.path().join("CURRENT")).unwrap();
    let length = directory
        .path()
        .join(current.trim())
        .metadata()
        .unwrap()
        .len();
    for at in 0..length as usize {
        let copied = copy(directory.path());
        flip(&copied.path().join(current.trim()), at);
        let opened = Rocks::open(copied.path(), &options());
        assert!(opened.is_err(), "byte {at} of {length}");
    }
}

#[test]
fn missing_file_is_corruption() {
    let directory = tempfile::tempdir().unwrap();
    {
        let engine = Rocks::open(directory.path(), &options()).unwrap();
        fill(&engine, 0..100);
        engine.flush().unwrap();
    }
    let without_current = copy(directory.path());
    std::fs::remove_file(without_current.path().join("CURRENT")).unwrap();
    let (place, _) = open_corruption(without_current.path(), &options());
    assert!(place.ends_with("CURRENT"), "{place}");

    let table = file(directory.path(), ".sst");
    std::fs::remove_file(&table).unwrap();
    let (place, reason) = open_corruption(directory.path(), &options());
    assert_eq!(place, table.display().to_string(), "{reason}");
}

#[test]
fn cold_cache_returns_unknown() {
    let directory = tempfile::tempdir().unwrap();
    {
        let engine = Rocks::open(directory.path(), &options()).unwrap();
        fill(&engine, 0..100);
        let found = engine.get_cached(A, key(7).as_bytes()).unwrap();
        assert!(matches!(found, Cached::Found(_)), "in the memtable");
        engine.flush().unwrap();
    }
    let engine = Rocks::open(directory.path(), &options()).unwrap();
    let key = key(7);
    assert_eq!(
        engine.get_cached(A, key.as_bytes()).unwrap(),
        Cached::Unknown
    );
    let value = engine.get(A, key.as_bytes()).unwrap().unwrap();
    assert_eq!(
        engine.get_cached(A, key.as_bytes()).unwrap(),
        Cached::Found(value)
    );
}

#[test]
fn failed_write_poisons_the_engine() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("gone");
    let engine = Rocks::open(&path, &options()).unwrap();
    fill(&engine, 0..10);
    std::fs::rename(&path, directory.path().join("moved")).unwrap();
    assert!(matches!(engine.flush(), Err(Error::Poisoned(_))));
    let error = engine.write(put(10, 1), Durability::Buffered).unwrap_err();
    assert!(matches!(error, Error::Poisoned(_)));
    assert!(matches!(engine.sync(), Err(Error::Poisoned(_))));
}

/// Many small keys produce an SST file with a large index and filter. Both must be partitioned so
/// that the bytes read per lookup do not grow with the file.
#[test]
#[cfg(target_os = "linux")]
fn lookup_reads_few_blocks_of_a_large_sst_file() {
    const KEYS: usize = 400_000;
    const LOOKUPS: usize = 200;
    const BYTES_PER_LOOKUP_MAX: usize = 64 * 1024;

    let directory = tempfile::tempdir().unwrap();
    let small_cache = Options {
        block_cache: BlockCache::new(128 * 1024),
        ..options()
    };
    let engine = Rocks::open(directory.path(), &small_cache).unwrap();
    // Write two overlapping files so that compaction produces a new one.
    for first in [0, 1] {
        let mut batch = WriteBatch::new();
        for number in (first..KEYS).step_by(2) {
            batch.put(A, key(number), "small");
        }
        engine.write(batch, Durability::Buffered).unwrap();
        engine.flush().unwrap();
    }
    engine.compact();
    let before = bytes_read_by_this_thread();
    for number in 0..LOOKUPS {
        let key = key(number * 7919 % KEYS);
        assert_eq!(engine.get(A, key.as_bytes()).unwrap().unwrap(), "small");
    }
    let each = (bytes_read_by_this_thread() - before) / LOOKUPS;
    assert!(each <= BYTES_PER_LOOKUP_MAX, "{each} bytes per lookup");
}

/// Size checks and Raft snapshots read a region once, and must not evict hot blocks.
#[test]
fn owned_snapshot_scans_do_not_fill_the_block_cache() {
    const KEYS: usize = 10_000;

    let directory = tempfile::tempdir().unwrap();
    let cache = BlockCache::new(64 * 1024 * 1024);
    let options = Options {
        block_cache: cache.clone(),
        ..options()
    };
    let engine = Arc::new(Rocks::open(directory.path(), &options).unwrap());
    let mut batch = WriteBatch::new();
    for number in 0..KEYS {
        batch.put(A, key(number), vec![b'v'; 100]);
    }
    engine.write(batch, Durability::Buffered).unwrap();
    engine.flush().unwrap();
    let scan = |view: &dyn Snapshot| {
        let mut seen = 0;
        view.scan(A, b"", b"", Direction::Forward, &mut |_, _| {
            seen += 1;
            ControlFlow::Continue(())
        })
        .unwrap();
        assert_eq!(seen, KEYS);
    };
    // Load the index and filter blocks first.
    scan(&*engine.clone().owned_snapshot());
    let before = cache.usage_bytes();
    scan(&*engine.clone().owned_snapshot());
    assert_eq!(cache.usage_bytes(), before);
    scan(&*engine.snapshot());
    let blocks = cache.usage_bytes() - before;
    assert!(blocks > KEYS * 100, "{blocks} bytes of blocks");
}

#[cfg(target_os = "linux")]
fn bytes_read_by_this_thread() -> usize {
    let text = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("rchar: "));
    line.unwrap().parse().unwrap()
}

#[test]
fn corrupt_sst_file_is_remembered_and_discarded() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kv");
    {
        let engine = Rocks::open(&path, &small_memtables()).unwrap();
        fill(&engine, 0..100);
        engine.flush().unwrap();
        engine.compact();
        assert_eq!(engine.corrupt_files().unwrap(), []);
    }
    let table = largest_table(&path);
    flip(&table, 200);
    let name = table.file_name().unwrap().to_str().unwrap().to_owned();
    {
        let engine = Rocks::open(&path, &small_memtables()).unwrap();
        let fails = |key: &String| match engine.get(A, key.as_bytes()) {
            Err(Error::Corrupt { .. }) => true,
            other => other.unwrap().is_none(),
        };
        let failing = (0..100).map(key).find(fails).unwrap();
        let found = engine.corrupt_files().unwrap();
        let [file] = &found[..] else {
            panic!("expected one corrupt file: {found:?}");
        };
        assert_eq!(file.name, name);
        let inside = failing.as_bytes();
        assert!(*file.first <= *inside && *inside <= *file.last, "{file:?}");
    }
    // After a restart, the file is known to be corrupt before any read, and compactions stay
    // disabled.
    let engine = Rocks::open(&path, &small_memtables()).unwrap();
    let file = engine.corrupt_files().unwrap().remove(0);
    for round in 0..8 {
        engine
            .write(put(200 + round, 100), Durability::Synced)
            .unwrap();
    }
    assert!(engine.discard_corrupt_file(&file).unwrap());
    assert_eq!(engine.corrupt_files().unwrap(), []);
    assert!(!table.exists());
    assert_eq!(engine.get(A, &file.first).unwrap(), None);
    assert!(engine.get(ColumnFamily(1), &file.first).unwrap().is_some());
    assert!(engine.get(A, key(203).as_bytes()).unwrap().is_some());
    drop(engine);
    let engine = Rocks::open(&path, &small_memtables()).unwrap();
    assert_eq!(engine.corrupt_files().unwrap(), []);
    engine.compact();
    assert!(engine.get(A, key(207).as_bytes()).unwrap().is_some());
}

/// Returns the largest SST file, which belongs to the uncompressed first column family.
fn largest_table(directory: &Path) -> PathBuf {
    let entries = std::fs::read_dir(directory).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let tables = paths.filter(|path| path.extension().is_some_and(|kind| kind == "sst"));
    let bytes = |path: &PathBuf| path.metadata().unwrap().len();
    tables.max_by_key(bytes).unwrap()
}

#[test]
fn ingested_files_are_placed_below_level_0() {
    use yadkv_engine::Ingest;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kv");
    let engine = Rocks::open(&path, &small_memtables()).unwrap();
    fill(&engine, 500..600);
    engine.flush().unwrap();
    let mut stage = engine.stage("set").unwrap();
    for number in 0..400 {
        stage.put(A, key(number).as_bytes(), &[7; 100]).unwrap();
    }
    stage.finish().unwrap();
    engine.ingest("set").unwrap();
    engine.write(put(1000, 10), Durability::Synced).unwrap();
    let table = largest_table(&path);
    flip(&table, 2000);
    drop(engine);
    let engine = Rocks::open(&path, &small_memtables()).unwrap();
    let detected = (0..400).any(|number| engine.get(A, key(number).as_bytes()).is_err());
    assert!(detected);
    let file = engine.corrupt_files().unwrap().remove(0);
    assert!(engine.discard_corrupt_file(&file).unwrap(), "{file:?}");
}

#[test]
fn a_staged_file_with_a_corrupt_block_is_not_ingested() {
    use yadkv_engine::Ingest;
    let directory = tempfile::tempdir().unwrap();
    let engine = Rocks::open(directory.path().join("kv"), &small_memtables()).unwrap();
    let mut stage = engine.stage("set").unwrap();
    for number in 0..4000 {
        stage.put(A, key(number).as_bytes(), &[7; 100]).unwrap();
    }
    // This completes the file of the first family.
    stage.put(ColumnFamily(1), b"key", b"value").unwrap();
    let table = directory.path().join("kv.staged/set/0");
    flip(
        &table,
        (table.metadata().unwrap().len() / 2).try_into().unwrap(),
    );
    let error = stage.finish().unwrap_err().to_string();
    assert!(error.contains("checksum mismatch"), "{error}");
    assert!(engine.ingest("set").is_err());
    assert_eq!(engine.get(A, key(0).as_bytes()).unwrap(), None);
}

#[test]
fn range_size_is_estimated_from_sst_metadata() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = small_memtables();
    options.families[0].compression = Compression::Lz4;
    // Make the memtable large enough to prevent automatic flushes.
    options.write_buffer_bytes = 16 << 20;
    let engine = Rocks::open(directory.path(), &options).unwrap();
    let extent = |start: &str, end: &str| {
        let found = engine.approximate_size(A, start.as_bytes(), end.as_bytes());
        found.unwrap()
    };
    // These values are highly compressible.
    for number in 1..20_000 {
        engine
            .write(put(number, 100), Durability::Buffered)
            .unwrap();
    }
    assert_eq!(extent("", "").keys, 0, "nothing is flushed yet");
    engine.flush().unwrap();
    let pair = 8 + 100;
    for (first, last) in [(1, 20_000), (5000, 10_000), (19_000, 20_000)] {
        let found = extent(&key(first), &key(last));
        let keys = (last - first) as u64;
        assert!(found.keys.abs_diff(keys) < 400, "{found:?} of {keys}");
        let bytes = keys * pair;
        assert!(
            found.bytes.abs_diff(bytes) < 400 * pair,
            "{found:?} of {bytes}"
        );
    }
    assert_eq!(extent("", ""), extent(&key(0), &key(20_000)));
    assert_eq!(extent("x", "").keys, 0);
    assert_eq!(extent(&key(9), &key(9)).keys, 0);

    // New SST files, including many small ones, invalidate the cached totals immediately.
    for first in (20_000..20_300).step_by(10) {
        fill(&engine, first..first + 10);
        engine.flush().unwrap();
    }
    assert!(extent("", "").keys.abs_diff(20_299) < 400);
    engine
        .write(put(30_000, 4 << 20), Durability::Synced)
        .unwrap();
    assert!(extent(&key(30_000), "").bytes > 3 << 20);
}
