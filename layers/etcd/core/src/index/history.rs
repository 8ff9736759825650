//! The events of all retained revisions in order. A watcher is a cursor into this list, and holds no queue.

use super::keys::Keys;
use super::span::Span;
use super::version::{Entry, Key, Version, visible};
use crate::ids::{Position, Revision};
use crate::limits::FRAGMENT_BYTES_MAX;
use itertools::Itertools;
use std::borrow::Borrow;
use std::collections::VecDeque;

/// A page ends with the revision in which it has looked at this many events.
const PAGE_EVENTS: usize = 16_384;
/// A page also ends with the revision in which its changes reach this size. That leaves room below the 4 MiB that most
/// clients accept.
const PAGE_BYTES: usize = 512 << 10;
/// A revision is large if a watcher's changes in it exceed this size, or [`PAGE_EVENTS`]. It is then read in slices.
const LARGE_BYTES: usize = 2 << 20;
/// Finding a key's events among its versions takes about as long as skipping this many events of other keys.
const EVENTS_PER_KEY: usize = 16;

#[derive(Clone)]
pub(super) struct Event {
    pub(super) key: Key,
    pub(super) revision: Revision,
    /// The row that has caused the event. One revision can both put and delete a key, so the revision does not identify
    /// a version.
    pub(super) position: Position,
}

#[derive(Default)]
pub(super) struct History {
    /// Earlier revisions have no events.
    start: Revision,
    events: VecDeque<Event>,
}

/// The events that a watcher wants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Interest {
    pub(crate) span: Span,
    pub(crate) puts: bool,
    pub(crate) deletions: bool,
    /// The events after this revision come with the version that they replace.
    pub(crate) previous_after: Option<Revision>,
}

/// An event, before its values are read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) entry: Entry,
    pub(crate) previous: Option<Entry>,
}

impl Change {
    pub(crate) fn response_bytes(&self) -> usize {
        let previous = self.previous.as_ref();
        self.entry.response_bytes(true) + previous.map_or(0, |entry| entry.response_bytes(true))
    }
}

/// All wanted changes of some whole revisions.
pub(crate) struct Page {
    pub(crate) changes: Vec<Change>,
    pub(crate) through: Revision,
}

/// Some wanted changes of one revision, which fit a fragment.
pub(crate) struct Slice {
    pub(crate) changes: Vec<Change>,
    /// The number of the revision's events that precede the next slice, if there is one.
    pub(crate) next: Option<usize>,
}

impl Event {
    /// Returns the key's versions up to the one that this event has added.
    pub(super) fn versions<'a>(&self, keys: &'a Keys) -> &'a [Version] {
        let versions = keys.versions(&self.key);
        &versions[..versions.partition_point(|version| version.position <= self.position)]
    }

    fn to_change(&self, keys: &Keys, interest: &Interest) -> Option<Change> {
        let versions = self.versions(keys);
        let version = versions.last()?;
        assert_eq!(version.position, self.position, "an event lost its version");
        let is_wanted = if version.is_tombstone() {
            interest.deletions
        } else {
            interest.puts
        };
        if !is_wanted {
            return None;
        }
        let is_creation = version.put.create_revision == self.revision;
        let mut previous = None;
        let wants_previous = interest
            .previous_after
            .is_some_and(|after| self.revision > after);
        if wants_previous && !is_creation {
            previous = visible(versions, self.revision.previous());
        }
        Some(Change {
            entry: Entry::new(&self.key, version),
            previous: previous.map(|version| Entry::new(&self.key, version)),
        })
    }
}

impl History {
    pub(super) fn starting_at(start: Revision) -> Self {
        Self {
            start,
            events: VecDeque::new(),
        }
    }

    pub(super) fn push(&mut self, key: Key, version: &Version) {
        let revision = version.put.revision;
        // A starting front also loads the puts that have outlived their events.
        if revision >= self.start {
            self.events.push_back(Event {
                key,
                revision,
                position: version.position,
            });
        }
    }

    /// Removes the last event if the row at a position has caused it.
    pub(super) fn pop_if_at(&mut self, position: Position) -> Option<Key> {
        let event = self.events.pop_back_if(|event| event.position == position);
        event.map(|event| event.key)
    }

    /// Removes the events before a revision, and returns their keys.
    pub(super) fn trim(&mut self, start: Revision) -> Vec<Key> {
        self.start = self.start.max(start);
        let count = self.count_before(start);
        let keys = self.events.drain(..count).map(|event| event.key).collect();
        if self.events.capacity() > 4 * self.events.len().max(PAGE_EVENTS) {
            self.events.shrink_to(2 * self.events.len());
        }
        keys
    }

    pub(super) fn count_before(&self, revision: Revision) -> usize {
        self.events
            .partition_point(|event| event.revision < revision)
    }

    pub(super) fn from(&self, from: Revision) -> impl Iterator<Item = &Event> {
        self.events.range(self.count_before(from)..)
    }

    pub(super) fn after_first(&self, count: usize) -> impl Iterator<Item = &Event> {
        self.events.range(count..)
    }

    /// Reads the revisions from `from` to `until`, or as many of them as fit a page. Returns `None` if the first is large.
    pub(super) fn read(
        &self,
        keys: &Keys,
        interest: &Interest,
        from: Revision,
        until: Revision,
    ) -> Option<Page> {
        assert!(from >= self.start, "the history no longer has {from:?}");
        let events = self
            .count_before(until.next())
            .saturating_sub(self.count_before(from));
        let keys_max = events.min(PAGE_EVENTS) / EVENTS_PER_KEY;
        // A watcher of a few keys must not pay for the events of all others.
        if keys_max > 0 && keys.within(&interest.span).nth(keys_max).is_none() {
            page(
                events_of(keys, &interest.span, from),
                keys,
                interest,
                from,
                until,
            )
        } else {
            page(self.from(from), keys, interest, from, until)
        }
    }

    /// Reads a slice of a revision, after `skipped` of its events.
    pub(super) fn read_slice(
        &self,
        keys: &Keys,
        interest: &Interest,
        revision: Revision,
        skipped: usize,
    ) -> Slice {
        assert!(
            revision >= self.start,
            "the history no longer has {revision:?}"
        );
        let events = self.from(revision).skip(skipped);
        let mut changes = Vec::new();
        let mut bytes = 0;
        for (visited, event) in events
            .take_while(|event| event.revision == revision)
            .enumerate()
        {
            let is_watched = interest.span.contains(&event.key);
            let change = is_watched
                .then(|| event.to_change(keys, interest))
                .flatten();
            bytes += change.as_ref().map_or(0, Change::response_bytes);
            if visited >= PAGE_EVENTS || (bytes > FRAGMENT_BYTES_MAX && !changes.is_empty()) {
                let next = Some(skipped + visited);
                return Slice { changes, next };
            }
            changes.extend(change);
        }
        Slice {
            changes,
            next: None,
        }
    }
}

/// Returns the events of a span in the history's order. Every version from the history's start on has one.
pub(super) fn events_of<'a>(
    keys: &'a Keys,
    span: &Span,
    from: Revision,
) -> impl Iterator<Item = Event> + use<'a> {
    let of_keys = keys.within(span).map(move |(key, versions)| {
        let earlier = versions.partition_point(|version| version.put.revision < from);
        versions[earlier..].iter().map(|version| Event {
            key: key.clone(),
            revision: version.put.revision,
            position: version.position,
        })
    });
    // A row that deletes several keys does so in their order.
    of_keys.kmerge_by(|left: &Event, right: &Event| {
        (left.position, &left.key) < (right.position, &right.key)
    })
}

fn page(
    events: impl Iterator<Item = impl Borrow<Event>>,
    keys: &Keys,
    interest: &Interest,
    from: Revision,
    until: Revision,
) -> Option<Page> {
    /// The part of the page that belongs to its last revision.
    #[derive(Default)]
    struct Last {
        changes: usize,
        bytes: usize,
        watched: usize,
    }
    let mut changes = Vec::new();
    let mut bytes = 0;
    let mut through = from;
    let mut last = Last::default();
    for (visited, event) in events.enumerate() {
        let event = event.borrow();
        // On the leader, the events above the last head are staged, and may never commit.
        if event.revision > until {
            break;
        }
        if event.revision > through {
            // A page ends only between revisions. A client resumes after the last revision that it has seen, and would
            // miss the rest of a divided one.
            if visited >= PAGE_EVENTS || bytes >= PAGE_BYTES {
                return Some(Page { changes, through });
            }
            through = event.revision;
            last = Last::default();
        }
        if !interest.span.contains(&event.key) {
            continue;
        }
        last.watched += 1;
        if let Some(change) = event.to_change(keys, interest) {
            bytes += change.response_bytes();
            last.bytes += change.response_bytes();
            last.changes += 1;
            changes.push(change);
        }
        if last.bytes > LARGE_BYTES || last.watched > PAGE_EVENTS {
            changes.truncate(changes.len() - last.changes);
            let through = through.previous();
            return (through >= from).then_some(Page { changes, through });
        }
    }
    Some(Page {
        changes,
        through: until,
    })
}
