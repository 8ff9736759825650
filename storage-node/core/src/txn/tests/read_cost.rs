//! Tests of the rows that scans visit, and of the disk reads for which batch gets wait.

use super::*;
use crate::raw::keys::KeySpace;
use crate::raw::read::RawReader;
use crate::region::layout::RawValue;
use crate::request::read_result::ReadError;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::hash::{BuildHasherDefault, DefaultHasher};
use yadkv_engine::row_cache::RowCache;
use yadkv_engine::{ColumnFamily, Direction, PageScan, PageVisitor, Snapshot, Visitor};

/// A snapshot in which the first get of a row waits for the disk, unless the row was prefetched. Locks are in memory.
struct ColdSnapshot<'a> {
    inner: Box<dyn Snapshot + 'a>,
    loaded: RefCell<BTreeSet<(ColumnFamily, Vec<u8>)>>,
    has_waited: Cell<bool>,
    waits: Cell<usize>,
    prefetches: Cell<usize>,
    scanned: Cell<usize>,
}

impl<'a> ColdSnapshot<'a> {
    fn new(fixture: &'a Fixture) -> Self {
        Self {
            inner: fixture.engine.snapshot(),
            loaded: RefCell::default(),
            has_waited: Cell::default(),
            waits: Cell::default(),
            prefetches: Cell::default(),
            scanned: Cell::default(),
        }
    }

    fn read<T>(&self, fixture: &Fixture, read: impl FnOnce(&MvccReader<'_>) -> T) -> T {
        fixture.read(|reader| {
            read(&MvccReader {
                snapshot: self,
                ..*reader
            })
        })
    }
}

impl Snapshot for ColdSnapshot<'_> {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> yadkv_engine::Result<Option<Bytes>> {
        if family != layout::LOCK && self.loaded.borrow_mut().insert((family, key.to_vec())) {
            self.waits.update(|waits| waits + 1);
            self.has_waited.set(true);
        }
        self.inner.get(family, key)
    }

    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> yadkv_engine::Result<()> {
        self.inner
            .scan(family, start, end, direction, &mut |key, value| {
                self.scanned.update(|rows| rows + 1);
                visit(key, value)
            })
    }

    fn scan_page(
        &self,
        page: &PageScan<'_>,
        visit: &mut PageVisitor<'_>,
    ) -> yadkv_engine::Result<()> {
        self.inner.scan_page(page, &mut |key, value| {
            self.scanned.update(|rows| rows + 1);
            visit(key, value)
        })
    }

    fn take_disk_wait(&self) -> bool {
        self.has_waited.take()
    }

    fn prefetch(&self, family: ColumnFamily, key: &[u8]) {
        self.prefetches.update(|count| count + 1);
        self.loaded.borrow_mut().insert((family, key.to_vec()));
    }
}

/// Commits version `number` of a key at `10 * number + 1`. Every seventh is a deletion, and the others are long.
fn write_version(fixture: &Fixture, name: u8, number: u64) {
    let mutation = if number.is_multiple_of(7) {
        with(Op::Del, name)
    } else {
        put(name, &format!("{name}-{number:0300}"))
    };
    assert_eq!(fixture.prewrite(10 * number, name, vec![mutation]), []);
    assert_eq!(fixture.commit(10 * number, 10 * number + 1, &[name]), None);
}

#[test]
fn a_scan_agrees_with_gets_for_any_number_of_versions() {
    let fixture = Fixture::new();
    let counts = [80, 1, 31, 32, 33, 2, 35, 64, 65, 1, 7, 3, 80];
    for (name, count) in (b'a'..).zip(counts) {
        (1..=count).for_each(|number| write_version(&fixture, name, number));
    }
    for ts in (5..820).step_by(10) {
        let mut expected = Vec::new();
        for name in b'a'..=b'z' {
            let found = fixture.get(name, ts);
            if !found.not_found {
                expected.push(format!(
                    "{}={}",
                    char::from(name),
                    found.value.escape_ascii()
                ));
            }
        }
        for reverse in [false, true] {
            for limit in [1, 2, 4, 20] {
                let page = expected[..limit.min(expected.len())].join(" ");
                assert_eq!(
                    fixture.scan(ts, limit as u32, reverse),
                    page,
                    "at {ts}, limit {limit}"
                );
            }
            expected.reverse();
        }
    }
}

#[test]
fn a_scan_seeks_past_the_versions_of_a_hot_key() {
    let fixture = Fixture::new();
    (1..=1000).for_each(|number| write_version(&fixture, b'b', number));
    write_version(&fixture, b'a', 1);
    write_version(&fixture, b'c', 1);
    for (start, end) in [(0, 255), (255, 0)] {
        let request = ScanRequest {
            context: context(),
            start_key: key(start),
            end_key: key(end),
            reverse: start > end,
            limit: 10,
            version: 5005,
            ..Default::default()
        };
        let snapshot = ColdSnapshot::new(&fixture);
        let response = snapshot.read(&fixture, |reader| reader.scan(&request));
        assert_eq!(response.expect("a valid scan").pairs.len(), 3);
        assert!(snapshot.scanned.get() < 40, "{:?} rows", snapshot.scanned);
    }
}

#[test]
fn a_page_ends_among_deleted_keys_at_its_limit_of_rows() {
    let fixture = Fixture::new();
    for name in 1..=100 {
        write_version(&fixture, name, 6);
        write_version(&fixture, name, 7);
    }
    for (start, end, last) in [(0, 255, 10), (255, 0, 91)] {
        let request = ScanRequest {
            context: context(),
            start_key: key(start),
            end_key: key(end),
            reverse: start > end,
            limit: 1,
            rows_limit: 20,
            version: 100,
            ..Default::default()
        };
        let snapshot = ColdSnapshot::new(&fixture);
        let response = snapshot.read(&fixture, |reader| reader.scan(&request));
        let response = response.expect("a valid scan");
        assert_eq!(
            (response.pairs, response.last_key),
            (vec![], Some(key(last)))
        );
        assert_eq!(snapshot.scanned.get(), 21);
    }
}

#[test]
fn a_raw_page_ends_among_expired_keys_at_its_limit_of_rows() {
    let fixture = Fixture::new();
    let raw_key = |name: u8| Bytes::from(vec![b'r', 0, 0, 0, name]);
    let keys = KeySpace::of(&context().expect("a context"), "").expect("API V2");
    let mut batch = WriteBatch::new();
    for name in 1..=100 {
        batch.put(
            keys.family(),
            keys.stored(&raw_key(name)).expect("a valid key"),
            RawValue::encode(b"", Some(1)),
        );
    }
    fixture
        .engine
        .write(batch, Durability::Buffered)
        .expect("a write");
    let reader = RawReader {
        snapshot: &*fixture.engine.snapshot(),
        region: &fixture.region,
        clock_ms: 2,
        caller: &|_: StoreResponse| {},
    };
    for (start, end, last) in [(0, 255, 20), (255, 0, 81)] {
        let request = RawScanRequest {
            context: context(),
            start_key: raw_key(start),
            end_key: raw_key(end),
            reverse: start > end,
            limit: 1,
            rows_limit: 20,
            ..Default::default()
        };
        let response = reader.scan(&request).expect("a valid scan");
        assert_eq!(
            (response.kvs, response.last_key),
            (vec![], Some(raw_key(last)))
        );
    }
}

struct GoneClient;

impl Caller for GoneClient {
    fn respond(self: Box<Self>, _: StoreResponse) {}

    fn is_waiting(&self) -> bool {
        false
    }
}

#[test]
fn a_scan_of_few_large_values_stops_when_its_client_has_gone() {
    let fixture = Fixture::new();
    for name in 1..=4 {
        let mutation = put(name, &"v".repeat(1 << 20));
        assert_eq!(fixture.prewrite(10, name, vec![mutation]), []);
        assert_eq!(fixture.commit(10, 11, &[name]), None);
    }
    let request = ScanRequest {
        context: context(),
        start_key: key(0),
        end_key: key(255),
        limit: 10,
        version: 20,
        ..Default::default()
    };
    let pairs = fixture.read(|reader| {
        let reader = MvccReader {
            caller: &GoneClient,
            ..*reader
        };
        reader.scan(&request).map(|page| page.pairs.len())
    });
    assert!(matches!(pairs, Err(ReadError::Abandoned)), "{pairs:?}");
}

#[test]
fn a_cold_batch_get_waits_only_for_the_first_key_of_each_window() {
    let fixture = Fixture::new();
    (0..100).for_each(|name| write_version(&fixture, name, 1));
    let request = BatchGetRequest {
        context: context(),
        keys: (0..100).map(key).collect(),
        version: 20,
        ..Default::default()
    };
    let snapshot = ColdSnapshot::new(&fixture);
    let read = || {
        snapshot.read(&fixture, |reader| {
            reader.batch_get(&request).expect("a valid read")
        })
    };
    let cold = read();
    // There are two windows, and a key has a version and a value.
    assert_eq!(
        (snapshot.waits.take(), snapshot.prefetches.take()),
        (4, 196)
    );
    assert_eq!(cold.pairs.len(), 100);
    assert_eq!(read(), cold);
    assert_eq!(
        snapshot.prefetches.get(),
        0,
        "cached keys are looked up once"
    );

    let raw = RawReader {
        snapshot: &snapshot,
        region: &fixture.region,
        clock_ms: 0,
        caller: &|_: StoreResponse| {},
    };
    let request = RawBatchGetRequest {
        context: context(),
        keys: (0..100)
            .map(|name| vec![b'r', 0, 0, 0, name].into())
            .collect(),
        ..Default::default()
    };
    raw.batch_get(&request).expect("a valid read");
    assert_eq!((snapshot.waits.get(), snapshot.prefetches.get()), (2, 98));
}

#[test]
fn repeated_scans_skip_deleted_keys_but_find_them_in_the_past_and_once_they_are_back() {
    let fixture = Fixture::new();
    for name in 1..=200 {
        write_version(&fixture, name, 6);
        if name != 100 {
            write_version(&fixture, name, 7);
        }
    }
    let engine = RowCache::new(
        Arc::new(fixture.engine.clone()),
        &[],
        0,
        BuildHasherDefault::<DefaultHasher>::default(),
    );
    let scan = |version, reverse| {
        let (start, end) = if reverse { (255, 0) } else { (0, 255) };
        let request = ScanRequest {
            context: context(),
            start_key: key(start),
            end_key: key(end),
            reverse,
            limit: 300,
            version,
            ..Default::default()
        };
        let snapshot = ColdSnapshot {
            inner: engine.snapshot(),
            ..ColdSnapshot::new(&fixture)
        };
        let response = snapshot.read(&fixture, |reader| reader.scan(&request));
        (
            response.expect("a valid scan").pairs.len(),
            snapshot.scanned.get(),
        )
    };
    assert_eq!(scan(75, false), (1, 399));
    for reverse in [false, true] {
        assert_eq!(scan(75, reverse), (1, 1));
        assert_eq!(scan(70, reverse), (200, 399));
    }
    // The fixture writes to the engine behind the cache, so this repeats the rows of the commit through it.
    write_version(&fixture, 50, 8);
    let stored = crate::mvcc::keys::stored_range(&key(50), &key(51));
    let mut batch = WriteBatch::new();
    let copy = &mut |row: &[u8], value: &[u8]| {
        batch.put(layout::WRITE, row.to_vec(), value.to_vec());
        std::ops::ControlFlow::Continue(())
    };
    engine
        .scan(
            layout::WRITE,
            &stored.start,
            &stored.end,
            Direction::Forward,
            copy,
        )
        .expect("a scan");
    engine.write(batch, Durability::Buffered).expect("a write");
    for reverse in [false, true] {
        assert_eq!(scan(85, reverse).0, 2);
        assert_eq!(scan(75, reverse).0, 1);
    }
}

#[test]
fn resolving_a_region_continues_behind_its_last_page_and_leaves_no_lock() {
    const KEYS: usize = 2048;
    let fixture = Fixture::new();
    for (start, first) in [(10, 0), (20, KEYS)] {
        let mutations = (first..first + KEYS).map(|number| Mutation {
            key: numbered(number),
            ..Default::default()
        });
        assert_eq!(fixture.prewrite(start, 0, mutations.collect()), []);
    }
    let all = StoreRequest::from(ResolveLockRequest {
        context: context(),
        start_version: 20,
        ..Default::default()
    });
    let mut last = None;
    let mut scanned = 0;
    let mut resolved = 0;
    for number in 0.. {
        let snapshot = ColdSnapshot::new(&fixture);
        let range = fixture.region.range();
        let page = commands::region_locks::next_page(&all, range, &mut last, &snapshot, None);
        scanned += snapshot.scanned.get();
        drop(snapshot);
        let Some(StoreRequest::KvResolveLock(mut page)) = page.expect("valid locks") else {
            break;
        };
        // The first page leaves a lock behind, as it does with one for the store's resolver.
        if number == 0 {
            page.keys.remove(0);
        }
        resolved += page.keys.len();
        fixture.execute(page).expect("a valid request");
    }
    assert_eq!(resolved, KEYS);
    assert!(scanned <= 4 * KEYS + 1, "{scanned} rows");
}
