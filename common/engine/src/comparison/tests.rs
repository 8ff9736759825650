//! Tests that each comparison finds a wrong result, which a write behind the wrapper's back provides.
//!
//! A key is one byte, and a second one marks an older version. A value is a time, with a second byte for a deletion.

use super::{Comparisons, EveryScan, LOOKUPS_PER_COMPARISON, RowFormat, Shortcut};
use crate::memory::Memory;
use crate::row_cache::RowCache;
use crate::{
    ColumnFamily, Direction, Durability, Engine, LogEngine, OrderedReader, PageScan, Result,
    Snapshot, Step, Visitor, WriteBatch,
};
use bytes::Bytes;
use std::hash::RandomState;
use std::sync::Arc;

const FAMILY: ColumnFamily = ColumnFamily(0);
const FORMAT: RowFormat = RowFormat {
    deleted_at: |_, value| (value.len() == 2).then(|| value[0].into()),
    versions: FAMILY,
    key_of: |row| &row[..1],
    written_at: |value| Some(value[0].into()),
};
const NOW: u8 = 5;

struct Fixture {
    inner: Arc<Memory>,
    engine: RowCache<Memory>,
}

impl Fixture {
    /// Starts with the deleted keys 10 to 19, each of which has an older version, and the live key 20.
    fn new() -> Self {
        let inner = Arc::new(Memory::new(1));
        let engine = RowCache::new(inner.clone(), &[FAMILY], 1 << 20, RandomState::new());
        let fixture = Self {
            inner,
            engine: engine.with_gaps_from(2).with_comparisons(FORMAT, EveryScan),
        };
        for key in 10..20 {
            fixture.put_unseen(&[key], &[2, 0]);
            fixture.put_unseen(&[key, 0], &[1]);
        }
        fixture.put_unseen(&[20], &[1]);
        fixture
    }

    fn put_unseen(&self, row: &[u8], value: &[u8]) {
        let mut batch = WriteBatch::new();
        batch.put(FAMILY, row.to_vec(), value.to_vec());
        self.inner
            .write(batch, Durability::Buffered)
            .expect("a write");
    }

    fn scan(&self, direction: Direction) {
        let page = PageScan {
            family: FAMILY,
            start: &[],
            end: &[],
            direction,
            keys: 100,
            as_of: NOW.into(),
            key_of: Some(FORMAT.key_of),
        };
        let visit = &mut |row: &[u8], value: &[u8]| match (FORMAT.deleted_at)(FAMILY, value) {
            _ if row.len() == 2 => Step::Superseded,
            Some(time) => Step::Deleted(time),
            None => Step::Live,
        };
        let scanned = self.engine.snapshot().scan_page(&page, visit);
        scanned.expect("a scan");
    }

    /// Looks a key up often enough for one lookup to be compared.
    fn get_cached(&self, key: u8) {
        for _ in 0..=LOOKUPS_PER_COMPARISON {
            self.engine.get_cached(FAMILY, &[key]).expect("a lookup");
        }
    }
}

#[test]
fn right_results_pass_and_are_counted() {
    let fixture = Fixture::new();
    for direction in [Direction::Forward, Direction::Forward, Direction::Backward] {
        fixture.scan(direction);
    }
    fixture.get_cached(20);
    let counts = Shortcut::ALL.map(|shortcut| fixture.engine.compared_reads(shortcut));
    assert_eq!(counts, [2, 0, 1, 2]);
}

#[test]
#[should_panic(expected = "gives the row \\x14, and the plain scan the row \\x0f")]
fn a_live_key_in_a_gap_is_found() {
    let fixture = Fixture::new();
    fixture.scan(Direction::Forward);
    fixture.put_unseen(&[15], &[3]);
    fixture.scan(Direction::Forward);
}

#[test]
#[should_panic(expected = "gives no further row, and the plain scan the row \\x0f\\x00")]
fn a_key_in_a_gap_that_is_deleted_only_after_the_read_is_found() {
    let fixture = Fixture::new();
    fixture.scan(Direction::Backward);
    fixture.put_unseen(&[15], &[NOW + 1, 0]);
    fixture.scan(Direction::Backward);
}

#[test]
#[should_panic(expected = "a shortcut has changed a result: row_cache")]
fn a_stale_cached_row_is_found() {
    let fixture = Fixture::new();
    fixture.get_cached(20);
    fixture.put_unseen(&[20], &[3]);
    fixture.get_cached(20);
}

#[test]
fn a_cached_row_that_can_expire_may_be_gone_from_the_engine() {
    let fixture = Fixture::new();
    fixture.put_unseen(&[30], &[2, 0]);
    fixture.get_cached(30);
    let mut batch = WriteBatch::new();
    batch.delete(FAMILY, vec![30]);
    let dropped = fixture.inner.write(batch, Durability::Buffered);
    dropped.expect("a write");
    fixture.get_cached(30);
    assert_eq!(fixture.engine.compared_reads(Shortcut::RowCache), 1);
}

#[test]
#[should_panic(expected = "a shortcut has changed a result: latest_version")]
fn a_newer_version_behind_the_latest_one_is_found() {
    let fixture = Fixture::new();
    fixture.put_unseen(&[20, 0], &[3]);
    fixture.engine.snapshot().get(FAMILY, &[20]).expect("a get");
}

#[test]
#[should_panic(expected = "a shortcut has changed a result: latest_version")]
fn an_older_version_without_a_latest_one_is_found_by_a_cached_lookup() {
    let fixture = Fixture::new();
    fixture.put_unseen(&[30, 0], &[3]);
    fixture.get_cached(30);
}

/// A snapshot whose ordered reader finds nothing.
struct Forgetful;

impl Snapshot for Forgetful {
    fn get(&self, _: ColumnFamily, _: &[u8]) -> Result<Option<Bytes>> {
        Ok(Some("value".into()))
    }

    fn scan(
        &self,
        _: ColumnFamily,
        _: &[u8],
        _: &[u8],
        _: Direction,
        _: &mut Visitor<'_>,
    ) -> Result<()> {
        Ok(())
    }

    fn ordered_reader(
        &self,
        _: ColumnFamily,
        _: &[u8],
        _: &[u8],
        _: usize,
    ) -> Box<OrderedReader<'_>> {
        Box::new(|_| Ok(None))
    }
}

#[test]
#[should_panic(expected = "a shortcut has changed a result: planned_read")]
fn a_value_that_an_ordered_reader_misses_is_found() {
    let comparisons = Comparisons::new(FORMAT, EveryScan);
    let snapshot = comparisons.snapshot(Box::new(Forgetful));
    snapshot.ordered_reader(FAMILY, &[1], &[2], 2)(&[1]).expect("a lookup");
}
