//! A snapshot whose page scans skip known gaps, and report new ones.

use super::table::{DeadRange, Reader, Table, rows_of};
use super::writes::Writes;
use crate::pauses::{HandOver, Pauses};
use crate::{
    AFTER_EVERY_KEY, ColumnFamily, Direction, LONG_SKIP_ROWS, OrderedReader, PageScan, PageVisitor,
    Result, Snapshot, Step, TakenShortcuts, Visitor,
};
use bytes::Bytes;
use parking_lot::RwLock;
use std::cell::Cell;

/// A skip starts a new scan, which takes as long as this many rows.
const ROWS_PER_SKIP: usize = LONG_SKIP_ROWS / 4;
/// An engine does not count the tombstones of a long skip. This guess lets their gap survive some puts.
const ROWS_PER_LONG_SKIP: usize = 32 * LONG_SKIP_ROWS;

pub(super) struct SkippingSnapshot<'a> {
    pub(super) inner: Box<dyn Snapshot + 'a>,
    pub(super) table: &'a RwLock<Table>,
    pub(super) writes: &'a Writes,
    pub(super) has_writes_below: u64,
    pub(super) lacks_writes_from: u64,
    pub(super) rows_min: usize,
    /// True if a gap has been skipped since [`Snapshot::take_shortcuts`].
    pub(super) has_skipped_gap: Cell<bool>,
    pub(super) pauses: &'a Pauses,
}

/// What a scan has passed since its last live row.
#[derive(Default)]
struct Passed {
    /// That row, or `None` at the start of the scan.
    live: Option<Vec<u8>>,
    rows: usize,
    as_of: u64,
}

/// Returns the end of a scan as a key.
fn end_of<'a>(page: &PageScan<'a>) -> &'a [u8] {
    if page.end.is_empty() {
        &AFTER_EVERY_KEY
    } else {
        page.end
    }
}

impl SkippingSnapshot<'_> {
    fn reader(&self, page: &PageScan<'_>) -> Reader {
        Reader {
            family: page.family,
            has_writes_below: self.has_writes_below,
            lacks_writes_from: self.lacks_writes_from,
            as_of: page.as_of,
        }
    }

    /// Scans the rows between two gaps. Returns false if the visitor has ended the scan.
    fn scan_part(
        &self,
        page: &PageScan<'_>,
        part: &PageScan<'_>,
        passed: &mut Passed,
        visit: &mut PageVisitor<'_>,
    ) -> Result<bool> {
        if part.start >= end_of(part) {
            return Ok(true);
        }
        let mut goes_on = true;
        self.inner.scan_page(part, &mut |row, value| {
            if self.inner.take_long_skip() {
                passed.rows += ROWS_PER_LONG_SKIP;
            }
            let step = visit(row, value);
            match step {
                Step::Deleted(time) => {
                    passed.rows += 1;
                    passed.as_of = passed.as_of.max(time);
                }
                Step::Superseded => passed.rows += 1,
                // The visitor has not said what the last row is, so it must stay outside any gap.
                Step::Live | Step::Stop => {
                    self.report(page, passed, Some(row));
                    row.clone_into(passed.live.get_or_insert_default());
                    passed.rows = 0;
                    passed.as_of = 0;
                    goes_on = step == Step::Live;
                }
            }
            step
        })?;
        if self.inner.take_long_skip() {
            passed.rows += ROWS_PER_LONG_SKIP;
        }
        Ok(goes_on)
    }

    /// Adds the range up to the next live row, or up to the end of the scan, if that has cost enough.
    fn report(&self, page: &PageScan<'_>, passed: &Passed, next: Option<&[u8]>) {
        if passed.rows < self.rows_min {
            return;
        }
        let (below, above) = match page.direction {
            Direction::Forward => (passed.live.as_deref(), next),
            Direction::Backward => (next, passed.live.as_deref()),
        };
        let start = match below {
            Some(row) => rows_of(row, page.key_of).end,
            None => Bytes::copy_from_slice(page.start),
        };
        let end = match above {
            Some(row) => rows_of(row, page.key_of).start,
            None => Bytes::copy_from_slice(end_of(page)),
        };
        // A client may choose bounds that are longer than any key, and those would push all other gaps out.
        if start < end && start.len().max(end.len()) <= AFTER_EVERY_KEY.len() {
            let found = DeadRange {
                keys: start..end,
                rows: passed.rows,
                as_of: passed.as_of,
                key_of: page.key_of,
            };
            self.pauses.at(HandOver::Scan);
            let mut table = self.table.write();
            table.add(self.reader(page), &found, self.writes.next());
        }
    }
}

impl Snapshot for SkippingSnapshot<'_> {
    fn scan_page(&self, page: &PageScan<'_>, visit: &mut PageVisitor<'_>) -> Result<()> {
        let mut passed = Passed::default();
        let mut skipped: Option<DeadRange> = None;
        loop {
            let mut part = *page;
            match (&skipped, page.direction) {
                (Some(gap), Direction::Forward) => part.start = &gap.keys.end,
                (Some(gap), Direction::Backward) if gap.keys.start.is_empty() => break,
                (Some(gap), Direction::Backward) => part.end = &gap.keys.start,
                (None, _) => {}
            }
            if part.start >= end_of(&part) {
                break;
            }
            self.pauses.at(HandOver::Scan);
            let rest = part.start..end_of(&part);
            let gap = self
                .table
                .read()
                .next_skip(self.reader(page), rest, page.direction);
            match (&gap, page.direction) {
                // An empty end would be unbounded.
                (Some(gap), Direction::Forward) if gap.keys.start.is_empty() => {
                    part.start = end_of(&part)
                }
                (Some(gap), Direction::Forward) => part.end = &gap.keys.start,
                (Some(gap), Direction::Backward) => part.start = &gap.keys.end,
                (None, _) => {}
            }
            if !self.scan_part(page, &part, &mut passed, visit)? {
                return Ok(());
            }
            let Some(gap) = gap else {
                break;
            };
            passed.rows += ROWS_PER_SKIP;
            passed.as_of = passed.as_of.max(gap.as_of);
            self.has_skipped_gap.set(true);
            skipped = Some(gap);
        }
        self.report(page, &passed, None);
        Ok(())
    }

    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        self.inner.get(family, key)
    }

    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.inner.scan(family, start, end, direction, visit)
    }

    fn scan_plain(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.inner.scan_plain(family, start, end, direction, visit)
    }

    fn take_shortcuts(&self) -> TakenShortcuts {
        TakenShortcuts {
            has_skipped_gap: self.has_skipped_gap.take(),
            ..self.inner.take_shortcuts()
        }
    }

    fn ordered_reader(
        &self,
        family: ColumnFamily,
        first: &[u8],
        last: &[u8],
        count: usize,
    ) -> Box<OrderedReader<'_>> {
        self.inner.ordered_reader(family, first, last, count)
    }

    fn take_disk_wait(&self) -> bool {
        self.inner.take_disk_wait()
    }

    fn prefetch(&self, family: ColumnFamily, key: &[u8]) {
        self.inner.prefetch(family, key);
    }
}
