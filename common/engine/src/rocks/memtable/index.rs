//! The lazily sorted index of one memtable.
//!
//! [`Index::insert`] appends to an unsorted list. On the next read, or when the list is full, the
//! list is sorted and merged into the leaves of a tree, with one lookup per affected leaf. The
//! sorting thread, which may be a reader, blocks all others while it merges up to [`UNSORTED_MAX`]
//! entries.
//!
//! Leaves are copy-on-write and never empty. A [`Cursor`] holds no lock, and sees each leaf as it
//! was when the cursor reached it. A seek and the steps after it find every entry that was inserted
//! before the seek.

use super::entry::Entry;
use crate::{Direction, prefetch};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

/// The maximum number of unsorted entries, which take a few milliseconds to merge. In a smaller
/// batch, fewer entries would share the cache miss on each leaf.
pub(super) const UNSORTED_MAX: usize = 16_384;

/// The maximum number of entries per leaf. In a larger leaf, a single insertion would shift more
/// entries.
const LEAF_MAX: usize = 64;

/// The average index memory per entry, given that leaves are at least half full.
pub(super) const ENTRY_BYTES: usize = 64;

/// The number of steps ahead at which a cursor prefetches an entry's key and its value.
const KEY_AHEAD: isize = 8;
const VALUE_AHEAD: isize = 3;
/// The maximum number of bytes to prefetch per entry. The hardware prefetcher handles the rest.
const PREFETCHED_BYTES: usize = 2048;

/// Sorted entries. A leaf that a cursor holds is copied before it is modified.
type Leaf<'a> = Arc<Vec<Entry<'a>>>;

#[derive(Default)]
pub(super) struct Index<'a>(RwLock<Entries<'a>>);

#[derive(Default)]
struct Entries<'a> {
    /// The leaves, keyed by their last entry.
    leaves: BTreeMap<Entry<'a>, Leaf<'a>>,
    unsorted: Vec<Entry<'a>>,
    /// The first entry inserted. See [`Entry::new`].
    pivot: Option<&'a [u8]>,
}

impl<'a> Entries<'a> {
    fn sort(&mut self) {
        let Self {
            leaves, unsorted, ..
        } = self;
        // The stable sort takes advantage of runs that are already sorted.
        unsorted.sort();
        let mut rest = &unsorted[..];
        while let Some(first) = rest.first() {
            let Some((last, leaf)) = leaves.range_mut(first..).next() else {
                // The remaining entries come after all existing leaves.
                let before = leaves
                    .pop_last()
                    .map_or_else(Leaf::default, |(_, leaf)| leaf);
                leaves.extend(split_into_leaves(&[&before[..], rest].concat()));
                break;
            };
            let own;
            (own, rest) = rest.split_at(rest.iter().take_while(|new| *new <= last).count());
            merge(Arc::make_mut(leaf), own);
            if leaf.len() > LEAF_MAX {
                // The last part has the same key as the old leaf and replaces it.
                let whole = leaf.clone();
                leaves.extend(split_into_leaves(&whole));
            }
        }
        unsorted.clear();
    }

    /// Finds the first entry from a bound in the given direction.
    fn nearest(&self, from: Bound<&Entry<'a>>, direction: Direction) -> Option<Position<'a>> {
        let position = |leaf: &Leaf<'a>, at| Position {
            leaf: leaf.clone(),
            at,
        };
        let at_last = |(_, leaf): (_, &Leaf<'a>)| position(leaf, leaf.len() - 1);
        let (Included(target) | Excluded(target)) = from else {
            return match direction {
                Direction::Forward => self.leaves.values().next().map(|leaf| position(leaf, 0)),
                Direction::Backward => self.leaves.last_key_value().map(at_last),
            };
        };
        // Both directions search for one partition point, with the target either before or after
        // it.
        let is_before = (direction == Direction::Forward) == matches!(from, Excluded(_));
        let (before, after) = match is_before {
            true => (Included(target), Excluded(target)),
            false => (Excluded(target), Included(target)),
        };
        let next = self.leaves.range((after, Unbounded)).next();
        let next = next.map(|(_, leaf)| {
            let lies_before = |entry: &Entry<'a>| match is_before {
                true => entry <= target,
                false => entry < target,
            };
            (leaf, leaf.partition_point(lies_before))
        });
        match (direction, next) {
            (Direction::Forward, next) => next.map(|(leaf, at)| position(leaf, at)),
            (Direction::Backward, Some((leaf, at @ 1..))) => Some(position(leaf, at - 1)),
            (Direction::Backward, _) => {
                let mut earlier = self.leaves.range((Unbounded, before));
                earlier.next_back().map(at_last)
            }
        }
    }
}

/// Merges sorted entries into a leaf from the back, so that no entry moves twice.
fn merge<'a>(leaf: &mut Vec<Entry<'a>>, new: &[Entry<'a>]) {
    let mut end = leaf.len();
    leaf.extend_from_slice(new);
    for (others, entry) in new.iter().enumerate().rev() {
        let at = leaf[..end].partition_point(|old| old < entry);
        leaf.copy_within(at..end, at + others + 1);
        leaf[at + others] = *entry;
        end = at;
    }
}

/// Distributes entries evenly over as few leaves as possible.
fn split_into_leaves<'a>(entries: &[Entry<'a>]) -> impl Iterator<Item = (Entry<'a>, Leaf<'a>)> {
    let each = entries.len().div_ceil(entries.len().div_ceil(LEAF_MAX));
    entries.chunks(each).map(|part| {
        let mut leaf = Vec::with_capacity(LEAF_MAX);
        leaf.extend_from_slice(part);
        (part[part.len() - 1], Arc::new(leaf))
    })
}

impl<'a> Index<'a> {
    pub(super) fn insert(&self, bytes: &'a [u8]) {
        let mut entries = self.0.write();
        let entry = Entry::new(bytes, entries.pivot.get_or_insert(bytes));
        entries.unsorted.push(entry);
        if entries.unsorted.len() == UNSORTED_MAX {
            entries.sort();
        }
    }

    fn sorted(&self) -> RwLockReadGuard<'_, Entries<'a>> {
        let entries = self.0.read();
        if entries.unsorted.is_empty() {
            return entries;
        }
        drop(entries);
        let mut entries = self.0.write();
        entries.sort();
        RwLockWriteGuard::downgrade(entries)
    }
}

struct Position<'a> {
    leaf: Leaf<'a>,
    at: usize,
}

impl<'a> Position<'a> {
    /// Returns the entry at a relative offset within this leaf.
    fn peek(&self, by: isize) -> Option<&Entry<'a>> {
        self.leaf.get(self.at.checked_add_signed(by)?)
    }

    /// Prefetches the entries for the next steps of size `by`.
    fn prefetch(&self, by: isize) {
        if let Some(later) = self.peek(by * KEY_AHEAD) {
            prefetch::for_read(&later.bytes[0]);
        }
        // Readers usually skip older versions without reading their values.
        if let Some(soon) = self.peek(by * VALUE_AHEAD)
            && let Some(before) = self.peek(by * (VALUE_AHEAD - 1))
            && !soon.has_same_key(before)
        {
            prefetch::for_read(&soon.bytes[..soon.bytes.len().min(PREFETCHED_BYTES)]);
        }
    }
}

/// An iterator position in an index.
#[derive(Default)]
pub(super) struct Cursor<'a>(Option<Position<'a>>);

impl<'a> Cursor<'a> {
    /// Moves to the first entry at or beyond `target` in the given direction, or to the very first
    /// in that direction if there is no target. The cursor does not retain `target`.
    pub(super) fn seek(
        &mut self,
        index: &Index<'a>,
        target: Option<&'a [u8]>,
        direction: Direction,
    ) -> Option<Entry<'a>> {
        // Release the leaf so that sorting does not have to copy it.
        self.0 = None;
        let entries = index.sorted();
        let pivot = entries.pivot?;
        let target = target.map(|target| Entry::new(target, pivot));
        self.0 = entries.nearest(target.as_ref().map_or(Unbounded, Included), direction);
        self.entry()
    }

    /// Moves to the next entry in the given direction.
    pub(super) fn step(&mut self, index: &Index<'a>, direction: Direction) -> Option<Entry<'a>> {
        let by = match direction {
            Direction::Forward => 1,
            Direction::Backward => -1,
        };
        let position = self.0.as_mut()?;
        if position.peek(by).is_some() {
            position.at = position.at.wrapping_add_signed(by);
        } else {
            let from = Excluded(&position.leaf[position.at]);
            self.0 = index.0.read().nearest(from, direction);
        }
        self.0.as_ref()?.prefetch(by);
        self.entry()
    }

    fn entry(&self) -> Option<Entry<'a>> {
        self.0.as_ref().map(|position| position.leaf[position.at])
    }
}
