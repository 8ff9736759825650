//! Merges the items of all spans into one sequence of events.
//!
//! The **frontier** is the lowest resolved timestamp. Ordered mode buffers changes until the frontier
//! passes them. If the buffer overflows, it keeps the older half and ignores everything after that
//! **limit**. Once the frontier reaches the limit, all spans subscribe again from there.
//!
//! A watch that starts now runs in ordered mode until its first checkpoint, and drops the changes
//! before it. Its regions start at different moments, but the consumer sees one.

use super::cursor::Cursor;
use super::event::{Event, Previous, WatchError};
use super::spans::Spans;
use super::{CALL, Settings};
use crate::error::Error;
use crate::tso::Timestamp;
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_proto::feedpb::{Item, ItemKind, Origin};
use yadkv_proto::key::KeyRange;
use yadkv_proto::space::Space;

pub(super) struct Merger {
    pub(super) spans: Spans,
    /// The events for the consumer.
    pub(super) ready: Vec<Event>,
    pub(super) limit: u64,
    /// True until the first checkpoint of a watch that starts now.
    is_starting: bool,
    settings: Settings,
    space: Space,
    cluster_id: u64,
    /// Changes by timestamp and key, which also removes repeated ones.
    buffer: BTreeMap<(u64, Bytes), Item>,
    buffered_bytes: usize,
    checkpoint: u64,
}

fn bytes(item: &Item) -> usize {
    let values = item.value.iter().chain(&item.previous);
    size_of::<((u64, Bytes), Item)>() + item.key.len() + values.map(Bytes::len).sum::<usize>()
}

fn deleted_range(item: &Item) -> KeyRange {
    KeyRange::new(item.key.clone(), item.value.clone().unwrap_or_default())
}

impl Merger {
    pub(super) fn new(
        cluster_id: u64,
        space: Space,
        range: KeyRange,
        origin: (Origin, u64),
        settings: Settings,
    ) -> Self {
        Self {
            spans: Spans::new(range, origin),
            ready: Vec::new(),
            limit: u64::MAX,
            is_starting: origin.0 == Origin::Now,
            settings,
            space,
            cluster_id,
            buffer: BTreeMap::new(),
            buffered_bytes: 0,
            checkpoint: 0,
        }
    }

    pub(super) fn has_checkpoint(&self) -> bool {
        self.checkpoint != 0
    }

    fn is_buffering(&self) -> bool {
        self.settings.ordered || self.is_starting || self.limit != u64::MAX
    }

    /// Handles a change, a range deletion or a row of a snapshot.
    pub(super) fn on_data(&mut self, item: Item) -> Result<(), WatchError> {
        if item.kind() == ItemKind::Row || !self.is_buffering() {
            return self.emit(item);
        }
        if item.ts <= self.limit {
            self.buffered_bytes += bytes(&item);
            if let Some(repeated) = self.buffer.insert((item.ts, item.key.clone()), item) {
                self.buffered_bytes -= bytes(&repeated);
            }
        }
        if self.buffered_bytes > self.settings.buffer_bytes {
            self.lower_limit()?;
        }
        Ok(())
    }

    /// Handles any other item of the span that starts at `start`.
    pub(super) fn on_marker(
        &mut self,
        start: &Bytes,
        kind: ItemKind,
        ts: u64,
    ) -> Result<(), WatchError> {
        let Some(span) = self.spans.at(start) else {
            return Ok(());
        };
        match kind {
            ItemKind::Reset => {
                span.base = ts;
                self.ready
                    .extend(self.space.user_range(&span.range).map(Event::Reset));
            }
            ItemKind::Started if span.origin != Origin::Cursor => {
                (span.origin, span.base) = (Origin::Cursor, ts)
            }
            ItemKind::Resolved => span.resolved = span.resolved.max(ts.min(self.limit)),
            ItemKind::Ended => span.is_subscribed = false,
            ItemKind::TooOld if self.is_starting => {
                (span.origin, span.is_subscribed) = (Origin::Now, false)
            }
            ItemKind::TooOld if self.settings.snapshot => {
                (span.origin, span.is_subscribed) = (Origin::Snapshot, false)
            }
            ItemKind::TooOld => {
                return Err(WatchError::TooOld {
                    range: self.space.user_range(&span.range).unwrap_or_default(),
                    reason: format!(
                        "the changes up to timestamp {ts} were garbage-collected, not recorded, or replaced by a restore or recovery"
                    ),
                });
            }
            _ => {}
        }
        Ok(())
    }

    /// Emits what the frontier has passed. Returns whether all spans must subscribe again.
    pub(super) fn advance(&mut self) -> Result<bool, WatchError> {
        // ANCHOR: frontier
        let frontier = self
            .spans
            .iter()
            .map(|span| span.resolved)
            .min()
            .unwrap_or(0);
        self.release(frontier)?;
        // A span whose snapshot is newer than the frontier has no state at the frontier.
        let is_exact = self
            .spans
            .iter()
            .all(|span| span.origin == Origin::Cursor && span.base <= frontier);
        if is_exact && frontier > self.checkpoint {
            (self.checkpoint, self.is_starting) = (frontier, false);
            self.spans.iter_mut().for_each(|span| span.base = frontier);
            self.ready.push(Event::Checkpoint(Cursor::new(
                self.cluster_id,
                Timestamp::from_version(frontier),
            )));
        }
        // ANCHOR_END: frontier
        let restarts = frontier >= self.limit;
        if restarts {
            self.limit = u64::MAX;
            self.spans
                .iter_mut()
                .for_each(|span| span.is_subscribed = false);
        }
        if !self.is_buffering() {
            self.release(u64::MAX)?;
        }
        Ok(restarts)
    }

    /// Emits the buffered changes up to `ts`, except those that a later snapshot includes.
    fn release(&mut self, ts: u64) -> Result<(), WatchError> {
        while let Some(first) = self
            .buffer
            .first_entry()
            .filter(|first| first.key().0 <= ts)
        {
            let item = first.remove();
            self.buffered_bytes -= bytes(&item);
            if self.is_starting {
                continue;
            }
            if item.kind() == ItemKind::DeleteRange {
                let (deleted, timestamp) =
                    (self.join_repeats(&item), Timestamp::from_version(item.ts));
                let spans = self
                    .spans
                    .iter()
                    .filter(|span| span.base < item.ts && span.range.overlaps(&deleted));
                let parts =
                    spans.filter_map(|span| self.space.user_range(&span.range.intersect(&deleted)));
                self.ready
                    .extend(parts.map(|range| Event::DeleteRange { range, timestamp }));
            } else if self
                .spans
                .at(&item.key)
                .is_some_and(|span| span.base < item.ts)
            {
                self.emit(item)?;
            }
        }
        Ok(())
    }

    /// Returns the keys of a range deletion, and drops its repeats. After a split or merge they have other bounds.
    fn join_repeats(&mut self, deletion: &Item) -> KeyRange {
        let mut range = deleted_range(deletion);
        while let Some(next) = self.buffer.first_entry()
            && next.get().ts == deletion.ts
            && range.contains(&next.get().key)
        {
            let repeated = next.remove();
            self.buffered_bytes -= bytes(&repeated);
            let other = deleted_range(&repeated);
            if !range.covers(&other) {
                range.end = other.end;
            }
        }
        range
    }

    fn lower_limit(&mut self) -> Result<(), Error> {
        let (most, oldest) = (
            self.settings.buffer_bytes,
            self.buffer.keys().next().map_or(0, |(ts, _)| *ts),
        );
        while let Some(last) = self.buffer.last_entry()
            && let ts = last.key().0
            && (ts > self.limit || (ts > oldest && self.buffered_bytes > most / 2))
        {
            self.limit = ts - 1;
            self.buffered_bytes -= bytes(&last.remove());
        }
        self.spans
            .iter_mut()
            .for_each(|span| span.resolved = span.resolved.min(self.limit));
        match self.buffered_bytes > most {
            true => Err(Error::TooLarge {
                call: CALL,
                reason: format!(
                    "the changes at timestamp {oldest} exceed the buffer of {most} bytes: enlarge it, or use immediate mode"
                ),
            }),
            false => Ok(()),
        }
    }

    fn emit(&mut self, item: Item) -> Result<(), WatchError> {
        let timestamp = Timestamp::from_version(item.ts);
        if item.kind() == ItemKind::DeleteRange {
            let range = self.space.user_range(&deleted_range(&item));
            self.ready
                .extend(range.map(|range| Event::DeleteRange { range, timestamp }));
            return Ok(());
        }
        let key = self
            .space
            .user_key(&item.key)
            .ok_or_else(|| Error::Refused {
                call: CALL,
                reason: "a store sent a malformed key".into(),
            })?;
        let previous = item.previous.map(|value| Previous {
            value,
            timestamp: Timestamp::from_version(item.previous_ts),
        });
        self.ready.push(match item.value {
            Some(value) => Event::Put {
                key,
                value,
                timestamp,
                expires_ms: (item.expires_ms != 0).then_some(item.expires_ms),
                previous,
            },
            None => Event::Delete {
                key,
                timestamp,
                previous,
            },
        });
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_range_deletion_that_arrives_with_different_bounds_is_delivered_once() {
        let settings = Settings {
            ordered: true,
            ..Settings::default()
        };
        let mut merger = Merger::new(
            1,
            Space::default(),
            KeyRange::default(),
            (Origin::Cursor, 1),
            settings,
        );
        for (start, end) in [("g", "k"), ("e", "h"), ("f", "g")] {
            merger
                .on_data(Item {
                    kind: ItemKind::DeleteRange.into(),
                    ts: 2,
                    key: start.into(),
                    value: Some(end.into()),
                    ..Item::default()
                })
                .unwrap();
        }
        merger.release(2).unwrap();
        assert_eq!(
            merger.ready,
            [Event::DeleteRange {
                range: KeyRange::new("e", "k"),
                timestamp: Timestamp::from_version(2)
            }]
        );
    }
}
