//! Allocates unique ids for stores, regions and peers.
//!
//! The leader reserves a batch of ids by raising a replicated bound, and serves them from memory.
//! Each leader starts at the bound that it reads after applying an entry of its own term, skipping
//! the rest of its predecessor's batch. It only returns ids below a bound that it has raised and
//! applied itself, so no id repeats.

use std::ops::Range;

/// The number of spare ids in each reservation. A smaller batch needs more log entries; a larger
/// one wastes more ids per failover.
pub const BATCH_SIZE: u64 = 1000;
/// The limit on ids per request.
pub const COUNT_MAX: u64 = 100_000;

/// The id allocator of one leader term.
#[derive(Debug)]
pub struct IdAllocator {
    /// The first id of this term.
    first: u64,
    next: u64,
    /// The applied bound, exclusive.
    bound: u64,
    /// The proposed bound, at least `bound`.
    proposed: u64,
}

impl IdAllocator {
    /// Creates an allocator that starts at the replicated `bound`.
    pub fn new(bound: u64) -> Self {
        let next = bound.max(1);
        Self {
            first: next,
            next,
            bound: next,
            proposed: next,
        }
    }

    // ANCHOR: ids
    /// Allocates `count` consecutive ids. Returns `None` if the bound must be raised first.
    pub fn allocate(&mut self, count: u64) -> Option<Range<u64>> {
        let end = self.next.checked_add(count)?;
        if end > self.bound {
            return None;
        }
        let ids = self.next..end;
        self.next = end;
        Some(ids)
    }

    /// Returns the next id without allocating it.
    pub fn peek(&self) -> Option<u64> {
        (self.next < self.bound).then_some(self.next)
    }

    /// Returns the bound to propose for `count` more ids, unless a sufficient one is in flight.
    pub fn next_bound(&mut self, count: u64) -> Option<u64> {
        let need = self.next.saturating_add(count);
        if self.proposed >= need {
            return None;
        }
        self.proposed = need.saturating_add(BATCH_SIZE);
        Some(self.proposed)
    }

    // ANCHOR_END: ids
    /// Returns whether an id will not be allocated any more.
    pub fn is_used(&self, id: u64) -> bool {
        id < self.next
    }

    pub fn is_of_earlier_term(&self, id: u64) -> bool {
        id < self.first
    }

    /// Records that a higher bound was applied.
    pub fn on_bound_applied(&mut self, bound: u64) {
        self.bound = self.bound.max(bound);
        self.proposed = self.proposed.max(bound);
    }

    /// Records that the proposal did not enter the log.
    pub fn on_bound_dropped(&mut self) {
        self.proposed = self.bound;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_unique_and_start_at_one() {
        let mut first = IdAllocator::new(0);
        assert_eq!(first.allocate(1), None);
        assert_eq!(first.next_bound(2), Some(1003));
        assert_eq!(first.next_bound(2), None);
        first.on_bound_applied(1003);
        assert_eq!(first.allocate(2), Some(1..3));
        assert_eq!(first.allocate(1001), None);
        let mut second = IdAllocator::new(1003);
        assert_eq!(second.next_bound(1), Some(2004));
        second.on_bound_applied(2004);
        assert_eq!(second.allocate(1), Some(1003..1004));
    }
}
