//! A snapshot that compares its page scans, ordered lookups and latest versions with plain reads.

use super::{Comparisons, RowFormat, Shortcut};
use crate::{
    ColumnFamily, Direction, OrderedReader, PageScan, PageVisitor, Result, Snapshot, Step, Visitor,
};
use bytes::Bytes;
use std::ops::ControlFlow;

/// The number of a scan's rows that are kept for the comparison. Further ones are not compared.
const ROWS_MAX: usize = 4096;

pub(super) struct ComparedSnapshot<'a> {
    pub(super) inner: Box<dyn Snapshot + 'a>,
    pub(super) comparisons: &'a Comparisons,
}

#[derive(PartialEq, Eq)]
struct Row {
    name: Vec<u8>,
    checksum: u32,
    can_expire: bool,
}

/// The rows of a scan, without the keys that were deleted by its time. Only those may be skipped.
struct LiveRows<'a> {
    page: PageScan<'a>,
    format: RowFormat,
    rows: Vec<Row>,
    /// The last row of the scan so far, whether or not its key is deleted.
    last: Option<Vec<u8>>,
    /// The place in `rows` at which that key begins.
    key_start: usize,
    is_key_deleted: bool,
}

impl<'a> LiveRows<'a> {
    fn new(page: PageScan<'a>, format: RowFormat) -> Self {
        Self {
            page,
            format,
            rows: Vec::new(),
            last: None,
            key_start: 0,
            is_key_deleted: false,
        }
    }

    fn push(&mut self, row: &[u8], value: &[u8]) {
        let key_of = self.page.key_of.unwrap_or(|row| row);
        let key = key_of(row);
        if self.last.as_deref().map(key_of) != Some(key) {
            self.key_start = self.rows.len();
            self.is_key_deleted = false;
        }
        row.clone_into(self.last.get_or_insert_default());
        let deleted_at = (self.format.deleted_at)(self.page.family, value);
        // The row without a suffix decides for its whole key. A backward scan meets it last.
        if key == row && deleted_at.is_some_and(|time| time <= self.page.as_of) {
            self.is_key_deleted = true;
            self.rows.truncate(self.key_start);
        }
        if !self.is_key_deleted {
            self.rows.push(Row {
                name: row.to_vec(),
                checksum: crc32fast::hash(value),
                can_expire: deleted_at.is_some(),
            });
        }
    }
}

impl ComparedSnapshot<'_> {
    /// Repeats a page scan the plain way. Unless it `is_whole`, the plain scan ends at the last row that it has found.
    fn compare_page(&self, found: &mut LiveRows<'_>, is_whole: bool) -> Result<()> {
        let page = found.page;
        let until = found.last.as_deref().filter(|_| !is_whole);
        let mut plain = LiveRows::new(page, found.format);
        let visit = &mut |row: &[u8], value: &[u8]| {
            let is_beyond = until.is_some_and(|until| match page.direction {
                Direction::Forward => row > until,
                Direction::Backward => row < until,
            });
            if is_beyond {
                return ControlFlow::Break(());
            }
            plain.push(row, value);
            if until == Some(row) {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        };
        self.inner
            .scan_plain(page.family, page.start, page.end, page.direction, visit)?;
        if found.rows != plain.rows {
            // A compaction may have dropped an expired row from the snapshot since the page scan.
            found
                .rows
                .retain(|row| !row.can_expire || plain.rows.contains(row));
        }
        if found.rows != plain.rows {
            let pairs = found.rows.iter().zip(&plain.rows);
            let place = pairs.take_while(|(found, plain)| found == plain).count();
            let name = |rows: &[Row]| match rows.get(place) {
                Some(row) => format!("the row {}", row.name.escape_ascii()),
                None => "no further row".to_owned(),
            };
            self.comparisons.report(format_args!(
                "a {:?} scan of {:?} at {} gives {}, and the plain scan {}",
                page.direction,
                page.family,
                page.as_of,
                name(&found.rows),
                name(&plain.rows),
            ));
        }
        Ok(())
    }
}

impl Snapshot for ComparedSnapshot<'_> {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        let found = self.inner.get(family, key)?;
        if self.comparisons.samples_latest(family, key) {
            self.comparisons.compare_latest(&*self.inner, key);
        }
        Ok(found)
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

    fn scan_page(&self, page: &PageScan<'_>, visit: &mut PageVisitor<'_>) -> Result<()> {
        let comparisons = self.comparisons;
        let mut found = LiveRows::new(*page, comparisons.format);
        let mut is_whole = true;
        self.inner.scan_page(page, &mut |row, value| {
            if is_whole {
                found.push(row, value);
            }
            let step = visit(row, value);
            is_whole &= step != Step::Stop && found.rows.len() < ROWS_MAX;
            step
        })?;
        let taken = self.inner.take_shortcuts();
        let mut compare = || {
            if self.compare_page(&mut found, is_whole).is_err() {
                return;
            }
            if taken.has_skipped_gap {
                comparisons.record(Shortcut::Gap);
            }
            if taken.has_planned_read {
                comparisons.record(Shortcut::PlannedRead);
            }
        };
        if taken.has_skipped_gap {
            comparisons.pace.run_if_due(&mut compare);
        } else if taken.has_planned_read {
            compare();
        }
        Ok(())
    }

    fn ordered_reader(
        &self,
        family: ColumnFamily,
        first: &[u8],
        last: &[u8],
        count: usize,
    ) -> Box<OrderedReader<'_>> {
        let mut reader = self.inner.ordered_reader(family, first, last, count);
        Box::new(move |key| {
            let found = reader(key)?;
            let taken = self.inner.take_shortcuts();
            if let Ok(plain) = self.inner.get(family, key) {
                let shortcut = Shortcut::PlannedRead;
                self.comparisons.compare_values(
                    shortcut,
                    family,
                    key,
                    found.as_ref(),
                    plain.as_ref(),
                );
                if taken.has_planned_read {
                    self.comparisons.record(shortcut);
                }
            }
            Ok(found)
        })
    }

    fn take_disk_wait(&self) -> bool {
        self.inner.take_disk_wait()
    }

    fn prefetch(&self, family: ColumnFamily, key: &[u8]) {
        self.inner.prefetch(family, key);
    }
}
