//! The view of a group's member: the engine, with the rows of its predecessors on top.

use crate::region::layout;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use yadkv_engine::{ColumnFamily, Direction, Result, Snapshot, Visitor};
use yadkv_proto::yadkvpb::TransactRow;

/// The values of one column family, with `None` for a deletion.
type Changes = BTreeMap<Bytes, Option<Bytes>>;

/// The rows that a group has computed so far.
#[derive(Default)]
pub(super) struct Overlay {
    rows: Vec<TransactRow>,
    /// The last change of each key in `rows[..indexed]`. A group of one command never needs it.
    index: BTreeMap<ColumnFamily, Changes>,
    indexed: usize,
}

impl Overlay {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn append(&mut self, rows: Vec<TransactRow>) {
        if self.rows.is_empty() {
            self.rows = rows;
        } else {
            self.rows.extend(rows);
        }
    }

    /// Returns the rows in the order in which apply must write them.
    pub(super) fn into_rows(self) -> Vec<TransactRow> {
        self.rows
    }

    /// Returns what `base` will be once the rows are applied.
    pub(super) fn on<'a>(&'a mut self, base: &'a dyn Snapshot) -> Overlaid<'a> {
        for row in &self.rows[self.indexed..] {
            if let Some(family) = layout::transact_family(row.family) {
                let changes = self.index.entry(family).or_default();
                changes.insert(row.key.clone(), row.value.clone());
            }
        }
        self.indexed = self.rows.len();
        Overlaid {
            index: &self.index,
            base,
        }
    }
}

pub(super) struct Overlaid<'a> {
    index: &'a BTreeMap<ColumnFamily, Changes>,
    base: &'a dyn Snapshot,
}

impl Snapshot for Overlaid<'_> {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        match self.index.get(&family).and_then(|changes| changes.get(key)) {
            Some(value) => Ok(value.clone()),
            None => self.base.get(family, key),
        }
    }

    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let Some(changes) = self.index.get(&family) else {
            return self.base.scan(family, start, end, direction, visit);
        };
        let is_inside = |key: &[u8]| start <= key && (end.is_empty() || key < end);
        let mut inside = Vec::from_iter(changes.iter().filter(|(key, _)| is_inside(key)));
        if direction == Direction::Backward {
            inside.reverse();
        }
        let is_due = |changed: &[u8], stored: &[u8]| match direction {
            Direction::Forward => changed <= stored,
            Direction::Backward => changed >= stored,
        };
        let mut changed = inside.into_iter().peekable();
        let mut flow = ControlFlow::Continue(());
        self.base
            .scan(family, start, end, direction, &mut |key, stored| {
                let mut is_replaced = false;
                while let Some((next, value)) = changed.next_if(|(next, _)| is_due(next, key)) {
                    is_replaced = next == key;
                    if let Some(value) = value {
                        flow = visit(next, value);
                        flow?;
                    }
                }
                if !is_replaced {
                    flow = visit(key, stored);
                }
                flow
            })?;
        for (key, value) in changed {
            if let Some(value) = value.as_ref().filter(|_| flow.is_continue()) {
                flow = visit(key, value);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use yadkv_engine::memory::Memory;
    use yadkv_engine::{Durability, Engine, LogEngine, WriteBatch};
    use yadkv_proto::yadkvpb::TransactFamily;

    fn row((key, value): &(u8, Option<u8>)) -> TransactRow {
        TransactRow {
            family: TransactFamily::States as i32,
            key: vec![*key].into(),
            value: value.map(|value| vec![value].into()),
            commits: false,
        }
    }

    fn engine_with(rows: &[TransactRow]) -> Memory {
        let engine = Memory::new(layout::FAMILIES.len());
        let mut batch = WriteBatch::new();
        for row in rows {
            match &row.value {
                Some(value) => batch.put(layout::WRITE, row.key.clone(), value.clone()),
                None => batch.delete(layout::WRITE, row.key.clone()),
            }
        }
        engine
            .write(batch, Durability::Buffered)
            .expect("memory does not fail");
        engine
    }

    proptest! {
        #[test]
        fn an_overlay_reads_as_the_engine_does_after_apply(
            stored in prop::collection::vec((0..12_u8, any::<Option<u8>>()), 0..12),
            pending in prop::collection::vec((0..12_u8, any::<Option<u8>>()), 0..12),
            start in 0..6_u8,
            end in prop::collection::vec(6..12_u8, 0..2),
            limit in 1..12_usize,
            direction in prop::sample::select(vec![Direction::Forward, Direction::Backward]),
        ) {
            let stored = Vec::from_iter(stored.iter().map(row));
            let pending = Vec::from_iter(pending.iter().map(row));
            let read = |snapshot: &dyn Snapshot| {
                let mut pairs = Vec::new();
                let scanned = snapshot.scan(layout::WRITE, &[start], &end, direction, &mut |key, value| {
                    pairs.push((key.to_vec(), value.to_vec()));
                    if pairs.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                });
                (scanned.is_ok(), pairs, snapshot.get(layout::WRITE, &[start]).ok())
            };
            let after = engine_with(&[stored.clone(), pending.clone()].concat());
            let before = engine_with(&stored);
            let mut overlay = Overlay::default();
            overlay.append(pending);
            prop_assert_eq!(read(&overlay.on(&*before.snapshot())), read(&*after.snapshot()));
        }
    }
}
