//! Puts, deletions, range deletions and ingestion.

use super::model::{self, KEYS, Model, NEVER, PLAIN, VERSIONS, key};
use super::world::World;
use fastrand::Rng;
use std::ops::Range;
use yadkv_engine::{ColumnFamily, Direction, Durability, Engine, Ingest, Operation, WriteBatch};

/// Each writer has its own keys, because a store never has two writes of one key in flight.
pub(super) const WRITERS: u16 = 2;
/// The smallest value that RocksDB keeps in a blob file.
const BLOB_BYTES: usize = 32 << 10;

/// Builds one batch, on top of the map's state.
struct Changes<'a> {
    model: Model,
    time: u64,
    batch: WriteBatch,
    random: &'a mut Rng,
}

impl Changes<'_> {
    fn put(&mut self, family: ColumnFamily, number: u16, deleted_at: u64) {
        let row = key(number);
        if family == VERSIONS
            && let Some(latest) = self.model.get(family, &row)
        {
            let suffix = (!model::written_at(&latest)).to_be_bytes();
            self.batch.put(family, [&row[..], &suffix].concat(), latest);
        }
        let bytes = match self.random.u16(..400) {
            0 => BLOB_BYTES,
            1..100 => 500,
            _ => 0,
        };
        self.batch
            .put(family, row, model::value(self.time, deleted_at, bytes));
    }

    /// Deletes all rows of some keys, one by one.
    fn remove(&mut self, family: ColumnFamily, keys: Range<u16>) {
        let (start, end) = (key(keys.start), key(keys.end));
        for (row, _) in self.model.scan(family, &start, &end, Direction::Backward) {
            self.batch.delete(family, row);
        }
    }

    /// Returns the time from which a new value counts as deleted.
    fn soon(&mut self, family: ColumnFamily) -> u64 {
        if family == PLAIN {
            self.time + self.random.u64(..4)
        } else {
            self.time
        }
    }
}

/// Makes a write on some of its turns. The readers need the others to suspect, confirm and skip a gap between two writes.
pub(super) fn write(world: &World, engine: &(impl Engine + Ingest), writer: u16, random: &mut Rng) {
    if random.u8(..8) > 0 {
        return;
    }
    let share = KEYS / WRITERS;
    let own = writer * share..(writer + 1) * share;
    let family = if random.bool() { PLAIN } else { VERSIONS };
    let start = random.u16(own.clone());
    let many = if random.bool() {
        own.clone()
    } else {
        start..own.end.min(start + random.u16(1..40))
    };
    let mut changes = Changes {
        model: world.model(),
        time: world.tick(),
        batch: WriteBatch::new(),
        random,
    };
    let choice = changes.random.u8(..100);
    match choice {
        0..35 => changes.put(family, start, NEVER),
        // A key that has just been put is deleted again, like a lock.
        35..70 => {
            let (first, last) = (key(own.start), key(own.end));
            let rows = changes
                .model
                .scan(family, &first, &last, Direction::Forward);
            let live = rows
                .iter()
                .filter(|(row, value)| row.len() == 2 && model::deleted_at(value) == NEVER);
            let newest = live.max_by_key(|(_, value)| model::written_at(value));
            let number = newest.map_or(start, |(row, _)| u16::from_be_bytes([row[0], row[1]]));
            changes.remove(family, number..number + 1);
        }
        70..78 => {
            let deleted_at = changes.soon(family);
            changes.put(family, start, deleted_at);
        }
        78..87 => {
            let deleted_at = changes.soon(family);
            many.for_each(|number| changes.put(family, number, deleted_at));
        }
        87..93 => changes.remove(family, many),
        93..96 => changes
            .batch
            .delete_range(family, key(many.start), key(many.end)),
        _ => many
            .step_by(3)
            .for_each(|number| changes.put(family, number, NEVER)),
    }
    let batch = changes.batch;
    world.will_write(batch.operations());
    if choice >= 98 {
        ingest(engine, &format!("set-{writer}"), &batch);
    } else {
        engine.write(batch, Durability::Buffered).unwrap();
    }
}

fn ingest(engine: &impl Ingest, name: &str, puts: &WriteBatch) {
    let mut rows = Vec::new();
    for operation in puts.operations() {
        let Operation::Put(family, row, value) = operation else {
            panic!("only puts can be ingested");
        };
        rows.push((*family, row, value.joined()));
    }
    rows.sort();
    let mut set = engine.stage(name).unwrap();
    for (family, row, value) in rows {
        set.put(family, row, &value).unwrap();
    }
    set.finish().unwrap();
    engine.ingest(name).unwrap();
    engine.discard(name).unwrap();
}
