//! A write batch that later commands, such as compare-and-swap, can read.
//!
//! The lookup index is built on the first read, so batches of plain writes do not pay for it.

use crate::region::changes::{Collector, KeyChange};
use crate::region::layout::META;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_engine::{ColumnFamily, Engine, Operation, Value, WriteBatch};
use yadkv_proto::key::KeyRange;

pub(super) struct Staged {
    engine: Arc<dyn Engine>,
    batch: WriteBatch,
    index: Option<Index>,
    collector: Collector,
    /// True if startup is replaying the entries before a split.
    pub(super) is_replay: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Savepoint {
    operations: usize,
    pub(super) changes: usize,
}

/// The newest staged change of each key.
#[derive(Default)]
struct Index {
    points: BTreeMap<(ColumnFamily, Bytes), PointWrite>,
    /// Oldest first.
    ranges: Vec<RangeDeletion>,
    /// Operations of the batch that are indexed.
    indexed: usize,
}

struct PointWrite {
    /// The position in the batch.
    position: usize,
    /// `None` for a deletion.
    value: Option<Value>,
}

struct RangeDeletion {
    position: usize,
    family: ColumnFamily,
    range: KeyRange,
}

impl Staged {
    /// Creates a batch with capacity for `changes` operations.
    pub(super) fn new(engine: Arc<dyn Engine>, changes: usize, collector: Collector) -> Self {
        Self {
            engine,
            collector,
            batch: WriteBatch::with_capacity(changes),
            index: None,
            is_replay: false,
        }
    }

    pub(super) fn put(&mut self, family: ColumnFamily, key: Bytes, value: Value) {
        self.batch.put_value(family, key, value);
    }

    pub(super) fn delete(&mut self, family: ColumnFamily, key: Bytes) {
        self.batch.delete(family, key);
    }

    pub(super) fn delete_range(&mut self, family: ColumnFamily, start: Bytes, end: Bytes) {
        self.batch.delete_range(family, start, end);
    }

    pub(super) fn put_meta(&mut self, key: Bytes, record: Bytes) {
        self.batch.put(META, key, record);
    }

    /// Returns the changes for watches, or `None` if the store has no watch.
    pub(super) fn changes(&mut self) -> Option<&mut Vec<KeyChange>> {
        self.collector.changes.as_mut()
    }

    pub(super) fn into_parts(self) -> (WriteBatch, Collector) {
        (self.batch, self.collector)
    }

    /// Returns the current position, for [`Self::rollback_to`].
    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint {
            operations: self.batch.operations().len(),
            changes: self.collector.changes.as_ref().map_or(0, Vec::len),
        }
    }

    /// Discards all changes after a savepoint.
    pub(super) fn rollback_to(&mut self, savepoint: Savepoint) {
        self.batch.truncate(savepoint.operations);
        if let Some(changes) = self.changes() {
            changes.truncate(savepoint.changes);
        }
        self.index = None;
    }

    /// The value a key would have if everything staged were written.
    pub(super) fn get(
        &mut self,
        family: ColumnFamily,
        key: &Bytes,
    ) -> yadkv_engine::Result<Option<Bytes>> {
        let index = self.index.get_or_insert_default();
        index.catch_up(self.batch.operations());
        let point = index.points.get(&(family, key.clone()));
        let point_at = point.map(|point| point.position);
        // A range deletion hides the engine's value and earlier writes of the batch, but not later ones.
        let deleted = index.ranges.iter().rev().any(|deletion| {
            deletion.family == family
                && Some(deletion.position) > point_at
                && deletion.range.contains(key)
        });
        match point {
            _ if deleted => Ok(None),
            Some(point) => Ok(point.value.as_ref().map(Value::joined)),
            None => self.engine.get(family, key),
        }
    }
}

impl Index {
    fn catch_up(&mut self, operations: &[Operation]) {
        for (position, operation) in operations.iter().enumerate().skip(self.indexed) {
            match operation {
                Operation::Put(family, key, value) => {
                    self.points.insert(
                        (*family, key.clone()),
                        PointWrite {
                            position,
                            value: Some(value.clone()),
                        },
                    );
                }
                Operation::Delete(family, key) => {
                    self.points.insert(
                        (*family, key.clone()),
                        PointWrite {
                            position,
                            value: None,
                        },
                    );
                }
                Operation::DeleteRange(family, start, end) => {
                    self.ranges.push(RangeDeletion {
                        position,
                        family: *family,
                        range: KeyRange::new(start.clone(), end.clone()),
                    });
                }
            }
        }
        self.indexed = operations.len();
    }
}
