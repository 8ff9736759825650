//! Snapshots and scans.

use super::files::{self, FileReads};
use super::{Rocks, ordered_reader};
use crate::{ColumnFamily, Direction, OrderedReader, Result, Snapshot, Visitor};
use bytes::Bytes;
use rocksdb::{DBRawIterator, ReadOptions};
use self_cell::self_cell;
use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;

/// A scan renews its iterator after this many bytes. An iterator pins the memtables and files that
/// existed at its creation, so a long scan would otherwise exceed the memtable budget.
const ITERATOR_BYTES_MAX: usize = 16 << 20;
/// An ordered reader knows its last key, at which RocksDB stops reading ahead, so it may start with the first block.
const ORDERED_READAHEAD_BYTES: usize = 64 << 10;

pub(super) struct View<'a> {
    engine: &'a Rocks,
    snapshot: rocksdb::Snapshot<'a>,
    /// True if scans add blocks to the block cache.
    fills_cache: bool,
    has_waited: Cell<bool>,
}

impl<'a> View<'a> {
    pub(super) fn new(engine: &'a Rocks, fills_cache: bool) -> Self {
        Self {
            engine,
            snapshot: engine.db.snapshot(),
            fills_cache,
            has_waited: Cell::new(false),
        }
    }

    fn iterator(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        mut options: ReadOptions,
    ) -> DBRawIterator<'_> {
        options.fill_cache(self.fills_cache);
        options.set_total_order_seek(true);
        options.set_iterate_lower_bound(start);
        if !end.is_empty() {
            options.set_iterate_upper_bound(end);
        }
        self.snapshot
            .raw_iterator_cf_opt(self.engine.family(family), options)
    }

    fn visit_range(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let iterator = || self.iterator(family, start, end, ReadOptions::default());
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

impl Snapshot for View<'_> {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        let before = FileReads::of_thread();
        let found = self.snapshot.get_pinned_cf(self.engine.family(family), key);
        if FileReads::of_thread().slow > before.slow {
            self.has_waited.set(true);
        }
        found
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
        let mut scan = || self.visit_range(family, start, end, direction, visit);
        if !self.fills_cache {
            return scan();
        }
        let counters = self.engine.scan_counters(family);
        counters.count_scan();
        counters.measure(scan)
    }

    fn ordered_reader(
        &self,
        family: ColumnFamily,
        first: &[u8],
        last: &[u8],
    ) -> Box<OrderedReader<'_>> {
        let direction = if first <= last {
            Direction::Forward
        } else {
            Direction::Backward
        };
        let start = first.min(last).to_vec();
        let end = [first.max(last), &[0]].concat();
        let counters = self.engine.scan_counters(family);
        counters.count_scan();
        let mut options = ReadOptions::default();
        if direction == Direction::Forward {
            options.set_readahead_size(ORDERED_READAHEAD_BYTES);
        }
        let mut pairs = self.iterator(family, &start, &end, options);
        Box::new(move |key| {
            let found = counters.measure(|| ordered_reader::find(&mut pairs, direction, key));
            match pairs.status() {
                Ok(()) => Ok(found),
                Err(error) => Err(self.engine.scan_error(family, (&start, &end), &error)),
            }
        })
    }

    fn take_disk_wait(&self) -> bool {
        self.has_waited.take()
    }

    fn prefetch(&self, family: ColumnFamily, key: &[u8]) {
        let family = self.engine.family(family);
        // The lookup is meant to fail at its first file read.
        files::prefetching(|| drop(self.snapshot.get_pinned_cf(family, key)));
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
