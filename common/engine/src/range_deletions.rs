//! Rewrites the range deletions of a batch, so that they leave as little behind as deleting their keys would.
//!
//! RocksDB sorts all range tombstones of a memtable again for the first read after each new one, and n overlapping ones
//! take n² of time and memory. Every reader of the column family pays for that, and a tombstone also empties the
//! [row cache](crate::row_cache). [`narrow`] therefore looks at what a range holds:
//!
//! | the range holds | it becomes |
//! |---|---|
//! | no key | nothing |
//! | few keys | a deletion of each |
//! | many keys | one tombstone from its first key on |
//!
//! # Rule
//!
//! The new batch has the same effect as the old one, if the engine has all earlier writes to its ranges and gets no
//! other one before this batch.

use crate::{
    AFTER_EVERY_KEY, ColumnFamily, Direction, Engine, Operation, PageScan, Snapshot, Step,
    WriteBatch,
};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The cost of a key apart from its bytes and those of its value.
const KEY_COST: usize = 1 << 10;
/// The number of keys for which a search reads ahead.
const EXPECTED_KEYS: usize = 16;

/// The cost of the keys that are deleted one by one. Beyond either limit, a range gets a tombstone.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub range_cost: usize,
    pub batch_cost: usize,
}

impl Limits {
    /// A range may have about 1,000 keys or 1 MiB.
    pub const DEFAULT: Self = Self {
        range_cost: 1 << 20,
        batch_cost: 128 << 20,
    };
}

/// Returns a batch whose range deletions come first and do not overlap. Those in `families` are narrowed.
///
/// Each key of those column families must have one row.
pub fn narrow(
    batch: WriteBatch,
    engine: &dyn Engine,
    families: &[ColumnFamily],
    limits: Limits,
) -> WriteBatch {
    let is_range = |operation: &Operation| matches!(operation, Operation::DeleteRange(..));
    if !batch.operations().iter().any(is_range) {
        return batch;
    }
    // From the end of the batch, `ranges` holds what later operations delete. A write to such a key has no effect, and
    // all other writes may follow all range deletions.
    let mut ranges = Ranges::default();
    let mut points = Vec::new();
    for operation in batch.into_operations().into_iter().rev() {
        match operation {
            Operation::DeleteRange(family, start, end) => ranges.add(family, start, end),
            Operation::Put(family, ref key, _) | Operation::Delete(family, ref key) => {
                if !ranges.contains(family, key) {
                    points.push(operation);
                }
            }
        }
    }

    let snapshot = engine.snapshot();
    let mut narrowed = WriteBatch::with_capacity(points.len() + ranges.0.len());
    let mut cost_left = limits.batch_cost;
    for ((family, start), end) in ranges.0 {
        let end = if end == AFTER_EVERY_KEY[..] {
            Bytes::new()
        } else {
            end
        };
        if !families.contains(&family) {
            narrowed.delete_range(family, start, end);
            continue;
        }
        let cost_max = limits.range_cost.min(cost_left);
        match search(&*snapshot, family, &start, &end, cost_max) {
            Ok(Content::Few { keys, cost }) => {
                cost_left = cost_left.saturating_sub(cost);
                for key in keys {
                    narrowed.delete(family, key);
                }
            }
            Ok(Content::Many { first, cost }) => {
                cost_left = cost_left.saturating_sub(cost);
                narrowed.delete_range(family, first, end);
            }
            // A tombstone also deletes what cannot be read, and the engine has recorded any corruption.
            Err(_) => narrowed.delete_range(family, start, end),
        }
    }
    for operation in points.into_iter().rev() {
        narrowed.push(operation);
    }
    narrowed
}

/// The keys of a range, and the cost of those that were read.
enum Content {
    Few { keys: Vec<Bytes>, cost: usize },
    Many { first: Bytes, cost: usize },
}

fn search(
    snapshot: &dyn Snapshot,
    family: ColumnFamily,
    start: &[u8],
    end: &[u8],
    cost_max: usize,
) -> crate::Result<Content> {
    // A page scan skips the gap that earlier deletions have left. At time 0 nothing has expired, so it skips no stored row.
    let page = PageScan {
        family,
        start,
        end,
        direction: Direction::Forward,
        keys: EXPECTED_KEYS,
        as_of: 0,
        key_of: None,
    };
    let mut keys = Vec::new();
    let mut cost = 0;
    let mut has_more = false;
    snapshot.scan_page(&page, &mut |key, value| {
        has_more = cost >= cost_max;
        keys.push(Bytes::copy_from_slice(key));
        cost += KEY_COST + key.len() + value.len();
        if has_more { Step::Stop } else { Step::Live }
    })?;
    if has_more {
        let first = keys.swap_remove(0);
        return Ok(Content::Many { first, cost });
    }
    Ok(Content::Few { keys, cost })
}

/// The end of each range by its start. No two of them overlap or touch.
#[derive(Default)]
struct Ranges(BTreeMap<(ColumnFamily, Bytes), Bytes>);

impl Ranges {
    /// Returns the last range of a column family that starts at or before a key.
    fn at_or_before(&self, family: ColumnFamily, key: &Bytes) -> Option<(&Bytes, &Bytes)> {
        let ((found, start), end) = self.0.range(..=(family, key.clone())).next_back()?;
        (*found == family).then_some((start, end))
    }

    fn contains(&self, family: ColumnFamily, key: &Bytes) -> bool {
        self.at_or_before(family, key)
            .is_some_and(|(_, end)| key < end)
    }

    fn add(&mut self, family: ColumnFamily, mut start: Bytes, mut end: Bytes) {
        if end.is_empty() {
            end = Bytes::from_static(&AFTER_EVERY_KEY);
        }
        if start >= end {
            return;
        }
        while let Some((other_start, other_end)) = self.at_or_before(family, &end)
            && *other_end >= start
        {
            let (other_start, other_end) = (other_start.clone(), other_end.clone());
            self.0.remove(&(family, other_start.clone()));
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.0.insert((family, start), end);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::memory::Memory;
    use crate::row_cache::RowCache;
    use crate::{Durability, LogEngine};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::hash::RandomState;
    use std::ops::ControlFlow;
    use std::sync::Arc;

    const NARROWED: ColumnFamily = ColumnFamily(0);
    const OTHER: ColumnFamily = ColumnFamily(1);

    fn rows(engine: &dyn Engine) -> Vec<(ColumnFamily, Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        for family in [NARROWED, OTHER] {
            let visit = &mut |key: &[u8], value: &[u8]| {
                rows.push((family, key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            };
            engine
                .scan(family, b"", b"", Direction::Forward, visit)
                .unwrap();
        }
        rows
    }

    fn operation() -> impl Strategy<Value = Operation> {
        let family = || prop_oneof![3 => Just(NARROWED), 1 => Just(OTHER)];
        let key = || vec(0..4_u8, 0..3).prop_map(Bytes::from);
        prop_oneof![
            5 => (family(), key(), key()).prop_map(|(family, key, value)| Operation::Put(family, key, value.into())),
            1 => (family(), key()).prop_map(|(family, key)| Operation::Delete(family, key)),
            2 => (family(), key(), key()).prop_map(|(family, start, end)| Operation::DeleteRange(family, start, end)),
        ]
    }

    proptest! {
        #[test]
        fn a_narrowed_batch_has_the_effect_of_the_plain_one(
            batches in vec(vec(operation(), 0..12), 1..12),
            range_keys in 0..5_usize,
            batch_keys in 0..10_usize,
        ) {
            let limits = Limits { range_cost: range_keys * KEY_COST, batch_cost: batch_keys * KEY_COST };
            let plain = Memory::new(2);
            let disk = Arc::new(Memory::new(2));
            disk.keep_tombstones(1);
            let engine = RowCache::new(disk, &[NARROWED], 1 << 16, RandomState::new()).with_gaps_from(1);
            for operations in batches {
                let mut batch = WriteBatch::new();
                for operation in operations {
                    batch.push(operation);
                }
                plain.write(batch.clone(), Durability::Buffered).unwrap();
                let narrowed = narrow(batch, &engine, &[NARROWED], limits);
                engine.write(narrowed, Durability::Buffered).unwrap();
                prop_assert_eq!(rows(&engine), rows(&plain));
            }
        }
    }

    #[test]
    fn only_a_range_with_many_keys_gets_a_tombstone() {
        let engine = Memory::new(2);
        let mut batch = WriteBatch::new();
        for key in ["few/1", "few/2", "many/1", "many/2", "many/3", "many/4"] {
            batch.put(NARROWED, key, "");
        }
        engine.write(batch, Durability::Buffered).unwrap();

        let mut batch = WriteBatch::new();
        batch.delete_range(NARROWED, "empty/", "empty0");
        batch.delete_range(NARROWED, "few/", "few0");
        for cursor in ["many/2", "many/3", "many/4", "many/5"] {
            batch.delete_range(NARROWED, "many/", cursor);
        }
        let limits = Limits {
            range_cost: 2 * KEY_COST,
            ..Limits::DEFAULT
        };
        let mut expected = WriteBatch::new();
        expected.delete(NARROWED, "few/1");
        expected.delete(NARROWED, "few/2");
        expected.delete_range(NARROWED, "many/1", "many/5");
        assert_eq!(narrow(batch, &engine, &[NARROWED], limits), expected);
    }
}
