//! The snapshots of a simulated disk.

use super::corruption::{Corruption, check_key, check_range};
use super::tombstones::Tombstones;
use super::{Disk, Map, bounds, successor};
use crate::{ColumnFamily, Direction, PageScan, PageVisitor, Result, Snapshot, Step, Visitor};
use bytes::Bytes;
use std::cell::Cell;
use std::ops::{Bound, ControlFlow};

/// A snapshot of the persistent maps.
pub(super) struct View {
    families: Vec<Map>,
    corruptions: Vec<Corruption>,
    tombstones: Option<Tombstones>,
    has_skipped: Cell<bool>,
}

impl View {
    pub(super) fn of(disk: &Disk) -> Self {
        Self {
            families: disk.visible.clone(),
            corruptions: disk.corruptions.clone(),
            tombstones: disk.tombstones.clone(),
            has_skipped: Cell::new(false),
        }
    }

    pub(super) fn family(&self, family: ColumnFamily) -> &Map {
        self.families
            .get(usize::from(family.0))
            .expect("the engine was opened with this column family")
    }

    /// Notes the tombstones that a page scan passes from one row to the next. `None` stands for an end of the scan.
    fn pass(&self, page: &PageScan<'_>, from: Option<&[u8]>, to: Option<&[u8]>) {
        let Some(tombstones) = &self.tombstones else {
            return;
        };
        let (below, above) = match page.direction {
            Direction::Forward => (from, to),
            Direction::Backward => (to, from),
        };
        // Nothing lies below the empty key, which as an end would be unbounded.
        if above.is_some_and(<[u8]>::is_empty) {
            return;
        }
        let after_row = below.map(successor);
        let start = after_row.as_deref().unwrap_or(page.start);
        if tombstones.is_long_skip(page.family, start, above.unwrap_or(page.end)) {
            self.has_skipped.set(true);
        }
    }
}

impl Snapshot for View {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        check_key(&self.corruptions, family, key)?;
        Ok(self.family(family).get(key).cloned())
    }

    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let Some(bounds) = bounds(start, end) else {
            return Ok(());
        };
        let mut pairs = self.family(family).range::<_, [u8]>(bounds);
        // The range that remains to be scanned.
        let mut low = start;
        let mut high = bounds.1;
        loop {
            let next = match direction {
                Direction::Forward => pairs.next(),
                Direction::Backward => pairs.next_back(),
            };
            let Some((key, value)) = next else {
                return check_range(&self.corruptions, family, low, high);
            };
            match direction {
                Direction::Forward => {
                    check_range(&self.corruptions, family, low, Bound::Included(key))?
                }
                Direction::Backward => check_range(&self.corruptions, family, key, high)?,
            }
            if visit(key, value) == ControlFlow::Break(()) {
                return Ok(());
            }
            match direction {
                Direction::Forward => low = key,
                Direction::Backward => high = Bound::Included(key),
            }
        }
    }

    fn scan_page(&self, page: &PageScan<'_>, visit: &mut PageVisitor<'_>) -> Result<()> {
        let mut last_row: Option<Vec<u8>> = None;
        let mut is_stopped = false;
        self.scan(
            page.family,
            page.start,
            page.end,
            page.direction,
            &mut |row, value| {
                self.pass(page, last_row.as_deref(), Some(row));
                row.clone_into(last_row.get_or_insert_default());
                is_stopped = visit(row, value) == Step::Stop;
                if is_stopped {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            },
        )?;
        if !is_stopped {
            self.pass(page, last_row.as_deref(), None);
        }
        Ok(())
    }

    fn take_long_skip(&self) -> bool {
        self.has_skipped.take()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::memory::Memory;
    use crate::{Durability, Engine, LogEngine, WriteBatch};

    const FAMILY: ColumnFamily = ColumnFamily(0);

    /// Returns the rows of a page scan, with a `~` for each long skip.
    fn page(snapshot: &dyn Snapshot, direction: Direction) -> String {
        let page = PageScan {
            family: FAMILY,
            start: b"",
            end: b"",
            direction,
            keys: 10,
            as_of: 0,
            key_of: None,
        };
        let skip = || if snapshot.take_long_skip() { "~" } else { "" };
        let mut seen = String::new();
        let visit = &mut |row: &[u8], _: &[u8]| {
            seen.push_str(skip());
            seen.push(char::from(row[0]));
            Step::Live
        };
        snapshot.scan_page(&page, visit).unwrap();
        seen + skip()
    }

    #[test]
    fn enough_tombstones_between_two_rows_make_a_long_skip() {
        let engine = Memory::new(1);
        engine.keep_tombstones(2);
        let mut batch = WriteBatch::new();
        for key in ["a", "d", "f"] {
            batch.put(FAMILY, key, "");
        }
        engine.write(batch, Durability::Buffered).unwrap();
        let before = engine.snapshot();
        let mut batch = WriteBatch::new();
        for key in ["b", "c", "e", "g", "h"] {
            batch.delete(FAMILY, key);
        }
        engine.write(batch, Durability::Buffered).unwrap();
        assert_eq!(page(&*engine.snapshot(), Direction::Forward), "a~df~");
        assert_eq!(page(&*engine.snapshot(), Direction::Backward), "~fd~a");
        assert_eq!(page(&*before, Direction::Forward), "adf");
    }
}
