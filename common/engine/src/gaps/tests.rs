//! Tests that gaps save work and change no result. A key is two bytes, and a third one marks an older version.

use super::Gaps;
use crate::memory::Memory;
use crate::pauses::Pauses;
use crate::{
    ColumnFamily, Direction, Durability, Engine, KeyOf, LONG_SKIP_ROWS, LogEngine, PageScan,
    Snapshot, Step, WriteBatch,
};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::ops::Range;

const FAMILY: ColumnFamily = ColumnFamily(0);
const KEY_OF: KeyOf = |row| &row[..2];
/// As a bound, this key stands for no bound.
const LAST: u16 = u16::MAX;

struct Fixture {
    engine: Memory,
    gaps: Gaps,
    pauses: Pauses,
}

impl Fixture {
    fn new(rows_min: usize) -> Self {
        Self {
            engine: Memory::new(1),
            gaps: Gaps::new(rows_min),
            pauses: Pauses::default(),
        }
    }

    /// Returns the rows that give these keys a new version at `time`, and move their latest one.
    fn versions(
        &self,
        keys: impl IntoIterator<Item = u16>,
        is_deletion: bool,
        time: u64,
    ) -> WriteBatch {
        let mut batch = WriteBatch::new();
        for key in keys {
            let row = key.to_be_bytes().to_vec();
            if let Some(latest) = self.engine.get(FAMILY, &row).expect("a read") {
                batch.put(FAMILY, [&row[..], &[!latest[8]]].concat(), latest);
            }
            batch.put(
                FAMILY,
                row,
                [&[is_deletion.into()][..], &time.to_be_bytes()].concat(),
            );
        }
        batch
    }

    fn write(&self, keys: impl IntoIterator<Item = u16>, is_deletion: bool, time: u64) {
        self.apply(self.versions(keys, is_deletion, time));
    }

    fn apply(&self, batch: WriteBatch) {
        let _writing = self.gaps.begin_write(batch.operations());
        self.engine
            .write(batch, Durability::Buffered)
            .expect("a write");
    }

    fn snapshot(&self) -> Box<dyn Snapshot + '_> {
        self.gaps.snapshot(&self.pauses, || self.engine.snapshot())
    }

    fn head(&self, direction: Direction, time: u64) -> Scanned {
        scan(&*self.snapshot(), 0..LAST, direction, time, 1)
    }
}

#[derive(Debug, PartialEq)]
struct Scanned {
    /// The keys that have a value at the scan's time.
    keys: Vec<u16>,
    rows: usize,
}

/// Stops at the latest version of the `limit`th key that is not deleted. The result is in ascending order.
fn scan(
    snapshot: &dyn Snapshot,
    keys: Range<u16>,
    direction: Direction,
    as_of: u64,
    mut limit: usize,
) -> Scanned {
    let (start, end) = (keys.start.to_be_bytes(), keys.end.to_be_bytes());
    let page = PageScan {
        family: FAMILY,
        start: if keys.start == 0 { &[] } else { &start },
        end: if keys.end == LAST { &[] } else { &end },
        direction,
        keys: limit,
        as_of,
        key_of: Some(KEY_OF),
    };
    let mut visible = BTreeMap::new();
    let mut rows = 0;
    let visit = &mut |row: &[u8], value: &[u8]| {
        rows += 1;
        let is_deletion = value[0] == 1;
        let time = u64::from_be_bytes(value[1..].try_into().expect("a time"));
        if time <= as_of {
            let newest = visible
                .entry(u16::from_be_bytes([row[0], row[1]]))
                .or_insert((0, true));
            *newest = (time, is_deletion).max(*newest);
        }
        match (row.len(), is_deletion) {
            (3, _) => Step::Superseded,
            (_, true) => Step::Deleted(time),
            _ if limit == 1 => Step::Stop,
            _ => {
                limit -= 1;
                Step::Live
            }
        }
    };
    snapshot.scan_page(&page, visit).expect("a scan");
    visible.retain(|_, (_, is_deletion)| !*is_deletion);
    Scanned {
        keys: visible.into_keys().collect(),
        rows,
    }
}

#[test]
fn the_head_of_a_queue_costs_the_same_however_much_has_been_taken() {
    for direction in [Direction::Forward, Direction::Backward] {
        let job = |number: u16| {
            if direction == Direction::Forward {
                number
            } else {
                20_000 - number
            }
        };
        let fixture = Fixture::new(LONG_SKIP_ROWS);
        fixture.write((0..12_000).map(job), false, 1);
        fixture.write((0..5000).map(job), true, 2);
        assert_eq!(fixture.head(direction, 2).rows, 10_001);
        for number in 5000..12_000 {
            let time = u64::from(number);
            // This consumer's snapshot and time are older than another one's write.
            let snapshot = fixture.snapshot();
            fixture.write([job(number - 1)], true, time + 1);
            let head = scan(&*snapshot, 0..LAST, direction, time, 1);
            assert!(
                head.rows <= LONG_SKIP_ROWS + 8,
                "{direction:?}, job {number}: {head:?}"
            );
            assert!(head.keys == [job(number)] || head.keys == [job(number - 1)]);
        }
    }
}

#[test]
fn a_put_into_a_gap_is_seen_and_leaves_the_rest_of_it() {
    let fixture = Fixture::new(LONG_SKIP_ROWS);
    fixture.write(0..1000, true, 1);
    assert_eq!(fixture.head(Direction::Forward, 1).rows, 1000);
    assert_eq!(fixture.head(Direction::Forward, 1).rows, 0);
    fixture.write([500], false, 2);
    let all = scan(&*fixture.snapshot(), 0..LAST, Direction::Forward, 2, 10);
    assert_eq!(
        all,
        Scanned {
            keys: vec![500],
            rows: 2
        }
    );
}

#[test]
fn a_snapshot_from_before_a_deletion_does_not_skip_the_row() {
    for direction in [Direction::Forward, Direction::Backward] {
        let fixture = Fixture::new(LONG_SKIP_ROWS);
        fixture.write((0..1000).filter(|key| *key != 500), true, 1);
        // The first scan misses the put, and suspects a gap around it.
        let before_put = fixture.snapshot();
        fixture.write([500], false, 2);
        assert_eq!(scan(&*before_put, 0..LAST, direction, 2, 1).keys, []);

        let before_deletion = fixture.snapshot();
        let mut batch = WriteBatch::new();
        batch.delete(FAMILY, 500_u16.to_be_bytes().to_vec());
        fixture.apply(batch);
        assert_eq!(fixture.head(direction, 2).rows, 999);
        assert_eq!(fixture.head(direction, 2).rows, 0, "the gap is confirmed");

        assert_eq!(
            scan(&*before_deletion, 0..LAST, direction, 2, 1).keys,
            [500]
        );
    }
}

/// The range between that key and the scan's end is inverted, and the table would panic on it.
#[test]
fn a_scan_that_ends_among_the_versions_of_a_live_key_adds_no_gap() {
    let fixture = Fixture::new(2);
    fixture.write(0..4, true, 1);
    for time in 1..10 {
        fixture.write([5], false, time);
    }
    assert_eq!(fixture.head(Direction::Forward, 10).keys, [5]);
    let page = PageScan {
        family: FAMILY,
        start: &[],
        end: &[0, 5, 0xFF],
        direction: Direction::Backward,
        keys: 1,
        as_of: 10,
        key_of: Some(KEY_OF),
    };
    let mut rows = 0;
    let visit = &mut |row: &[u8], _: &[u8]| {
        rows += 1;
        if row.len() == 3 {
            Step::Superseded
        } else {
            Step::Stop
        }
    };
    fixture.snapshot().scan_page(&page, visit).expect("a scan");
    assert_eq!(rows, 9);
}

#[test]
fn a_range_that_fills_up_again_keeps_no_tiny_gaps() {
    let fixture = Fixture::new(LONG_SKIP_ROWS);
    fixture.write(0..1024, true, 1);
    fixture.head(Direction::Forward, 1);
    for number in 1..32_u16 {
        fixture.write([number.reverse_bits() >> 6], false, 2);
    }
    let all = scan(&*fixture.snapshot(), 0..LAST, Direction::Forward, 2, 100);
    assert_eq!(all.rows, 1024 + 31);
}

#[test]
fn many_gaps_stay_within_the_memory_limit() {
    let fixture = Fixture::new(1);
    fixture.write((0..20_000).step_by(2), true, 1);
    fixture.write((1..20_000).step_by(2), false, 1);
    for _ in 0..2 {
        let all = scan(
            &*fixture.snapshot(),
            0..LAST,
            Direction::Forward,
            1,
            usize::MAX,
        );
        assert_eq!(all.keys.len(), 10_000);
        assert!(fixture.gaps.table.read().is_within_limit());
    }
}

#[test]
fn a_gap_that_puts_cut_into_many_stays_within_the_memory_limit() {
    let fixture = Fixture::new(1);
    fixture.write(0..1 << 14, true, 1);
    fixture.head(Direction::Forward, 1);
    // Each put halves one of the largest gaps.
    for number in 1..6000_u16 {
        fixture.write([number.reverse_bits() >> 2], false, 2);
    }
    assert!(fixture.gaps.table.read().is_within_limit());
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    Put,
    /// A new version that is a deletion.
    Delete,
    /// A deletion of all rows of the keys.
    Remove,
}

#[derive(Clone, Debug)]
enum Action {
    /// Starts a write, which has cut the gaps but has not reached the engine.
    Begin(Range<u16>, Change),
    /// Lets the engine apply one of the started writes. It has not returned yet.
    Apply(usize),
    Return(usize),
    Snapshot(usize),
    Scan {
        snapshot: usize,
        keys: Range<u16>,
        is_forward: bool,
        age: u64,
        limit: usize,
    },
}

fn action() -> impl Strategy<Value = Action> {
    let keys =
        |length: u16| (0..12_u16, 1..length).prop_map(|(start, length)| start..start + length);
    let scanned = prop_oneof![Just(0..LAST), keys(12)];
    let scan = (
        0..2_usize,
        scanned,
        any::<bool>(),
        prop_oneof![Just(0), 0..8_u64],
        1..6_usize,
    );
    prop_oneof![
        2 => keys(8).prop_map(|keys| Action::Begin(keys, Change::Delete)),
        2 => keys(2).prop_map(|keys| Action::Begin(keys, Change::Put)),
        1 => keys(4).prop_map(|keys| Action::Begin(keys, Change::Remove)),
        5 => (0..2_usize).prop_map(Action::Apply),
        5 => (0..2_usize).prop_map(Action::Return),
        5 => (0..2_usize).prop_map(Action::Snapshot),
        9 => scan.prop_map(|(snapshot, keys, is_forward, age, limit)| Action::Scan { snapshot, keys, is_forward, age, limit }),
    ]
}

proptest! {
    #[test]
    fn scans_find_the_same_keys_with_gaps_as_without(actions in prop::collection::vec(action(), 200)) {
        let fixture = Fixture::new(1);
        let pair = || (fixture.snapshot(), fixture.engine.snapshot());
        let mut snapshots = [pair(), pair()];
        let mut begun = Vec::new();
        let mut applied = Vec::new();
        let mut time = 0;
        for action in actions {
            match action {
                Action::Begin(keys, change) => {
                    // The writes of one key never overlap.
                    let is_busy = |(other, ..): &(Range<u16>, _, _)| other.start < keys.end && keys.start < other.end;
                    if !begun.iter().any(is_busy) {
                        time += 1;
                        let mut batch = WriteBatch::new();
                        if change == Change::Remove {
                            batch.delete_range(FAMILY, keys.start.to_be_bytes().to_vec(), keys.end.to_be_bytes().to_vec());
                        } else {
                            batch = fixture.versions(keys.clone(), change == Change::Delete, time);
                        }
                        begun.push((keys, fixture.gaps.begin_write(batch.operations()), batch));
                    }
                }
                Action::Apply(index) if !begun.is_empty() => {
                    let (_, writing, batch) = begun.remove(index % begun.len());
                    fixture.engine.write(batch, Durability::Buffered).expect("a write");
                    applied.push(writing);
                }
                Action::Return(index) if !applied.is_empty() => drop(applied.remove(index % applied.len())),
                Action::Snapshot(index) => snapshots[index] = pair(),
                Action::Scan { snapshot, keys, is_forward, age, limit } => {
                    let direction = if is_forward { Direction::Forward } else { Direction::Backward };
                    let (skipping, plain) = &snapshots[snapshot];
                    let read = |snapshot| scan(snapshot, keys.clone(), direction, time.saturating_sub(age), limit).keys;
                    prop_assert_eq!(read(&**skipping), read(&**plain));
                }
                Action::Apply(_) | Action::Return(_) => {}
            }
        }
    }
}
