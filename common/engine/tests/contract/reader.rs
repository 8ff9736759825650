//! Every way to read, each compared with the map.

use super::model::{self, FAMILIES, FORMAT, KEYS, Model, PLAIN, VERSIONS, key};
use super::world::World;
use bytes::Bytes;
use fastrand::Rng;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use yadkv_engine::{Cached, ColumnFamily, Direction, Engine, PageScan, Snapshot, Step};

/// The reads of one snapshot.
struct Reads<'a> {
    world: &'a World,
    snapshot: Box<dyn Snapshot + 'a>,
    model: Model,
    random: &'a mut Rng,
}

/// Makes some lookups without a snapshot, and then some reads of one.
pub(super) fn read(world: &World, engine: &impl Engine, random: &mut Rng) {
    for _ in 0..2 {
        get_cached(world, engine, random);
    }
    let snapshot = engine.snapshot();
    let mut reads = Reads {
        world,
        snapshot,
        model: world.at_snapshot(),
        random,
    };
    for _ in 0..reads.random.usize(1..6) {
        let family = any_family(reads.random);
        match reads.random.u8(..10) {
            0 => reads.get(family),
            1 => reads.get_in_order(family),
            2 => reads.scan(family),
            _ => reads.scan_page(family),
        }
    }
}

/// Compares all rows, while nothing else runs.
pub(super) fn read_all(engine: &impl Engine, model: &Model) {
    for family in FAMILIES {
        let mut found = Vec::new();
        let visit = &mut |row: &[u8], value: &[u8]| {
            found.push(pair(row, value));
            ControlFlow::Continue(())
        };
        let direction = Direction::Forward;
        engine.scan(family, &[], &[], direction, visit).unwrap();
        let expected = model.scan(family, &[], &[], direction);
        assert!(found == expected, "{family:?} after reopening");
    }
}

fn any_family(random: &mut Rng) -> ColumnFamily {
    if random.bool() { PLAIN } else { VERSIONS }
}

fn pair(row: &[u8], value: &[u8]) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(row), Bytes::copy_from_slice(value))
}

/// A lookup without a snapshot must return a value that the key has had during the call.
fn get_cached(world: &World, engine: &impl Engine, random: &mut Rng) {
    let family = any_family(random);
    // A few keys are read often enough to stay in the cache.
    let row = key(random.u16(..8) * (KEYS / 8));
    let (found, states) = world.during(|| engine.get_cached(family, &row).unwrap());
    let found = match found {
        Cached::Found(value) => Some(value),
        Cached::Missing => None,
        Cached::Unknown => engine.get(family, &row).unwrap(),
    };
    assert!(
        states.iter().any(|state| state.get(family, &row) == found),
        "a lookup of {row:?} in {family:?} returns the write {:?}",
        found.as_deref().map(model::written_at)
    );
}

impl Reads<'_> {
    fn direction(&mut self) -> Direction {
        if self.random.bool() {
            Direction::Forward
        } else {
            Direction::Backward
        }
    }

    /// Returns the bound of a scan, which is often open. A range may be empty.
    fn bound(&mut self) -> Bytes {
        if self.random.u8(..3) > 0 {
            Bytes::new()
        } else {
            key(self.random.u16(..KEYS))
        }
    }

    /// Lets the others run between some of a scan's rows.
    fn between_rows(world: &World, random: &mut Rng) {
        if random.u8(..64) == 0 {
            world.pass_turn();
        }
    }

    fn get(&mut self, family: ColumnFamily) {
        let row = key(self.random.u16(..KEYS));
        self.snapshot.prefetch(family, &row);
        let found = self.snapshot.get(family, &row).unwrap();
        assert!(
            found == self.model.get(family, &row),
            "a get of {row:?} in {family:?}"
        );
    }

    fn get_in_order(&mut self, family: ColumnFamily) {
        let step = self.random.usize(1..20);
        let numbers = (self.random.u16(..KEYS)..KEYS).step_by(step).take(30);
        let mut rows = Vec::from_iter(numbers.map(key));
        if self.direction() == Direction::Backward {
            rows.reverse();
        }
        let (first, last) = (&rows[0], &rows[rows.len() - 1]);
        let mut reader = self
            .snapshot
            .ordered_reader(family, first, last, rows.len());
        for row in &rows {
            Self::between_rows(self.world, self.random);
            let is_right = reader(row).unwrap() == self.model.get(family, row);
            assert!(is_right, "an ordered get of {row:?} in {family:?}");
        }
    }

    fn scan(&mut self, family: ColumnFamily) {
        let (start, end, direction) = (self.bound(), self.bound(), self.direction());
        let mut found = Vec::new();
        let visit = &mut |row: &[u8], value: &[u8]| {
            Self::between_rows(self.world, self.random);
            found.push(pair(row, value));
            ControlFlow::Continue(())
        };
        self.snapshot
            .scan(family, &start, &end, direction, visit)
            .unwrap();
        let is_right = found == self.model.scan(family, &start, &end, direction);
        assert!(
            is_right,
            "a {direction:?} scan of {family:?} from {start:?} to {end:?}"
        );
    }

    fn scan_page(&mut self, family: ColumnFamily) {
        let (start, end) = (self.bound(), self.bound());
        let age = if self.random.u8(..4) == 0 {
            self.random.u64(..20)
        } else {
            0
        };
        let page = PageScan {
            family,
            start: &start,
            end: &end,
            direction: self.direction(),
            keys: if self.random.bool() {
                self.random.usize(1..4)
            } else {
                usize::MAX
            },
            as_of: self.model.time.saturating_sub(age),
            key_of: (family == VERSIONS).then_some(FORMAT.key_of),
        };
        let mut found = Page::new(page);
        let visit = &mut |row: &[u8], value: &[u8]| {
            Self::between_rows(self.world, self.random);
            found.visit(row, value)
        };
        self.snapshot.scan_page(&page, visit).unwrap();
        let mut expected = Page::new(page);
        for (row, value) in self.model.scan(family, &start, &end, page.direction) {
            if expected.visit(&row, &value) == Step::Stop {
                break;
            }
        }
        assert_eq!(found.result(), expected.result(), "{page:?}");
    }
}

/// Finds the value that each key has at the time of a scan, as a store does.
struct Page<'a> {
    scan: PageScan<'a>,
    /// The number of keys so far that are not deleted.
    live_keys: usize,
    visible: BTreeMap<u16, Bytes>,
}

impl<'a> Page<'a> {
    fn new(scan: PageScan<'a>) -> Self {
        Self {
            scan,
            live_keys: 0,
            visible: BTreeMap::new(),
        }
    }

    fn visit(&mut self, row: &[u8], value: &[u8]) -> Step {
        let number = u16::from_be_bytes([row[0], row[1]]);
        let written_at = model::written_at(value);
        let is_old_enough = self.scan.family == PLAIN || written_at <= self.scan.as_of;
        let known = self.visible.get(&number);
        if is_old_enough && known.is_none_or(|known| model::written_at(known) < written_at) {
            self.visible.insert(number, Bytes::copy_from_slice(value));
        }
        if row.len() > 2 {
            return Step::Superseded;
        }
        // A deletion of a key with versions says so even to an earlier read, and an expiry only once it has passed.
        let deleted_at = model::deleted_at(value);
        let is_deletion = self.scan.family == VERSIONS && deleted_at != model::NEVER;
        if is_deletion || deleted_at <= self.scan.as_of {
            return Step::Deleted(deleted_at);
        }
        self.live_keys += 1;
        if self.live_keys == self.scan.keys {
            Step::Stop
        } else {
            Step::Live
        }
    }

    /// Returns the keys that have a value, each with the time and the checksum of that value.
    fn result(self) -> Vec<(u16, u64, u32)> {
        let visible = self.visible.into_iter();
        let live = visible.filter(|(_, value)| model::deleted_at(value) > self.scan.as_of);
        live.map(|(number, value)| (number, model::written_at(&value), crc32fast::hash(&value)))
            .collect()
    }
}
