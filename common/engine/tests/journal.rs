//! Tests of the journal: equivalence with the in-memory engine, crash recovery and corruption
//! detection.

use bytes::Bytes;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use yadkv_engine::journal::{self, Journal, Keys, MARKER_DELAY, Options, SLACK};
use yadkv_engine::memory::Memory;
use yadkv_engine::{ColumnFamily, Direction, Durability, Error, LogEngine, Value, WriteBatch};

const LOG: ColumnFamily = ColumnFamily(0);
const STATE: ColumnFamily = ColumnFamily(1);
const SEGMENT: u64 = 8 << 10;
/// The maximum file size. A full segment's end record may need an extra block.
const FILE: u64 = SEGMENT + (4 << 10);
/// The number of spare segments.
const SPARES: u64 = 4;

fn open(directory: &Path) -> Result<Journal, Error> {
    open_with(directory, MARKER_DELAY)
}

/// Opens a journal with the given sync marker delay.
fn open_with(directory: &Path, quiet: Duration) -> Result<Journal, Error> {
    let families = vec![Keys::Numbered, Keys::Any];
    let segment_bytes = SEGMENT;
    Journal::open(
        directory,
        Options {
            families,
            segment_bytes,
            spare_bytes: SPARES * segment_bytes,
            marker_delay: quiet,
        },
    )
}

fn key(group: u64, index: u64) -> Bytes {
    [group.to_be_bytes(), index.to_be_bytes()].concat().into()
}

/// Returns all pairs in an engine.
fn all(engine: &dyn LogEngine) -> Vec<(ColumnFamily, Bytes, Bytes)> {
    [LOG, STATE]
        .into_iter()
        .flat_map(|family| range(engine, family, b"", b"", Direction::Forward))
        .collect()
}

fn range(
    engine: &dyn LogEngine,
    family: ColumnFamily,
    start: &[u8],
    end: &[u8],
    direction: Direction,
) -> Vec<(ColumnFamily, Bytes, Bytes)> {
    let mut pairs = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        pairs.push((family, key, value));
        ControlFlow::Continue(())
    };
    engine
        .scan(family, start, end, direction, &mut visit)
        .unwrap();
    pairs
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

/// Copies the files as a killed process would leave them. The cleaner keeps running, so newer files
/// are copied first, which makes concurrent writes missing rather than torn. The copy restarts if
/// the set of files changes.
fn copy(from: &Path) -> tempfile::TempDir {
    loop {
        let (to, names) = (tempfile::tempdir().unwrap(), files(from));
        let copied = names.iter().rev().all(|file| {
            let to = to.path().join(file.file_name().unwrap());
            std::fs::copy(file, to).is_ok()
        });
        if copied && files(from) == names {
            return to;
        }
    }
}

fn flip(path: &Path, at: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    std::fs::write(path, bytes).unwrap();
}

fn put(number: u64, size: usize) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(LOG, key(1, number), vec![number as u8; size]);
    batch.put(STATE, "last", number.to_be_bytes().to_vec());
    batch
}

/// Returns the number of the last [`put`] batch present, and asserts that all earlier ones are too.
fn last(engine: &dyn LogEngine) -> u64 {
    let found = engine.get(STATE, b"last").unwrap();
    let last = found.map_or(0, |value| u64::from_be_bytes(value[..].try_into().unwrap()));
    let numbers = range(engine, LOG, b"", b"", Direction::Forward);
    let expected: Vec<_> = (1..=last).map(|number| key(1, number)).collect();
    let found: Vec<_> = numbers.into_iter().map(|(_, key, _)| key).collect();
    assert_eq!(found, expected);
    last
}

fn eventually(what: &str, condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(
            begun.elapsed() < Duration::from_secs(30),
            "timed out waiting until {what}"
        );
        std::thread::yield_now();
    }
}

#[derive(Clone, Debug)]
enum Step {
    Append(u64, u8, u16),
    Overwrite(u64, u64),
    Cut(u64, u64, u64),
    State(u8, u8),
    DeleteState(u8),
    DeleteStateRange(u8, u8),
    Sync,
    Reclaim,
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..3_u64, 1..5_u8, 0..2000_u16).prop_map(|(group, count, size)| Step::Append(group, count, size)),
        2 => (0..3_u64, 0..40_u64).prop_map(|(group, index)| Step::Overwrite(group, index)),
        3 => (0..3_u64, 0..40_u64, 0..40_u64).prop_map(|(group, low, high)| Step::Cut(group, low, high)),
        3 => (0..8_u8, any::<u8>()).prop_map(|(key, value)| Step::State(key, value)),
        1 => (0..8_u8).prop_map(Step::DeleteState),
        1 => (0..8_u8, 0..8_u8).prop_map(|(low, high)| Step::DeleteStateRange(low, high)),
        1 => Just(Step::Sync),
        1 => Just(Step::Reclaim),
        1 => Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn journal_matches_the_in_memory_engine(steps in prop::collection::vec(step(), 1..120)) {
        let directory = tempfile::tempdir().unwrap();
        let model = Memory::new(2);
        let mut journal = open(directory.path()).unwrap();
        let mut next = [1_u64; 3];
        for step in steps {
            let mut batch = WriteBatch::new();
            match step {
                Step::Append(group, count, size) => {
                    for _ in 0..count {
                        let index = &mut next[group as usize];
                        // Cover every prefix length, including those too long to store inline.
                        let head = vec![size as u8; usize::from(size) % 30];
                        let rest = vec![*index as u8; usize::from(size)].into();
                        batch.put_value(LOG, key(group, *index), Value::with_prefix(&head, rest));
                        *index += 1;
                    }
                }
                Step::Overwrite(group, index) => batch.put(LOG, key(group, index), "other"),
                Step::Cut(group, low, high) => batch.delete_range(LOG, key(group, low), key(group, high)),
                Step::State(key, value) => {
                    batch.put_value(STATE, vec![key].into(), Value::with_prefix(&[key], vec![value].into()));
                }
                Step::DeleteState(key) => batch.delete(STATE, vec![key]),
                Step::DeleteStateRange(low, high) => batch.delete_range(STATE, vec![low], vec![high]),
                Step::Sync => journal.sync().unwrap(),
                Step::Reclaim => journal.reclaim().unwrap(),
                Step::Reopen => {
                    drop(journal);
                    journal = open(directory.path()).unwrap();
                }
            }
            model.write(batch.clone(), Durability::Buffered).unwrap();
            journal.write(batch, Durability::Buffered).unwrap();
        }
        prop_assert_eq!(all(&journal), all(&model));
        for (family, key, value) in all(&model) {
            prop_assert_eq!(journal.get(family, &key).unwrap(), Some(value));
        }
        for bounds in [(0, 1), (5, 17), (3, 3), (9, 2)] {
            for direction in [Direction::Forward, Direction::Backward] {
                let (low, high) = (key(1, bounds.0), key(1, bounds.1));
                for (low, high) in [(&low[..], &high[..]), (&low[..], &[]), (&[], &high[..]), (&low[..7], &high[..9])] {
                    let found = range(&journal, LOG, low, high, direction);
                    prop_assert_eq!(found, range(&model, LOG, low, high, direction));
                }
            }
        }
        // Synced data survives a kill.
        journal.sync().unwrap();
        let left = copy(directory.path());
        prop_assert_eq!(all(&open(left.path()).unwrap()), all(&model));
    }

    /// After a power loss, recovery yields all synced batches and a prefix of the unsynced ones.
    #[test]
    fn torn_tail_loses_no_synced_data(
        synced in 0..30_u64,
        more in 0..30_u64,
        size in 0..1500_usize,
        holes in prop::collection::vec((0..64_usize, any::<bool>()), 0..4),
    ) {
        let directory = tempfile::tempdir().unwrap();
        // A sync marker would declare the records durable that this test tears.
        let journal = open_with(directory.path(), Duration::MAX).unwrap();
        for number in 1..=synced {
            journal.write(put(number, size), Durability::Buffered).unwrap();
        }
        journal.sync().unwrap();
        let left = copy(directory.path());
        for number in synced + 1..=synced + more {
            journal.write(put(number, size), Durability::Buffered).unwrap();
        }
        // No record shows that this sync completed.
        journal.sync().unwrap();
        let written = copy(directory.path());
        // Drop some blocks of the last written file. A file that was only extended for later use
        // has no records yet.
        let first_change = |file: &PathBuf| {
            let before = std::fs::read(left.path().join(file.file_name().unwrap())).ok()?;
            let bytes = std::fs::read(file).unwrap();
            let before = before.iter().chain(std::iter::repeat(&0));
            bytes.iter().zip(before).position(|(one, other)| one != other)
        };
        let all = files(written.path());
        let changed: Vec<_> = all.iter().filter_map(|file| Some((file, first_change(file)?))).collect();
        // Skip runs with a rotation, which makes the closed segment durable.
        let ended = all.len() > files(left.path()).len();
        if let ([(file, first)], false) = (&changed[..], ended) {
            let before = std::fs::read(left.path().join(file.file_name().unwrap())).unwrap();
            let mut bytes = std::fs::read(file).unwrap();
            for (block, old) in holes {
                let start = first + block * 512;
                for at in start..(start + 512).min(bytes.len()) {
                    bytes[at] = if old { before.get(at).copied().unwrap_or(0) } else { 0 };
                }
            }
            std::fs::write(file, bytes).unwrap();
            let after = last(&open(written.path()).unwrap());
            prop_assert!((synced..=synced + more).contains(&after), "{synced} synced, {after} recovered");
            prop_assert_eq!(last(&open(written.path()).unwrap()), after, "recovery is repeatable");
        }
    }
}

#[test]
fn flipped_byte_is_detected_or_harmless() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path()).unwrap();
    for number in 1..=60 {
        journal.write(put(number, 300), Durability::Synced).unwrap();
    }
    let expected = all(&journal);
    drop(journal);
    let mut refused = 0;
    for file in files(directory.path()) {
        let length = file.metadata().unwrap().len() as usize;
        for at in (0..length).step_by(7) {
            let copied = copy(directory.path());
            let damaged = copied.path().join(file.file_name().unwrap());
            flip(&damaged, at);
            match open(copied.path()) {
                Ok(journal) => assert!(all(&journal) == expected, "{damaged:?} byte {at}"),
                Err(Error::Corrupt { place, .. }) => {
                    let (named, offset) = place.split_once(" offset ").unwrap();
                    assert_eq!(named, damaged.display().to_string());
                    assert!(offset.parse::<usize>().unwrap() <= at, "{place}: {at}");
                    refused += 1;
                }
                Err(other) => panic!("{other}"),
            }
        }
    }
    // The records fill two and a half segments.
    assert!(refused > 60 * 300 / 7, "{refused}");
}

/// Without a sync marker, a corrupt last record looks torn. Later records prove all the others
/// durable.
#[test]
fn flipped_byte_after_a_kill_loses_at_most_the_last_record() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path()).unwrap();
    for number in 1..=20 {
        journal.write(put(number, 100), Durability::Synced).unwrap();
    }
    let left = copy(directory.path());
    let file = files(left.path()).swap_remove(0);
    for at in 64..4000 {
        let copied = copy(left.path());
        flip(&copied.path().join(file.file_name().unwrap()), at);
        if let Ok(journal) = open(copied.path()) {
            assert!(last(&journal) >= 19, "byte {at}: {}", last(&journal));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn salvage_skips_and_names_only_the_corrupt_batch(corrupt in 1..30_u8, size in 100..900_usize, at in 0..90_usize) {
        let (directory, expected, salvaged) = (tempfile::tempdir().unwrap(), Memory::new(2), Memory::new(2));
        let journal = open(directory.path()).unwrap();
        for number in 1..=30 {
            journal.write(put(number, size), Durability::Buffered).unwrap();
            if number != u64::from(corrupt) {
                LogEngine::write(&expected, put(number, size), Durability::Buffered).unwrap();
            }
        }
        journal.sync().unwrap();
        drop(journal);
        prop_assert!(journal::salvage(directory.path(), &Memory::new(2)).unwrap().is_empty());

        let value_in = |file: PathBuf| {
            let offset = std::fs::read(&file).unwrap().windows(100).position(|bytes| bytes == [corrupt; 100])?;
            Some((file, offset))
        };
        let (file, offset) = files(directory.path()).into_iter().find_map(value_in).unwrap();
        flip(&file, offset + at);
        let problems = journal::salvage(directory.path(), &salvaged).unwrap();
        prop_assert_eq!(all(&salvaged), all(&expected));
        prop_assert_eq!(problems.len(), 1);
        prop_assert!(problems[0].to_string().contains(file.file_name().unwrap().to_str().unwrap()));
    }
}

#[test]
fn idle_journal_writes_a_sync_marker() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path()).unwrap();
    journal.write(put(1, 100), Durability::Synced).unwrap();
    eventually("corruption of the last record is detected", || {
        let copied = copy(directory.path());
        flip(&files(copied.path())[0], 64 + 20);
        open(copied.path()).is_err()
    });
    assert_eq!(last(&journal), 1);
}

#[test]
fn a_corrupt_value_is_never_served() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path()).unwrap();
    journal.write(put(1, 1000), Durability::Synced).unwrap();
    journal.write(put(2, 1000), Durability::Synced).unwrap();
    flip(&files(directory.path())[0], 64 + 500);
    let read = journal.get(LOG, &key(1, 1));
    assert!(matches!(read, Err(Error::Corrupt { .. })), "{read:?}");
    assert_eq!(
        journal.get(LOG, &key(1, 2)).unwrap(),
        Some(vec![2; 1000].into())
    );
}

#[test]
fn error_names_a_missing_segment() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path()).unwrap();
    for number in 1..=100 {
        journal
            .write(put(number, 1000), Durability::Synced)
            .unwrap();
    }
    drop(journal);
    let all = files(directory.path());
    for missing in &all[1..all.len() - 2] {
        let copied = copy(directory.path());
        let path = copied.path().join(missing.file_name().unwrap());
        std::fs::remove_file(&path).unwrap();
        let refused = open(copied.path()).err().map(|error| error.to_string());
        let named = refused.is_some_and(|error| error.contains(&*path.to_string_lossy()));
        assert!(named, "{path:?}");
    }
}

/// Simulates a kill while a segment was being zero-filled.
#[test]
fn partly_zero_filled_segment_is_usable() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path()).unwrap();
    journal.write(put(1, 1000), Durability::Synced).unwrap();
    drop(journal);
    let newest = files(directory.path()).pop().unwrap();
    let number: u32 = newest
        .file_stem()
        .unwrap()
        .to_str()
        .unwrap()
        .parse()
        .unwrap();
    let next = newest.with_file_name(format!("{:010}.log", number + 1));
    std::fs::write(&next, [0; 4096]).unwrap();
    let journal = open(directory.path()).unwrap();
    for number in 2..=50 {
        journal
            .write(put(number, 1000), Durability::Synced)
            .unwrap();
    }
    drop(journal);
    let journal = open(directory.path()).unwrap();
    assert_eq!(last(&journal), 50);
}

#[test]
fn foreign_files_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("CURRENT"), "MANIFEST-000001").unwrap();
    let refused = open(directory.path()).err().unwrap().to_string();
    assert!(refused.contains("earlier release"), "{refused}");

    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("0000000001.log"), [7; 100]).unwrap();
    assert!(matches!(open(directory.path()), Err(Error::Corrupt { .. })));
    assert!(journal::exists(directory.path()));
}

/// One log is compacted from the front and another is not, so the cleaner must rewrite live pairs
/// to recycle segments.
#[test]
fn recycling_preserves_live_data() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path()).unwrap();
    let mut seen = BTreeSet::new();
    for number in 1..=2000_u64 {
        let mut batch = WriteBatch::new();
        batch.put(LOG, key(2, number), vec![number as u8; 500]);
        if let Some(old) = number.checked_sub(20) {
            batch.delete_range(LOG, key(2, 0), key(2, old));
        }
        if number % 100 == 0 {
            batch.put(LOG, key(1, number), "stays");
            batch.put(STATE, number.to_be_bytes().to_vec(), "stays too");
        }
        journal.write(batch, Durability::Synced).unwrap();
        seen.extend(files(directory.path()));
    }
    assert!(seen.len() > 2000 * 500 / SEGMENT as usize, "{}", seen.len());
    let expected = all(&journal);
    assert_eq!(expected.len(), 21 + 20 + 20);
    eventually("few segments are left", || {
        journal.statistics().disk_bytes <= (SLACK + 4 + SPARES) * FILE
    });
    drop(journal);
    let journal = open(directory.path()).unwrap();
    assert!(all(&journal) == expected);
    journal.reclaim().unwrap();
    assert!(all(&journal) == expected);
    // The live data spans two or three segments, and there is one spare.
    assert!(journal.statistics().disk_bytes <= 5 * FILE);
    assert!(journal.statistics().dead_bytes < SEGMENT);
    assert_eq!(journal.statistics().spare_bytes, 0);
}

#[test]
fn oversized_batch_gets_its_own_segment() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path()).unwrap();
    for number in 1..=3 {
        journal
            .write(put(number, 5 * SEGMENT as usize), Durability::Synced)
            .unwrap();
    }
    drop(journal);
    let journal = open(directory.path()).unwrap();
    assert_eq!(last(&journal), 3);
    let mut batch = WriteBatch::new();
    batch.delete_range(LOG, key(1, 0), key(1, 4));
    batch.put(STATE, "last", 0_u64.to_be_bytes().to_vec());
    journal.write(batch, Durability::Synced).unwrap();
    eventually("its space is freed", || {
        // The cleaner may delete a file concurrently.
        let length = |file: &PathBuf| file.metadata().map_or(0, |metadata| metadata.len());
        files(directory.path())
            .iter()
            .all(|file| length(file) <= SEGMENT)
    });
    assert_eq!(last(&journal), 0);
}

#[test]
fn many_writers_share_syncs_and_lose_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path()).unwrap();
    std::thread::scope(|scope| {
        for group in 0..4 {
            let journal = &journal;
            scope.spawn(move || {
                for number in 1..=200 {
                    let mut batch = WriteBatch::new();
                    batch.put(LOG, key(group, number), vec![group as u8; 100]);
                    journal.write(batch, Durability::Synced).unwrap();
                }
            });
        }
    });
    let left = copy(directory.path());
    assert_eq!(all(&open(left.path()).unwrap()).len(), 800);
}

#[test]
fn failed_write_poisons_the_engine() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("gone");
    let journal = open(&path).unwrap();
    journal.write(put(1, 10), Durability::Synced).unwrap();
    // A rename is atomic. A deletion would race with the cleaner, which creates spare segments.
    std::fs::rename(&path, directory.path().join("moved")).unwrap();
    // Creating the next segment now fails.
    let failed =
        (2..1000).find_map(|number| journal.write(put(number, 1000), Durability::Synced).err());
    assert!(matches!(failed, Some(Error::Poisoned(_))), "{failed:?}");
    let again = journal.write(put(1, 10), Durability::Buffered);
    assert!(matches!(again, Err(Error::Poisoned(_))), "{again:?}");
    assert!(matches!(journal.sync(), Err(Error::Poisoned(_))));
}

/// The cleaner must not rewrite corrupt data with a valid checksum.
#[test]
fn corruption_found_by_the_cleaner_poisons_the_journal() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path()).unwrap();
    // Write more than a block, because the next write would repair a partial last block.
    journal.write(put(1, 5000), Durability::Synced).unwrap();
    flip(&files(directory.path())[0], 64 + 500);
    let failed = (2..2000).find_map(|number| {
        let mut batch = put(number, 1000);
        batch.delete_range(LOG, key(1, 2), key(1, number));
        journal.write(batch, Durability::Synced).err()
    });
    let reason = failed.expect("the first pair is never deleted").to_string();
    assert!(reason.contains("0000000001.log"), "{reason}");
    assert!(open(directory.path()).is_err());
}
