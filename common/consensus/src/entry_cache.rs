//! Caches the newest log entries, so that replication and apply rarely read the disk.
//!
//! Each group caches a contiguous suffix of its log, and all groups of a store share one byte
//! [`Budget`]. When it is exhausted, a group evicts its own oldest entries and then caches nothing;
//! reads fall back to the engine. Entries that are applied and fully replicated are released early.
//!
//! An entry may share the buffer of its network frame, but only its own bytes are counted.

use raft::eraftpb::Entry;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use yadkv_proto::id::Index;

const ENTRY_OVERHEAD_BYTES: usize = 96;

/// The memory limit shared by the caches of one store.
#[derive(Debug)]
pub(crate) struct Budget {
    used: AtomicUsize,
    /// The bytes of received entries that the next Ready will append.
    expected: AtomicUsize,
    max: usize,
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            used: AtomicUsize::new(0),
            expected: AtomicUsize::new(0),
            max: bytes_max,
        })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    fn take(&self, bytes: usize) -> bool {
        self.used
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
                used.checked_add(bytes).filter(|after| *after <= self.max)
            })
            .is_ok()
    }

    fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

#[derive(Debug)]
pub(crate) struct EntryCache {
    entries: VecDeque<Entry>,
    /// The index of the first entry, if any. Reading it from the entry would miss the CPU cache.
    first: u64,
    budget: Arc<Budget>,
    /// This group's part of [`Budget::expected`].
    expected: usize,
}

impl EntryCache {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self {
            entries: VecDeque::new(),
            first: 0,
            budget,
            expected: 0,
        }
    }

    /// Returns whether cached and expected entries take three quarters of the budget.
    pub(crate) fn is_nearly_full(&self) -> bool {
        let expected = self.budget.expected.load(Ordering::Relaxed);
        self.budget.used() + expected >= self.budget.max / 4 * 3
    }

    /// Announces bytes for the next [`Self::append`]. One Ready iteration may bring megabytes for
    /// hundreds of groups.
    pub(crate) fn expect(&mut self, bytes: usize) {
        self.expected += bytes;
        self.budget.expected.fetch_add(bytes, Ordering::Relaxed);
    }

    fn clear_expected(&mut self) {
        if self.expected > 0 {
            let bytes = std::mem::take(&mut self.expected);
            self.budget.expected.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    pub(crate) fn first(&self) -> Option<Index> {
        (!self.entries.is_empty()).then_some(Index(self.first))
    }

    pub(crate) fn get(&self, index: Index) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.first()?.0)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Iterates over the cached entries from `index` on.
    pub(crate) fn from(&self, index: Index) -> impl Iterator<Item = &Entry> {
        let offset = self
            .first()
            .map_or(0, |first| index.0.saturating_sub(first.0));
        self.entries
            .iter()
            .skip(usize::try_from(offset).unwrap_or(usize::MAX))
    }

    /// Adds the new end of the log, replacing any conflicting suffix.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) {
        self.clear_expected();
        let Some(start) = entries.first().map(|entry| entry.index) else {
            return;
        };
        while !self.entries.is_empty() && self.end() > start {
            self.drop_back();
        }
        if self.end() != start {
            self.clear();
        }
        for entry in entries {
            self.push(entry);
        }
    }

    /// Evicts the entries up to `index`.
    pub(crate) fn release(&mut self, index: Index) {
        while self.first().is_some_and(|first| first <= index) {
            self.drop_front();
        }
    }

    pub(crate) fn clear(&mut self) {
        while !self.entries.is_empty() {
            self.drop_front();
        }
    }

    /// Returns the index after the last entry.
    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    fn push(&mut self, entry: Entry) {
        let bytes = cost(&entry);
        while !self.budget.take(bytes) {
            if self.entries.is_empty() {
                return;
            }
            self.drop_front();
        }
        if self.entries.is_empty() {
            self.first = entry.index;
        }
        self.entries.push_back(entry);
    }

    fn drop_front(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.first += 1;
            self.budget.release(cost(&entry));
        }
    }

    fn drop_back(&mut self) {
        if let Some(entry) = self.entries.pop_back() {
            self.budget.release(cost(&entry));
        }
    }
}

impl Drop for EntryCache {
    fn drop(&mut self) {
        self.clear_expected();
        self.clear();
    }
}

fn cost(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(range: std::ops::Range<u64>, term: u64) -> Vec<Entry> {
        range
            .map(|index| Entry {
                index,
                term,
                data: vec![0; 100 - ENTRY_OVERHEAD_BYTES].into(),
                ..Entry::default()
            })
            .collect()
    }

    fn held(cache: &EntryCache) -> Vec<(u64, u64)> {
        cache
            .entries
            .iter()
            .map(|entry| (entry.index, entry.term))
            .collect()
    }

    #[test]
    fn a_conflicting_suffix_is_replaced() {
        let mut cache = EntryCache::new(Budget::new(1000));
        cache.append(entries(6..10, 6));
        cache.append(entries(8..9, 7));
        assert_eq!(held(&cache), [(6, 6), (7, 6), (8, 7)]);
        assert_eq!(cache.get(Index(8)).map(|entry| entry.term), Some(7));
        assert_eq!(cache.from(Index(7)).count(), 2);
    }

    #[test]
    fn the_oldest_entries_are_evicted_at_the_budget() {
        let budget = Budget::new(300);
        let mut cache = EntryCache::new(Arc::clone(&budget));
        cache.append(entries(6..11, 6));
        assert_eq!(held(&cache), [(8, 6), (9, 6), (10, 6)]);
        let mut other = EntryCache::new(Arc::clone(&budget));
        other.append(entries(6..8, 6));
        assert!(held(&other).is_empty());
        cache.release(Index(9));
        assert_eq!(budget.used(), 100);
        drop(cache);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_gap_empties_the_cache() {
        let mut cache = EntryCache::new(Budget::new(200));
        cache.append(entries(6..7, 6));
        cache.append(entries(9..10, 6));
        assert_eq!(held(&cache), [(9, 6)]);
    }
}
