//! Snapshots and scans.

use super::files::{self, FileReads, Plan, Reading};
use super::{Rocks, ordered_reader};
use crate::{
    ColumnFamily, Direction, LONG_SKIP_ROWS, OrderedReader, PageScan, PageVisitor, Result,
    Snapshot, Step, TakenShortcuts, Visitor,
};
use bytes::Bytes;
use rocksdb::{DBRawIterator, ErrorKind, ReadOptions};
use self_cell::self_cell;
use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A scan renews its iterator after this many bytes. An iterator pins the memtables and files that
/// existed at its creation, so a long scan would otherwise exceed the memtable budget.
const ITERATOR_BYTES_MAX: usize = 16 << 20;

/// The keys `[start, end)` of a column family, in the order of a scan. An empty end is unbounded.
struct Range<'a> {
    family: ColumnFamily,
    start: &'a [u8],
    end: &'a [u8],
    direction: Direction,
    /// True if its blocks are added to the block cache.
    fills_cache: bool,
}

impl Range<'_> {
    fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start >= self.end
    }
}

pub(super) struct View<'a> {
    engine: &'a Rocks,
    snapshot: rocksdb::Snapshot<'a>,
    /// True if scans add blocks to the block cache.
    fills_cache: bool,
    has_waited: Cell<bool>,
    has_skipped: Cell<bool>,
    has_planned_read: Cell<bool>,
}

impl<'a> View<'a> {
    pub(super) fn new(engine: &'a Rocks, fills_cache: bool) -> Self {
        Self {
            engine,
            snapshot: engine.db.snapshot(),
            fills_cache,
            has_waited: Cell::new(false),
            has_skipped: Cell::new(false),
            has_planned_read: Cell::new(false),
        }
    }

    /// Returns an iterator at the first pair of the range, or else at `from`. With `stops_at_long_skip`, it fails
    /// instead of making a long skip.
    fn seek(
        &self,
        range: &Range<'_>,
        from: Option<&[u8]>,
        stops_at_long_skip: bool,
    ) -> DBRawIterator<'_> {
        let mut options = ReadOptions::default();
        options.fill_cache(range.fills_cache);
        options.set_total_order_seek(true);
        options.set_iterate_lower_bound(range.start);
        if !range.end.is_empty() {
            options.set_iterate_upper_bound(range.end);
        }
        if stops_at_long_skip {
            options.set_max_skippable_internal_keys(LONG_SKIP_ROWS as u64);
        }
        let family = self.engine.family(range.family);
        let mut pairs = self.snapshot.raw_iterator_cf_opt(family, options);
        match (range.direction, from) {
            (Direction::Forward, None) => pairs.seek_to_first(),
            (Direction::Backward, None) => pairs.seek_to_last(),
            (Direction::Forward, Some(key)) => pairs.seek(key),
            (Direction::Backward, Some(key)) => pairs.seek_for_prev(key),
        }
        pairs
    }

    fn plan(&self, range: &Range<'_>, keys: usize) -> Plan<'_> {
        let reading = Reading {
            direction: range.direction,
            is_direct: self.engine.scans_directly.load(Ordering::Relaxed),
            alignment: self.engine.read_alignment as u64,
        };
        let files = &self.engine.scan_counters(range.family).files;
        Plan::new(files, keys, reading)
    }

    fn note_reads(&self, plan: &Plan<'_>) {
        if plan.has_read() {
            self.has_planned_read.set(true);
        }
    }

    /// Visits a range. A scan with a plan also notes its first long skip.
    fn visit_range(
        &self,
        range: &Range<'_>,
        plan: Option<&Plan<'_>>,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let step = match range.direction {
            Direction::Forward => DBRawIterator::next,
            Direction::Backward => DBRawIterator::prev,
        };
        let mut stops_at_long_skip = plan.is_some();
        let mut visited: Option<Vec<u8>> = None;
        loop {
            let seek = || self.seek(range, visited.as_deref(), stops_at_long_skip);
            let mut pairs = match plan {
                Some(plan) => plan.position(seek),
                None => seek(),
            };
            if visited.is_some() && pairs.key() == visited.as_deref() {
                step(&mut pairs);
            }
            let mut bytes = 0;
            while let Some((key, value)) = pairs.item()
                && bytes < ITERATOR_BYTES_MAX
            {
                if visit(key, value) == ControlFlow::Break(()) {
                    return Ok(());
                }
                bytes += key.len() + value.len();
                key.clone_into(visited.get_or_insert_default());
                step(&mut pairs);
            }
            match pairs.status() {
                Ok(()) if pairs.valid() => {}
                Ok(()) => return Ok(()),
                Err(error) if stops_at_long_skip && error.kind() == ErrorKind::Incomplete => {
                    stops_at_long_skip = false;
                    self.has_skipped.set(true);
                }
                Err(error) => {
                    return Err(self.engine.scan_error(
                        range.family,
                        (range.start, range.end),
                        &error,
                    ));
                }
            }
        }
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
        if !self.fills_cache {
            return self.scan_plain(family, start, end, direction, visit);
        }
        let range = Range {
            family,
            start,
            end,
            direction,
            fills_cache: true,
        };
        if range.is_empty() {
            return Ok(());
        }
        let counters = self.engine.scan_counters(family);
        counters.count_scan();
        counters.measure(|| self.visit_range(&range, None, visit))
    }

    fn scan_plain(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let range = Range {
            family,
            start,
            end,
            direction,
            fills_cache: false,
        };
        if range.is_empty() {
            return Ok(());
        }
        self.visit_range(&range, None, visit)
    }

    fn scan_page(&self, page: &PageScan<'_>, visit: &mut PageVisitor<'_>) -> Result<()> {
        let range = Range {
            family: page.family,
            start: page.start,
            end: page.end,
            direction: page.direction,
            fills_cache: self.fills_cache,
        };
        if range.is_empty() {
            return Ok(());
        }
        let visit = &mut |key: &[u8], value: &[u8]| match visit(key, value) {
            Step::Stop => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        };
        let plan = self.plan(&range, page.keys);
        let counters = self.engine.scan_counters(page.family);
        counters.count_scan();
        let scan = || self.visit_range(&range, Some(&plan), visit);
        let scanned = counters.measure(|| files::following(&plan, scan));
        self.note_reads(&plan);
        scanned
    }

    fn take_long_skip(&self) -> bool {
        self.has_skipped.take()
    }

    fn take_shortcuts(&self) -> TakenShortcuts {
        TakenShortcuts {
            has_skipped_gap: false,
            has_planned_read: self.has_planned_read.take(),
        }
    }

    fn ordered_reader(
        &self,
        family: ColumnFamily,
        first: &[u8],
        last: &[u8],
        count: usize,
    ) -> Box<OrderedReader<'_>> {
        let direction = if first <= last {
            Direction::Forward
        } else {
            Direction::Backward
        };
        let start = first.min(last).to_vec();
        let end = [first.max(last), &[0]].concat();
        let range = Range {
            family,
            start: &start,
            end: &end,
            direction,
            fills_cache: self.fills_cache,
        };
        let plan = self.plan(&range, count);
        let counters = self.engine.scan_counters(family);
        counters.count_scan();
        let position = || plan.position(|| self.seek(&range, None, false));
        let mut pairs = counters.measure(|| files::following(&plan, position));
        Box::new(move |key| {
            let find = || ordered_reader::find(&mut pairs, direction, key);
            let found = counters.measure(|| files::following(&plan, find));
            self.note_reads(&plan);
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
