//! Snapshots and scans.

use super::Rocks;
use crate::{ColumnFamily, Direction, Result, Snapshot, Visitor};
use bytes::Bytes;
use rocksdb::ReadOptions;
use self_cell::self_cell;
use std::ops::ControlFlow;
use std::sync::Arc;

/// A scan renews its iterator after this many bytes. An iterator pins the memtables and files that
/// existed at its creation, so a long scan would otherwise exceed the memtable budget.
const ITERATOR_BYTES_MAX: usize = 16 << 20;

pub(super) struct View<'a> {
    engine: &'a Rocks,
    snapshot: rocksdb::Snapshot<'a>,
    /// True if scans add blocks to the block cache.
    fills_cache: bool,
}

impl<'a> View<'a> {
    pub(super) fn new(engine: &'a Rocks, fills_cache: bool) -> Self {
        Self {
            engine,
            snapshot: engine.db.snapshot(),
            fills_cache,
        }
    }
}

impl Snapshot for View<'_> {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        self.snapshot
            .get_pinned_cf(self.engine.family(family), key)
            .map(|found| found.map(|value| Bytes::copy_from_slice(&value)))
            .map_err(|error| self.engine.get_error(family, key, &error))
    }

    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        if !end.is_empty() && start >= end {
            return Ok(());
        }
        let iterator = || {
            let mut options = ReadOptions::default();
            options.fill_cache(self.fills_cache);
            options.set_total_order_seek(true);
            options.set_iterate_lower_bound(start);
            if !end.is_empty() {
                options.set_iterate_upper_bound(end);
            }
            self.snapshot
                .raw_iterator_cf_opt(self.engine.family(family), options)
        };
        let mut pairs = iterator();
        let mut bytes = 0;
        match direction {
            Direction::Forward => pairs.seek_to_first(),
            Direction::Backward => pairs.seek_to_last(),
        }
        while let Some((key, value)) = pairs.item() {
            if bytes >= ITERATOR_BYTES_MAX {
                let mut renewed = iterator();
                match direction {
                    Direction::Forward => renewed.seek(key),
                    Direction::Backward => renewed.seek_for_prev(key),
                }
                pairs = renewed;
                bytes = 0;
                continue;
            }
            bytes += key.len() + value.len();
            if visit(key, value) == ControlFlow::Break(()) {
                return Ok(());
            }
            match direction {
                Direction::Forward => pairs.next(),
                Direction::Backward => pairs.prev(),
            }
        }
        pairs
            .status()
            .map_err(|error| self.engine.scan_error(family, (start, end), &error))
    }
}

self_cell!(
    /// A snapshot that keeps its database open.
    struct OwnedSnapshot {
        owner: Arc<Rocks>,
        #[not_covariant]
        dependent: View,
    }
);

pub(super) fn hold(engine: Arc<Rocks>) -> Box<dyn Snapshot + Send> {
    Box::new(OwnedSnapshot::new(engine, |engine| {
        View::new(engine, false)
    }))
}

impl Snapshot for OwnedSnapshot {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        self.with_dependent(|_, view| view.get(family, key))
    }

    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.with_dependent(|_, view| view.scan(family, start, end, direction, visit))
    }
}
