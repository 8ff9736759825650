//! Recovery of both journal formats when stored values are themselves well-formed records.
//!
//! The tests encode format 1 by themselves, so they also pin what earlier releases wrote.
#![allow(clippy::print_stdout)]

use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestRunner};
use std::collections::BTreeSet;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use yadkv_engine::journal::{Journal, Keys, Options};
use yadkv_engine::{ColumnFamily, Durability, Error, LogEngine, WriteBatch};

const FAMILY: ColumnFamily = ColumnFamily(0);
const START: usize = 64;
const BATCH: u32 = 1;
const MARK: u32 = 2;
const END: u32 = 3;
const SMALL: u64 = 32 << 10;

fn open(directory: &Path, segment_bytes: u64) -> Result<Journal, Error> {
    let options = Options {
        families: vec![Keys::Any],
        segment_bytes,
        spare_bytes: 4 * segment_bytes,
        marker_delay: Duration::from_secs(3600),
    };
    Journal::open(directory, options)
}

fn put(journal: &Journal, key: &'static str, value: &[u8]) {
    let mut batch = WriteBatch::new();
    batch.put(FAMILY, key, value.to_vec());
    journal.write(batch, Durability::Synced).unwrap();
}

fn get(journal: &Journal, key: &str) -> Option<Vec<u8>> {
    let value = journal.get(FAMILY, key.as_bytes()).unwrap();
    value.map(|value| value.to_vec())
}

fn path(directory: &Path, number: u32) -> PathBuf {
    directory.join(format!("{number:010}.log"))
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn corruption_location(directory: &Path) -> String {
    match open(directory, SMALL).err() {
        Some(Error::Corrupt { place, .. }) => place.rsplit('/').next().unwrap().to_owned(),
        other => panic!("expected corruption, found {other:?}"),
    }
}

/// Encodes a format 1 record that says that all records before it were durable.
fn record(kind: u32, segment: u32, sequence: u64, pair: Option<(&str, &[u8])>) -> Vec<u8> {
    let (mut changes, mut values) = (Vec::new(), &[][..]);
    if let Some((key, value)) = pair {
        changes.extend([1, FAMILY.0]);
        changes.extend((key.len() as u32).to_le_bytes());
        changes.extend(key.as_bytes());
        changes.extend((value.len() as u32).to_le_bytes());
        changes.extend(crc32fast::hash(value).to_le_bytes());
        values = value;
    }
    let mut covered = [kind, segment, changes.len() as u32]
        .map(u32::to_le_bytes)
        .concat();
    covered.extend(
        [sequence, sequence - 1, values.len() as u64]
            .map(u64::to_le_bytes)
            .concat(),
    );
    covered.extend(changes);
    let mut bytes = [
        &crc32fast::hash(&covered).to_le_bytes(),
        &covered[..],
        values,
    ]
    .concat();
    bytes.resize(bytes.len().next_multiple_of(8), 0);
    bytes
}

fn header(format: u32, segment: u32) -> Vec<u8> {
    let mut bytes = [
        &b"yadkvlog"[..],
        &format.to_le_bytes(),
        &segment.to_le_bytes(),
    ]
    .concat();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes.resize(START, 0);
    bytes
}

/// Returns a value that holds a record for each segment number at each of the eight alignments.
fn forged(segments: impl Iterator<Item = u32>, sequence: u64) -> Vec<u8> {
    let shifted = |segment| [record(MARK, segment, sequence, None), vec![0]].concat();
    segments
        .flat_map(|segment| shifted(segment).repeat(8))
        .collect()
}

/// Returns a format 1 segment that was written over the `earlier` content of its file.
fn segment(number: u32, records: &[Vec<u8>], earlier: &[u8]) -> Vec<u8> {
    let mut bytes = [header(1, number), records.concat()].concat();
    bytes.extend(earlier.get(bytes.len()..).unwrap_or_default());
    bytes.resize(bytes.len().max(SMALL as usize), 0);
    bytes
}

fn directory_of(segments: &[(u32, &[u8])]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (number, bytes) in segments {
        fs::write(path(directory.path(), *number), bytes).unwrap();
    }
    directory
}

/// Runs a property with the seed in `SEED`, or with a random one, and prints the seed.
fn check<S: Strategy>(strategy: S, property: impl Fn(S::Value)) {
    let given = std::env::var("SEED").map(|seed| seed.parse().unwrap());
    let seed = given.unwrap_or_else(|_| RandomState::new().hash_one(()));
    println!("SEED={seed}");
    let config = ProptestConfig {
        cases: 48,
        rng_seed: RngSeed::Fixed(seed),
        failure_persistence: None,
        max_shrink_iters: 64,
        ..ProptestConfig::default()
    };
    let result = TestRunner::new(config).run(&strategy, |value| {
        property(value);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn a_deleted_value_of_forged_records_does_not_prevent_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let value = forged(1..=1000, 1 << 40);
    assert_eq!(value.len(), 328_000);
    let journal = open(directory.path(), 4 << 20).unwrap();
    // Recycling overwrites the first block of the file, so the value has to lie after it.
    put(&journal, "filler", &[0; 4096]);
    put(&journal, "forged", &value);
    let mut batch = WriteBatch::new();
    batch.delete(FAMILY, "forged");
    journal.write(batch, Durability::Synced).unwrap();
    for _ in 0..5 {
        put(&journal, "filler", &vec![0; 1_000_000]);
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    while path(directory.path(), 1).exists() {
        assert!(Instant::now() < deadline, "the first file is not recycled");
        std::thread::yield_now();
    }
    drop(journal);
    // A restart after every megabyte meets the recycled file before and after it is overwritten.
    for megabyte in 5..40 {
        let journal = open(directory.path(), 4 << 20).unwrap();
        assert_eq!(get(&journal, "forged"), None);
        put(&journal, "filler", &vec![megabyte; 1_000_000]);
    }
    let journal = open(directory.path(), 4 << 20).unwrap();
    assert_eq!(get(&journal, "filler"), Some(vec![39; 1_000_000]));
}

/// The forged records use small segment and sequence numbers, so some of them are exactly what recovery expects next.
#[test]
fn no_stored_value_changes_what_a_restart_finds() {
    let step = (1..80_u64, 0..6000_usize, prop::bool::weighted(0.3));
    check(prop::collection::vec(step, 10..40), |steps| {
        let directory = tempfile::tempdir().unwrap();
        let mut journal = open(directory.path(), SMALL).unwrap();
        for (sequence, padding, restarts) in steps {
            let injected = |segment| record(BATCH, segment, sequence, Some(("injected", b"x")));
            let mut value = vec![1; padding];
            value.extend((1..=40).flat_map(injected));
            value.extend(forged(1..=40, sequence));
            put(&journal, "key", &value);
            if restarts {
                drop(journal);
                journal = open(directory.path(), SMALL).unwrap();
                assert!(get(&journal, "key") == Some(value));
                assert_eq!(get(&journal, "injected"), None);
            }
        }
    });
}

#[test]
fn a_torn_value_of_forged_records_is_dropped() {
    for lost in [0..8, 200..208] {
        let directory = tempfile::tempdir().unwrap();
        let journal = open(directory.path(), SMALL).unwrap();
        put(&journal, "kept", b"value");
        let before = fs::read(path(directory.path(), 1)).unwrap();
        put(&journal, "torn", &forged([1; 9].into_iter(), 3));
        // This copy has no sync marker, as after a power loss during the second write.
        let mut after = fs::read(path(directory.path(), 1)).unwrap();
        let differs = before.iter().zip(&after).position(|(old, new)| old != new);
        after[differs.unwrap()..][lost].fill(0xee);
        let crashed = directory_of(&[(1, &after)]);
        let journal = open(crashed.path(), SMALL).unwrap();
        assert_eq!(get(&journal, "kept"), Some(b"value".to_vec()));
        assert_eq!(get(&journal, "torn"), None);
    }
}

#[test]
fn every_use_of_a_file_has_its_own_salt() {
    let directory = directory_of(&[(1, &[])]);
    let mut salts = BTreeSet::new();
    for _ in 0..5 {
        drop(open(directory.path(), SMALL).unwrap());
        let bytes = fs::read(path(directory.path(), 1)).unwrap();
        // A release that knows only format 1 reads these bytes and refuses the directory.
        assert_eq!(bytes[..20], header(2, 1)[..20]);
        assert!(salts.insert(bytes[20..28].to_vec()));
    }
}

/// Without its header a segment has no salt, and its records must not pass for leftovers.
#[test]
fn a_lost_header_is_corruption() {
    let directory = tempfile::tempdir().unwrap();
    for value in [1, 2] {
        put(
            &open(directory.path(), SMALL).unwrap(),
            ["a", "b"][value - 1],
            &[1; 9000],
        );
    }
    let [first, second] = [1, 2].map(|number| fs::read(path(directory.path(), number)).unwrap());
    let zeroed = [&[0; 4096], &second[4096..]].concat();
    let stale = [&first[..4096], &second[4096..]].concat();
    let next = header(1, 3);
    for segments in [
        &[(1, &first[..]), (2, &zeroed)][..],
        &[(1, &first), (2, &zeroed), (3, &next)],
        &[(1, &first), (2, &stale), (3, &next)],
        &[(1, &first), (2, &[0; 4096]), (3, &next)],
    ] {
        let directory = directory_of(segments);
        assert_eq!(
            corruption_location(directory.path()),
            "0000000002.log offset 0"
        );
    }
}

#[test]
fn a_later_format_is_refused_without_being_called_corruption() {
    let directory = directory_of(&[(1, &header(3, 1))]);
    let error = open(directory.path(), SMALL).err().unwrap();
    assert!(matches!(error, Error::Open { .. }), "{error}");
    assert!(error.to_string().contains("format 3"), "{error}");
    assert_eq!(fs::read(path(directory.path(), 1)).unwrap(), header(3, 1));
}

/// Returns format 1 segments 8 to 11, whose files held `value` at offset `at` when they were segment 2. Segment 8 is
/// closed, segment 9 is open, segment 10 is empty, and segment 11 was renamed just before a crash.
fn recycled_format_1(value: &[u8], at: usize) -> TempDir {
    let earlier = [
        record(BATCH, 2, 20, Some(("old", &vec![1; at]))),
        record(BATCH, 2, 21, Some(("old", value))),
        record(END, 2, 22, None),
    ];
    let earlier = segment(2, &earlier, &[]);
    let closed = [
        record(BATCH, 8, 100, Some(("a", b"1"))),
        record(END, 8, 101, None),
    ];
    let open = [
        record(BATCH, 9, 102, Some(("b", &[2; 500]))),
        record(MARK, 9, 103, None),
    ];
    directory_of(&[
        (8, &segment(8, &closed, &earlier)),
        (9, &segment(9, &open, &earlier)),
        (10, &segment(10, &[], &earlier)),
        (11, &earlier),
    ])
}

/// Checks the content of [`recycled_format_1`], also after its files have been reused in format 2.
fn assert_opens_whole(directory: &Path) {
    for _ in 0..4 {
        let journal = open(directory, SMALL).unwrap();
        assert_eq!(get(&journal, "a"), Some(b"1".to_vec()));
        assert_eq!(get(&journal, "b"), Some(vec![2; 500]));
        assert_eq!(get(&journal, "old"), None);
        put(&journal, "new", b"3");
        journal.reclaim().unwrap();
    }
}

#[test]
fn format_1_opens_when_an_intact_old_record_holds_forged_records() {
    // Sequence number 105 is what a real record after the gap would have.
    assert_opens_whole(recycled_format_1(&forged(1..=20, 105), 2000).path());
}

#[test]
fn format_1_opens_when_forged_records_cannot_follow_the_last_record() {
    // The open segment has overwritten the header of the record that held the value.
    for sequence in [5000, 1 << 40, u64::MAX] {
        assert_opens_whole(recycled_format_1(&forged(1..=20, sequence), 0).path());
    }
}

#[test]
fn format_1_drops_a_torn_value_of_forged_records() {
    let mut torn = record(BATCH, 1, 2, Some(("torn", &forged([1; 9].into_iter(), 3))));
    torn[200] ^= 1;
    let records = [record(BATCH, 1, 1, Some(("kept", b"value"))), torn];
    let directory = directory_of(&[(1, &segment(1, &records, &[]))]);
    let journal = open(directory.path(), SMALL).unwrap();
    assert_eq!(get(&journal, "kept"), Some(b"value".to_vec()));
    assert_eq!(get(&journal, "torn"), None);
}

/// This is the case that format 1 cannot decide, together with the remedy that the upgrade guide gives.
#[test]
fn format_1_reports_a_perfect_imitation_and_opens_after_truncation() {
    let directory = recycled_format_1(&forged(1..=20, 105), 0);
    let error = open(directory.path(), SMALL).err().unwrap().to_string();
    assert!(error.contains("do not empty their directories"), "{error}");
    let place = corruption_location(directory.path());
    let offset = place.strip_prefix("0000000009.log offset ").unwrap();
    edit(&path(directory.path(), 9), |bytes| {
        bytes.truncate(offset.parse().unwrap())
    });
    assert_opens_whole(directory.path());
}

#[test]
fn format_1_still_detects_corruption_of_a_durable_record() {
    let sizes = prop::collection::vec(0..900_usize, 1..12);
    let damage = (any::<prop::sample::Index>(), 1..600_usize);
    check((sizes, damage), |(sizes, (at, length))| {
        let old = [record(BATCH, 2, 20, Some(("old", &forged(1..=60, 105))))];
        let earlier = segment(2, &old, &[]);
        let put = |(size, sequence)| record(BATCH, 9, sequence, Some(("key", &vec![7; size])));
        let mut records: Vec<_> = sizes.into_iter().zip(101..).map(put).collect();
        // The last 7 bytes of a record may be padding, so the corruption starts in a header.
        let victim = at.index(records.len());
        let offset = START + records[..victim].concat().len();
        let end = (offset + length).min(START + records.concat().len());
        records.push(record(MARK, 9, 101 + records.len() as u64, None));
        let mut open = segment(9, &records, &earlier);
        open[offset..end].iter_mut().for_each(|byte| *byte ^= 0x55);
        let closed = segment(8, &[record(END, 8, 100, None)], &[]);
        let directory = directory_of(&[(8, &closed), (9, &open)]);
        let expected = format!("0000000009.log offset {offset}");
        assert_eq!(corruption_location(directory.path()), expected);
    });
}
