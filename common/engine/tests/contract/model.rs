//! The plain map, and the format of its rows.
//!
//! A key has two bytes. In [`VERSIONS`], the inverted time follows it in the rows of its older versions. A value begins
//! with the time of its write and the time from which it counts as deleted.

use bytes::Bytes;
use imbl::OrdMap;
use std::ops::Bound;
use yadkv_engine::comparison::RowFormat;
use yadkv_engine::{ColumnFamily, Direction, Operation};

/// A key has one row, which may expire.
pub(super) const PLAIN: ColumnFamily = ColumnFamily(0);
/// A key has a row for each version.
pub(super) const VERSIONS: ColumnFamily = ColumnFamily(1);
pub(super) const FAMILIES: [ColumnFamily; 2] = [PLAIN, VERSIONS];
/// The number of keys, which leaves room for runs of tombstones that make RocksDB report a long skip.
pub(super) const KEYS: u16 = 400;
pub(super) const NEVER: u64 = u64::MAX;

pub(super) const FORMAT: RowFormat = RowFormat {
    deleted_at: |_, value| Some(deleted_at(value)).filter(|time| *time != NEVER),
    versions: VERSIONS,
    key_of: |row| &row[..2],
    written_at: |value| Some(written_at(value)),
};

pub(super) fn key(number: u16) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

pub(super) fn value(written_at: u64, deleted_at: u64, bytes: usize) -> Bytes {
    let mut value = [written_at.to_be_bytes(), deleted_at.to_be_bytes()].concat();
    value.resize(bytes.max(value.len()), written_at as u8);
    value.into()
}

pub(super) fn written_at(value: &[u8]) -> u64 {
    u64::from_be_bytes(value[..8].try_into().unwrap())
}

pub(super) fn deleted_at(value: &[u8]) -> u64 {
    u64::from_be_bytes(value[8..16].try_into().unwrap())
}

#[derive(Clone, Default)]
pub(super) struct Model {
    families: [OrdMap<Bytes, Bytes>; FAMILIES.len()],
    /// The time of the last write that has begun.
    pub(super) time: u64,
}

impl Model {
    pub(super) fn apply(&mut self, operations: &[Operation]) {
        for operation in operations {
            let index = usize::from(operation.family().0);
            match operation {
                Operation::Put(_, row, value) => {
                    self.families[index].insert(row.clone(), value.joined());
                }
                Operation::Delete(_, row) => {
                    self.families[index].remove(row);
                }
                Operation::DeleteRange(family, start, end) => {
                    for (row, _) in self.scan(*family, start, end, Direction::Forward) {
                        self.families[index].remove(&row);
                    }
                }
            }
        }
    }

    pub(super) fn get(&self, family: ColumnFamily, row: &[u8]) -> Option<Bytes> {
        self.families[usize::from(family.0)].get(row).cloned()
    }

    pub(super) fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Vec<(Bytes, Bytes)> {
        let rows = &self.families[usize::from(family.0)];
        let from_start = rows.range::<_, [u8]>((Bound::Included(start), Bound::Unbounded));
        let inside = from_start.take_while(|(row, _)| end.is_empty() || **row < *end);
        let mut found = Vec::from_iter(inside.map(|(row, value)| (row.clone(), value.clone())));
        if direction == Direction::Backward {
            found.reverse();
        }
        found
    }
}
