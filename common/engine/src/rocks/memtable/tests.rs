//! Differential tests of the index against a sorted list and against RocksDB's skiplist.
#![allow(clippy::unwrap_used)]

use super::index::{Cursor, Index, UNSORTED_MAX};
use crate::Direction::{self, Backward, Forward};
use crate::rocks::{BlockCache, FamilyOptions, Options, Rocks};
use crate::{Durability, Engine, Family, LogEngine, Snapshot, WriteBatch};
use proptest::collection::vec;
use proptest::prelude::*;
use std::cmp::Reverse;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU32, Ordering};

const SKIPLIST: Family = Family(0);
const LAZY: Family = Family(1);

/// Generates keys from a small set, with trailing zeros and with lengths around the limits of an
/// abbreviated key and a one-byte varint.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let shared = prop::sample::select(&[0, 7, 12, 14, 21, 118, 300][..]);
    let rest = vec(prop::sample::select(&[0, 1, 0xFF][..]), 0..4);
    (shared, rest).prop_map(|(shared, rest)| [vec![b'k'; shared], rest].concat())
}

fn direction() -> impl Strategy<Value = Direction> {
    prop_oneof![Just(Forward), Just(Backward)]
}

fn encode(key: &[u8], sequence: u64) -> Vec<u8> {
    let length = key.len() + 8;
    let length = match u8::try_from(length) {
        Ok(short @ ..0x80) => vec![short],
        _ => vec![length as u8 | 0x80, (length >> 7) as u8],
    };
    [&length, key, &(sequence << 8).to_le_bytes()].concat()
}

fn open(write_buffer_bytes: usize) -> (Rocks, tempfile::TempDir) {
    let mut families = ["skiplist", "late"].map(FamilyOptions::new);
    families[usize::from(LAZY.0)].lazy_sort = true;
    let mut options = Options::new(families.into(), BlockCache::new(1 << 20)).without_wal();
    options.write_buffer_bytes = write_buffer_bytes;
    let directory = tempfile::tempdir().unwrap();
    (Rocks::open(directory.path(), &options).unwrap(), directory)
}

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn scan(view: &dyn Snapshot, family: Family, range: [&[u8]; 2], direction: Direction) -> Pairs {
    let mut pairs = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        pairs.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    let [start, end] = range;
    let scanned = view.scan(family, start, end, direction, &mut visit);
    scanned.map(|()| pairs).unwrap()
}

#[derive(Clone, Debug)]
enum Step {
    /// Writes the key the given number of times.
    Put(Vec<u8>, usize),
    Delete(Vec<u8>),
    DeleteRange(Vec<u8>, Vec<u8>),
    View,
    Read(Vec<u8>, Vec<u8>, Direction),
    Flush,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        60 => key().prop_map(|key| Step::Put(key, 1)),
        2 => (key(), 2..4096_usize).prop_map(|(key, times)| Step::Put(key, times)),
        12 => key().prop_map(Step::Delete),
        2 => (key(), key()).prop_map(|(start, end)| Step::DeleteRange(start, end)),
        3 => Just(Step::View),
        20 => (key(), key(), direction()).prop_map(|(start, end, way)| Step::Read(start, end, way)),
        1 => Just(Step::Flush),
    ]
}

proptest! {
    #[test]
    fn a_cursor_moves_as_in_a_sorted_list(
        keys in vec(key(), 0..800),
        walks in vec((prop::option::of((key(), 0..800u64)), direction(), vec((direction(), 1..40), 0..4)), 1..8),
    ) {
        let encoded: Vec<_> = (0..).zip(&keys).map(|(sequence, key)| encode(key, sequence)).collect();
        let targets = walks.iter().map(|(target, ..)| target.as_ref().map(|(key, sequence)| encode(key, *sequence)));
        let targets: Vec<_> = targets.collect();
        let (index, mut cursor, mut list) = (Index::default(), Cursor::default(), Vec::new());
        let mut to_come = (0..).zip(&keys).zip(&encoded);
        for ((target, way, legs), encoded_target) in walks.iter().zip(&targets) {
            for ((sequence, key), bytes) in to_come.by_ref().take(keys.len().div_ceil(walks.len())) {
                index.insert(bytes);
                list.push(((key, Reverse(sequence)), &bytes[..]));
            }
            list.sort();
            let target = target.as_ref().map(|(key, sequence)| (key, Reverse(*sequence)));
            let mut at = match way {
                Forward => list.iter().position(|(place, _)| target.is_none_or(|target| *place >= target)),
                Backward => list.iter().rposition(|(place, _)| target.is_none_or(|target| *place <= target)),
            };
            let found = cursor.seek(&index, encoded_target.as_deref(), *way);
            prop_assert_eq!(found.map(|entry| entry.bytes), at.map(|at| list[at].1));
            for way in legs.iter().flat_map(|(way, steps)| (0..*steps).map(move |_| *way)) {
                let by = if way == Forward { 1 } else { -1 };
                at = at.and_then(|at| at.checked_add_signed(by)).filter(|at| *at < list.len());
                prop_assert_eq!(cursor.step(&index, way).map(|entry| entry.bytes), at.map(|at| list[at].1));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn snapshots_match_the_skiplist_memtable(steps in vec(step(), 0..200)) {
        let (engine, _directory) = open(64 << 20);
        let mut views = Vec::new();
        let all = Step::Read(Vec::new(), Vec::new(), Forward);
        for (number, step) in steps.into_iter().chain([all.clone(), Step::Flush, all]).enumerate() {
            let mut batch = WriteBatch::new();
            for family in [SKIPLIST, LAZY] {
                match &step {
                    Step::Put(key, times) => {
                        (0..*times).for_each(|time| batch.put(family, key.clone(), format!("{number}.{time}")));
                    }
                    Step::Delete(key) => batch.delete(family, key.clone()),
                    Step::DeleteRange(start, end) => batch.delete_range(family, start.clone(), end.clone()),
                    _ => {}
                }
            }
            engine.write(batch, Durability::Buffered).unwrap();
            match step {
                Step::View => views.push(engine.snapshot()),
                Step::Flush => engine.flush().unwrap(),
                Step::Read(start, end, way) => {
                    prop_assert_eq!(engine.get(LAZY, &start).unwrap(), engine.get(SKIPLIST, &start).unwrap());
                    for view in views.iter().chain([&engine.snapshot()]) {
                        prop_assert_eq!(view.get(LAZY, &end).unwrap(), view.get(SKIPLIST, &end).unwrap());
                        let shown = |family| scan(&**view, family, [&start, &end], way);
                        prop_assert_eq!(shown(LAZY), shown(SKIPLIST));
                    }
                }
                _ => {}
            }
        }
    }
}

#[test]
fn cursor_sees_earlier_entries_despite_concurrent_inserts() {
    const COUNT: u32 = 3 * UNSORTED_MAX as u32;
    let entry = |number: u32| encode(&number.to_be_bytes(), 0);
    let entries: Vec<_> = (0..COUNT).map(entry).collect();
    // Insert in ascending, descending and scattered order. Each stride is coprime with the count.
    for (stride, way) in [1, COUNT - 1, 7919].into_iter().flat_map(both_ways) {
        let nth = |number| &entries[(number * stride % COUNT) as usize][..];
        let (index, mut cursor) = (Index::default(), Cursor::default());
        let mut early: Vec<_> = (0..COUNT / 2).map(nth).collect();
        early.iter().for_each(|bytes| index.insert(bytes));
        let mut late = (COUNT / 2..COUNT).map(nth);
        let (mut at, mut visited) = (cursor.seek(&index, None, way), Vec::new());
        while let Some(entry) = at {
            visited.push(entry.bytes);
            late.by_ref().take(3).for_each(|bytes| index.insert(bytes));
            Cursor::default().seek(&index, None, way);
            at = cursor.step(&index, way);
        }
        if way == Backward {
            visited.reverse();
        }
        assert!(
            visited.is_sorted_by(|one, next| one < next),
            "{stride} {way:?}"
        );
        early.retain(|bytes| visited.binary_search(bytes).is_err());
        assert_eq!(early.len(), 0, "missed: {stride} {way:?}");
    }
}

fn both_ways(stride: u32) -> [(u32, Direction); 2] {
    [(stride, Forward), (stride, Backward)]
}

#[test]
fn concurrent_readers_see_batches_atomically() {
    const KEYS: u8 = 50;
    const BATCHES: u32 = 2000;
    // Use small memtables so that flushes occur during the test.
    let (engine, _directory) = open(2 << 20);
    let written = [0, 1].map(|_| AtomicU32::new(0));
    let write = |writer: u8, number: u32| {
        let mut batch = WriteBatch::new();
        for key in 0..KEYS {
            batch.put(LAZY, vec![writer, key], number.to_be_bytes().to_vec());
        }
        engine.write(batch, Durability::Buffered).unwrap();
        written[usize::from(writer)].store(number, Ordering::SeqCst);
    };
    let read = |writer: u8, way| {
        let least = written[usize::from(writer)].load(Ordering::SeqCst);
        let least = least.to_be_bytes();
        assert!(engine.get(LAZY, &[writer, 7]).unwrap().unwrap()[..] >= least[..]);
        let pairs = scan(&*engine.snapshot(), LAZY, [&[writer], &[writer + 1]], way);
        assert_eq!(pairs.len(), usize::from(KEYS));
        assert!(pairs[0].1[..] >= least[..]);
        assert!(pairs.iter().all(|(_, value)| *value == pairs[0].1));
    };
    std::thread::scope(|scope| {
        for (writer, way) in [(0, Forward), (1, Backward)] {
            write(writer, 0);
            let writing = scope.spawn(move || (1..=BATCHES).for_each(|batch| write(writer, batch)));
            scope.spawn(move || {
                while !writing.is_finished() {
                    read(writer, way);
                }
                read(writer, way);
            });
        }
    });
}

#[test]
fn the_index_counts_as_memory_of_its_memtable() {
    const KEYS: u64 = 100_000;
    let taken = |family| {
        let (engine, _directory) = open(64 << 20);
        let mut batch = WriteBatch::new();
        (0..KEYS).for_each(|key| batch.put(family, key.to_be_bytes().to_vec(), Vec::new()));
        engine.write(batch, Durability::Buffered).unwrap();
        engine.statistics().memory_bytes / KEYS
    };
    let more = taken(LAZY) - taken(SKIPLIST);
    // Of these bytes, 14 are alignment padding for an 18-byte entry.
    assert!((54..=74).contains(&more), "{more} bytes more for each key");
}
