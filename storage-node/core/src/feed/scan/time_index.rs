//! Sorts the changes that a catch-up has found by timestamp and key, without their values.
//!
//! If the index outgrows its memory, it forgets the newest changes, and ignores all from that **horizon**
//! on. Another pass then finds those.

use yadkv_proto::ts::Ts;

/// The memory of an entry apart from its key, including the spare capacity of the list.
const ENTRY_BYTES: usize = 64;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) ts: Ts,
    /// The changed key, or the start of a deleted range.
    pub(super) key: Box<[u8]>,
    pub(super) is_range_deletion: bool,
    /// The position of the entry's span in its catch-up.
    pub(super) member: u32,
}

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.key.len()
    }
}

#[derive(Default)]
pub(super) struct TimeIndex {
    /// Newest first, once they are sorted.
    entries: Vec<Entry>,
    is_sorted: bool,
    bytes: usize,
    /// The oldest change that was left out.
    horizon: Option<Entry>,
}

impl TimeIndex {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the timestamp of the oldest change that was left out.
    pub(super) fn horizon(&self) -> Option<Ts> {
        self.horizon.as_ref().map(|entry| entry.ts)
    }

    /// Returns whether a change lies before the horizon.
    pub(super) fn admits(&self, ts: Ts, key: &[u8]) -> bool {
        let horizon = self.horizon.as_ref();
        horizon.is_none_or(|horizon| (ts, key) < (horizon.ts, &*horizon.key))
    }

    /// Adds a change that the index [admits](Self::admits). At least one entry stays, whatever the limit.
    pub(super) fn add(&mut self, entry: Entry, bytes_max: usize) {
        self.bytes += entry.bytes();
        self.entries.push(entry);
        self.is_sorted = false;
        if self.bytes > bytes_max && self.entries.len() > 1 {
            // Dropping a quarter at once keeps the cost per entry constant.
            let kept = self.entries.len() * 3 / 4;
            self.entries.select_nth_unstable(kept);
            let dropped = self.entries.split_off(kept);
            self.bytes -= dropped.iter().map(Entry::bytes).sum::<usize>();
            // The selection has put the oldest dropped entry first. With any later horizon, the next pass would
            // skip a dropped change.
            self.horizon = dropped.into_iter().next();
        }
    }

    /// Returns the timestamp of the oldest change that is left, in the index or beyond it.
    pub(super) fn next_ts(&mut self) -> Option<Ts> {
        self.sort();
        // An empty index with a horizon is not the end. Returning `None` would let the spans go live without the
        // changes that were left out.
        self.entries.last().map(|entry| entry.ts).or(self.horizon())
    }

    /// Removes the oldest entry.
    pub(super) fn pop(&mut self) -> Option<Entry> {
        self.sort();
        let entry = self.entries.pop()?;
        self.bytes -= entry.bytes();
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to_fit();
        }
        Some(entry)
    }

    fn sort(&mut self) {
        if !self.is_sorted {
            self.entries.sort_unstable_by(|left, right| right.cmp(left));
            self.is_sorted = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn passes_return_every_change_once_and_in_order(
            changes in prop::collection::hash_set((0..20_u64, any::<[u8; 1]>()), 0..200),
            bytes_max in 0..3000_usize,
        ) {
            let mut returned: Vec<(u64, [u8; 1])> = Vec::new();
            loop {
                let mut index = TimeIndex::default();
                for (ts, key) in &changes {
                    if Some(&(*ts, *key)) > returned.last() && index.admits(Ts(*ts), key) {
                        let entry = Entry { ts: Ts(*ts), key: key[..].into(), is_range_deletion: false, member: 0 };
                        index.add(entry, bytes_max);
                        prop_assert!(index.bytes() <= bytes_max.max(ENTRY_BYTES + 1));
                    }
                }
                while let Some(entry) = index.pop() {
                    returned.push((entry.ts.0, [entry.key[0]]));
                }
                if index.horizon().is_none() {
                    break;
                }
            }
            prop_assert_eq!(returned, Vec::from_iter(BTreeSet::from_iter(changes)));
        }
    }
}
