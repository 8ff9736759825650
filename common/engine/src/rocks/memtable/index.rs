//! The entries of one memtable, put in order only when somebody reads or many have come.
//!
//! *Life of an entry*: [`Index::insert`] appends it to a list → the list is sorted and merged into leaves, each of which is looked for
//! once → a [`Cursor`] walks one leaf after another, as each was when it came there.
//!
//! *Invariants*: a seek, and the steps after it, find all that was inserted before it. No leaf is empty. A cursor holds no lock.
//!
//! *Limits*: whoever puts the list in order, a reader too, keeps the others waiting for up to [`UNSORTED_MAX`] insertions.
//!
//! *Next stop*: [`super`].

use super::entry::Entry;
use crate::{Direction, prefetch};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

/// Entries that may wait for their place, which takes all of them a few milliseconds. Fewer share fewer leaves, and each leaf is far
/// from the processor's cache.
pub(super) const UNSORTED_MAX: usize = 16_384;

/// Entries of a leaf. More: a single one that comes has more to move aside.
const LEAF_MAX: usize = 64;

/// What an entry takes of memory here, on average: leaves are between half and wholly full.
pub(super) const ENTRY_BYTES: usize = 64;

/// Steps before its turn at which an entry's key is fetched, and the rest of it.
const KEY_AHEAD: isize = 8;
const VALUE_AHEAD: isize = 3;
/// Bytes of an entry that are fetched before its turn, at most; the processor foresees the rest.
const PREFETCHED_BYTES: usize = 2048;

/// Entries in order. One that a cursor has is copied before it changes.
type Leaf<'a> = Arc<Vec<Entry<'a>>>;

#[derive(Default)]
pub(super) struct Index<'a>(RwLock<Entries<'a>>);

#[derive(Default)]
struct Entries<'a> {
    /// By the last entry of each.
    leaves: BTreeMap<Entry<'a>, Leaf<'a>>,
    unsorted: Vec<Entry<'a>>,
    /// The first one that came: see [`Entry::new`].
    pivot: Option<&'a [u8]>,
}

impl<'a> Entries<'a> {
    fn sort(&mut self) {
        let Self {
            leaves, unsorted, ..
        } = self;
        // This one makes use of what is in order already.
        unsorted.sort();
        let mut rest = &unsorted[..];
        while let Some(first) = rest.first() {
            let Some((last, leaf)) = leaves.range_mut(first..).next() else {
                // Behind all others.
                let before = leaves
                    .pop_last()
                    .map_or_else(Leaf::default, |(_, leaf)| leaf);
                leaves.extend(cut(&[&before[..], rest].concat()));
                break;
            };
            let own;
            (own, rest) = rest.split_at(rest.iter().take_while(|new| *new <= last).count());
            merge(Arc::make_mut(leaf), own);
            if leaf.len() > LEAF_MAX {
                // The last part takes its place.
                let whole = leaf.clone();
                leaves.extend(cut(&whole));
            }
        }
        unsorted.clear();
    }

    /// The nearest entry that way from a bound.
    fn nearest(&self, from: Bound<&Entry<'a>>, direction: Direction) -> Option<Place<'a>> {
        let place = |leaf: &Leaf<'a>, at| Place {
            leaf: leaf.clone(),
            at,
        };
        let at_last = |(_, leaf): (_, &Leaf<'a>)| place(leaf, leaf.len() - 1);
        let (Included(target) | Excluded(target)) = from else {
            return match direction {
                Direction::Forward => self.leaves.values().next().map(|leaf| place(leaf, 0)),
                Direction::Backward => self.leaves.last_key_value().map(at_last),
            };
        };
        // The two directions share a border: the target itself lies before it or behind.
        let is_before = (direction == Direction::Forward) == matches!(from, Excluded(_));
        let (before, behind) = match is_before {
            true => (Included(target), Excluded(target)),
            false => (Excluded(target), Included(target)),
        };
        let next = self.leaves.range((behind, Unbounded)).next();
        let next = next.map(|(_, leaf)| {
            let lies_before = |entry: &Entry<'a>| match is_before {
                true => entry <= target,
                false => entry < target,
            };
            (leaf, leaf.partition_point(lies_before))
        });
        match (direction, next) {
            (Direction::Forward, next) => next.map(|(leaf, at)| place(leaf, at)),
            (Direction::Backward, Some((leaf, at @ 1..))) => Some(place(leaf, at - 1)),
            (Direction::Backward, _) => {
                let mut earlier = self.leaves.range((Unbounded, before));
                earlier.next_back().map(at_last)
            }
        }
    }
}

/// Adds entries that are in order, the last one first: nothing is moved twice.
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

/// As few leaves as hold these entries, about equally full.
fn cut<'a>(entries: &[Entry<'a>]) -> impl Iterator<Item = (Entry<'a>, Leaf<'a>)> {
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

/// Where an entry is.
struct Place<'a> {
    leaf: Leaf<'a>,
    at: usize,
}

impl<'a> Place<'a> {
    /// The entry so many places further in this leaf.
    fn beside(&self, by: isize) -> Option<&Entry<'a>> {
        self.leaf.get(self.at.checked_add_signed(by)?)
    }

    /// Has the processor fetch what the next steps of this length need.
    fn prefetch(&self, by: isize) {
        if let Some(later) = self.beside(by * KEY_AHEAD) {
            prefetch::shared(&later.bytes[0]);
        }
        // Older versions are passed over as a rule, and nobody reads their values.
        if let Some(soon) = self.beside(by * VALUE_AHEAD)
            && let Some(before) = self.beside(by * (VALUE_AHEAD - 1))
            && !soon.has_key_of(before)
        {
            prefetch::shared(&soon.bytes[..soon.bytes.len().min(PREFETCHED_BYTES)]);
        }
    }
}

/// A place among the entries of one index.
#[derive(Default)]
pub(super) struct Cursor<'a>(Option<Place<'a>>);

impl<'a> Cursor<'a> {
    /// Goes to the nearest entry that way from `target`, itself included, or from the other end. `target` is not kept.
    pub(super) fn seek(
        &mut self,
        index: &Index<'a>,
        target: Option<&'a [u8]>,
        direction: Direction,
    ) -> Option<Entry<'a>> {
        // Its leaf would be copied before it changes.
        self.0 = None;
        let entries = index.sorted();
        let pivot = entries.pivot?;
        let target = target.map(|target| Entry::new(target, pivot));
        self.0 = entries.nearest(target.as_ref().map_or(Unbounded, Included), direction);
        self.entry()
    }

    /// Goes to the next entry that way.
    pub(super) fn step(&mut self, index: &Index<'a>, direction: Direction) -> Option<Entry<'a>> {
        let by = match direction {
            Direction::Forward => 1,
            Direction::Backward => -1,
        };
        let place = self.0.as_mut()?;
        if place.beside(by).is_some() {
            place.at = place.at.wrapping_add_signed(by);
        } else {
            let from = Excluded(&place.leaf[place.at]);
            self.0 = index.0.read().nearest(from, direction);
        }
        self.0.as_ref()?.prefetch(by);
        self.entry()
    }

    fn entry(&self) -> Option<Entry<'a>> {
        self.0.as_ref().map(|place| place.leaf[place.at])
    }
}
