//! Remembers ranges that hold only deleted keys, so that repeated scans pass them in one step.
//!
//! The head of a queue lies behind everything that has ever been taken from it, until GC and compaction have run. Such a
//! range is a **gap**. Gaps exist only in memory, and forgetting one is always safe.
//!
//! # Rule
//!
//! A scan may skip a gap only if all three conditions hold:
//!
//! 1. Its snapshot has every write that the confirming scan's snapshot may have had. That includes every deletion on
//!    which the gap rests. An older snapshot may still have a deleted row, such as the lock of a committed transaction.
//! 2. Every put that the confirming scan may have missed has cut its key out of the gap before it reached the engine.
//! 3. It reads at or after the time of the gap's last [`Step::Deleted`](crate::Step::Deleted).
//!
//! ```text
//! scan 1   passes many deleted keys, and adds their range. From now on, a put cuts its key out of that range.
//!          A put that began earlier may be missing from the scan's snapshot, so the gap is only a suspicion.
//! scan 2   has a snapshot with all those earlier writes. It finds the keys still deleted, and confirms the gap.
//! scan 3   has a snapshot with all that scan 2 has seen, and skips the gap.
//! ```
//!
//! Writes are numbered to tell which of them a snapshot has. If none has begun since the snapshot of scan 1, that scan
//! confirms the gap itself.

mod snapshot;
mod table;
#[cfg(test)]
mod tests;
mod writes;

pub(crate) use table::rows_of;

use crate::pauses::{HandOver, Pauses};
use crate::{Operation, Snapshot};
use parking_lot::RwLock;
use snapshot::SkippingSnapshot;
use std::cell::Cell;
use table::Table;
use writes::{Writes, Writing};

/// The gaps of one engine, which must see all its writes.
pub(crate) struct Gaps {
    table: RwLock<Table>,
    writes: Writes,
    /// The number of rows from which a gap is worth keeping.
    rows_min: usize,
}

impl Gaps {
    pub(crate) fn new(rows_min: usize) -> Self {
        Self {
            table: RwLock::default(),
            writes: Writes::default(),
            rows_min,
        }
    }

    /// Cuts the keys of a batch out of the gaps. Call this before the batch reaches the engine, and keep the result
    /// until that has returned.
    pub(crate) fn begin_write(&self, operations: &[Operation]) -> Writing<'_> {
        // The number comes first, so that a gap which this check does not find yet is known to have missed the write.
        let writing = self.writes.begin();
        let is_affected = self.table.read().is_affected_by(operations);
        if is_affected {
            self.table.write().cut(operations, self.rows_min);
        }
        writing
    }

    /// The same for a change of unknown keys.
    pub(crate) fn begin_write_all(&self) -> Writing<'_> {
        let writing = self.writes.begin();
        *self.table.write() = Table::default();
        writing
    }

    /// Takes a snapshot whose scans find and skip gaps.
    pub(crate) fn snapshot<'a>(
        &'a self,
        pauses: &'a Pauses,
        take: impl FnOnce() -> Box<dyn Snapshot + 'a>,
    ) -> Box<dyn Snapshot + 'a> {
        // In the other order, a write could finish in between, and the snapshot would lack it.
        let has_writes_below = self.writes.finished_below();
        pauses.at(HandOver::BeforeSnapshot);
        let inner = take();
        pauses.at(HandOver::AfterSnapshot);
        // A write begins before it reaches the engine, so the snapshot has none that begins after this.
        let lacks_writes_from = self.writes.next();
        Box::new(SkippingSnapshot {
            inner,
            table: &self.table,
            writes: &self.writes,
            has_writes_below,
            lacks_writes_from,
            rows_min: self.rows_min,
            has_skipped_gap: Cell::new(false),
            pauses,
        })
    }
}
