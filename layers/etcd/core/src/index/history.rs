//! The events of all retained revisions in order. A watcher is a cursor into this list, and holds no queue.

use super::keys::Keys;
use super::span::Span;
use super::version::{Entry, Key, Version, visible};
use crate::ids::{Position, Revision};
use std::collections::VecDeque;

/// A page ends with the revision in which it has looked at this many events.
const PAGE_EVENTS: usize = 16_384;
/// A page also ends with the revision in which its changes reach this size. That leaves room below the 4 MiB that most
/// clients accept.
const PAGE_BYTES: usize = 512 << 10;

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
#[derive(Clone, Debug)]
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
        let count = self.events.partition_point(|event| event.revision < start);
        let keys = self.events.drain(..count).map(|event| event.key).collect();
        if self.events.capacity() > 4 * self.events.len().max(PAGE_EVENTS) {
            self.events.shrink_to(2 * self.events.len());
        }
        keys
    }

    pub(super) fn from(&self, from: Revision) -> impl Iterator<Item = &Event> {
        let start = self.events.partition_point(|event| event.revision < from);
        self.events.range(start..)
    }

    pub(super) fn after_first(&self, count: usize) -> impl Iterator<Item = &Event> {
        self.events.range(count..)
    }

    /// Reads the revisions from `from` to `until`, or as many of them as fit a page.
    pub(super) fn read(
        &self,
        keys: &Keys,
        interest: &Interest,
        from: Revision,
        until: Revision,
    ) -> Page {
        assert!(from >= self.start, "the history no longer has {from:?}");
        let mut changes = Vec::new();
        let mut bytes = 0;
        let mut through = from;
        for (visited, event) in self.from(from).enumerate() {
            // On the leader, the events above the last head are staged, and may never commit.
            if event.revision > until {
                break;
            }
            // A page ends only between revisions. A client resumes after the last revision that it has seen, and would
            // miss the rest of a divided one.
            if event.revision > through && (visited >= PAGE_EVENTS || bytes >= PAGE_BYTES) {
                return Page { changes, through };
            }
            through = event.revision;
            if interest.span.contains(&event.key)
                && let Some(change) = event.to_change(keys, interest)
            {
                bytes += change.response_bytes();
                changes.push(change);
            }
        }
        Page {
            changes,
            through: until,
        }
    }
}
