//! The entries of one memtable, put in order only when somebody reads or many have come.
//!
//! *Life of an entry*: [`Index::insert`] appends it to a list → the list is sorted and goes into a B-tree → a [`Cursor`] walks a copy of
//! the tree, which shares its nodes.
//!
//! *Invariants*: a seek finds all that was inserted before it. A cursor holds no lock.
//!
//! *Limits*: whoever puts the list in order, a reader too, keeps the others waiting for up to [`UNSORTED_MAX`] insertions.
//!
//! *Next stop*: [`super`].

use super::entry::Entry;
use crate::{Direction, prefetch};
use imbl::OrdSet;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::Bound::{Excluded, Unbounded};

/// Entries that may wait for their place, which takes all of them a millisecond or two. Fewer lie further apart in the tree, and less of
/// the way to each is in the processor's cache.
pub(super) const UNSORTED_MAX: usize = 2048;

/// What an entry takes of memory here, on average: nodes are between half and wholly full.
pub(super) const ENTRY_BYTES: usize = 64;

/// Entries that a cursor takes from the tree at a time.
const AHEAD: usize = 16;
/// Bytes of an entry that are fetched before its turn, at most; the processor foresees the rest.
const PREFETCHED_BYTES: usize = 2048;

#[derive(Default)]
pub(super) struct Index<'a>(Mutex<Entries<'a>>);

#[derive(Default)]
struct Entries<'a> {
    sorted: OrdSet<Entry<'a>>,
    unsorted: Vec<Entry<'a>>,
    /// The first one that came: see [`Entry::new`].
    pivot: Option<&'a [u8]>,
}

impl Entries<'_> {
    fn sort(&mut self) {
        // This one makes use of what is in order already.
        self.unsorted.sort();
        self.sorted.extend(self.unsorted.drain(..));
    }
}

impl<'a> Index<'a> {
    pub(super) fn insert(&self, bytes: &'a [u8]) {
        let mut entries = self.0.lock();
        let entry = Entry::new(bytes, entries.pivot.get_or_insert(bytes));
        entries.unsorted.push(entry);
        if entries.unsorted.len() == UNSORTED_MAX {
            entries.sort();
        }
    }

    /// All entries and their pivot, if there are any.
    fn sorted(&self) -> Option<(OrdSet<Entry<'a>>, &'a [u8])> {
        let mut entries = self.0.lock();
        let pivot = entries.pivot?;
        entries.sort();
        Some((entries.sorted.clone(), pivot))
    }
}

/// A place among the entries as they were at the last seek.
#[derive(Default)]
pub(super) struct Cursor<'a> {
    sorted: Option<OrdSet<Entry<'a>>>,
    at: Option<Entry<'a>>,
    /// What follows it in the direction of the last step.
    ahead: VecDeque<Entry<'a>>,
    direction: Option<Direction>,
}

impl<'a> Cursor<'a> {
    /// Goes to the nearest entry that way from `target`, itself included, or from the other end. `target` is not kept.
    pub(super) fn seek(
        &mut self,
        index: &Index<'a>,
        target: Option<&'a [u8]>,
        direction: Direction,
    ) -> Option<Entry<'a>> {
        // Nodes that are shared would be copied before they change.
        (self.sorted, self.at) = (None, None);
        self.ahead.clear();
        let (sorted, pivot) = index.sorted()?;
        let sorted = self.sorted.insert(sorted);
        let target = target.map(|target| Entry::new(target, pivot));
        let found = match (target, direction) {
            (Some(target), Direction::Forward) => sorted.get_next(&target),
            (Some(target), Direction::Backward) => sorted.get_prev(&target),
            (None, Direction::Forward) => sorted.get_min(),
            (None, Direction::Backward) => sorted.get_max(),
        };
        self.at = found.copied();
        self.at
    }

    /// Goes to the next entry that way.
    pub(super) fn step(&mut self, direction: Direction) -> Option<Entry<'a>> {
        if self.direction.replace(direction) != Some(direction) || self.ahead.is_empty() {
            self.look_ahead(direction)?;
        }
        self.at = self.ahead.pop_front();
        // Older versions are passed over as a rule, and nobody reads their values.
        if let (Some(before), Some(soon)) = (self.ahead.get(1), self.ahead.get(2))
            && !soon.has_key_of(before)
        {
            prefetch::shared(&soon.bytes[..soon.bytes.len().min(PREFETCHED_BYTES)]);
        }
        self.at
    }

    fn look_ahead(&mut self, direction: Direction) -> Option<()> {
        let (sorted, at) = (self.sorted.as_ref()?, Excluded(self.at?));
        self.ahead.clear();
        match direction {
            Direction::Forward => self.ahead.extend(sorted.range((at, Unbounded)).take(AHEAD)),
            Direction::Backward => {
                let before = sorted.range((Unbounded, at));
                self.ahead.extend(before.rev().take(AHEAD));
            }
        }
        for entry in &self.ahead {
            prefetch::shared(&entry.bytes[0]);
        }
        Some(())
    }
}
