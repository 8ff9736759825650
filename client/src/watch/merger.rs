//! Merges the items of all spans into one sequence of events.
//!
//! The **frontier** is the lowest resolved timestamp of the spans that need no snapshot. Ordered mode buffers
//! changes until the frontier passes them. So does a watch that starts now, until its first checkpoint, and it
//! drops the changes before that. Its regions start at different moments, but the consumer sees one.
//!
//! An ordered watch of two spans, both resolved up to 10:
//!
//! | item | `a..m` | `m..z` | frontier | the consumer gets |
//! |---|---|---|---|---|
//! | `b` changes at 14. | 10 | 10 | 10 | nothing |
//! | `a..m` is resolved up to 20. | 20 | 10 | 10 | nothing, because `m..z` may have an earlier change |
//! | `x` changes at 12 and at 17. | 20 | 10 | 10 | nothing |
//! | `m..z` is resolved up to 15. | 20 | 15 | 15 | `x` at 12, `b` at 14, and a checkpoint at 15 |
//!
//! # Resets
//!
//! A consumer may apply a reset, fail before the keys have come back, and resume from its earlier position. It
//! needs all those keys again, although the regions may have split, and only one may still lack the history.
//! A position that is too old for any key therefore resets the whole range, and stays too old for good. Only
//! inside a snapshot is a single span reset, because every position that the consumer holds then leads to a
//! snapshot of those keys. A large snapshot so survives range deletions in a part of it.

use super::buffer::{Buffer, deleted_range};
use super::event::{Update, WatchError};
use super::history::RETURNED_TO_COPY;
use super::memory::Memory;
use super::output::Output;
use super::position::Stage;
use super::settings::Settings;
use super::spans::{Progress, Spans, WatchSpan};
use super::start::Start;
use crate::error::Error;
use crate::planted::{self, Planted};
use bytes::Bytes;
use yadkv_proto::feedpb::{Item, ItemKind, Origin, Subscription};
use yadkv_proto::key::KeyRange;
use yadkv_proto::space::Space;

/// The reason for a refused cursor if the store names none.
const UNKNOWN_REASON: &str =
    "the changes were garbage-collected, not recorded, or replaced by a restore or recovery";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// A watch that starts now has no checkpoint yet.
    Starting,
    /// Some keys were reset after the last checkpoint.
    Snapshot,
    Following,
}

/// Says whether the subscriptions continue.
#[must_use]
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Subscriptions {
    Kept,
    /// All spans are unsubscribed, and their sessions must be dropped.
    Ended,
}

pub(super) struct Merger {
    settings: Settings,
    space: Space,
    /// The routing keys of the whole watch.
    range: KeyRange,
    phase: Phase,
    spans: Spans,
    buffer: Buffer,
    pub(super) memory: Memory,
    output: Output,
    /// The ranges that the consumer must forget when their snapshot begins. Until then, it may use them.
    to_reset: Vec<KeyRange>,
    /// The next checkpoint must reach this timestamp.
    not_before: u64,
    /// The changes up to this timestamp precede a watch that starts now.
    start_ts: u64,
    /// As in `Subscription`.
    decide_at: u64,
    safe_point: u64,
    /// The timestamp of the last transaction for which the allowance had no memory.
    starved_at: u64,
    frontier: u64,
    checkpoint: u64,
    /// True if a span has advanced in its catch-up since the last call of [`Self::advance`].
    has_caught_up: bool,
}

impl Merger {
    pub(super) fn new(start: Start, settings: Settings, memory: Memory) -> Self {
        let with_origin = |origin| start.spans.iter().filter(move |span| span.origin == origin);
        let to_reset = with_origin(Origin::Snapshot)
            .map(|span| span.range.clone())
            .collect();
        let phase = if with_origin(Origin::Now).next().is_some() {
            Phase::Starting
        } else if start.is_in_snapshot {
            Phase::Snapshot
        } else {
            Phase::Following
        };
        Self {
            settings,
            space: start.scope.space,
            range: start.range,
            phase,
            spans: start.spans.into_iter().collect(),
            buffer: Buffer::default(),
            memory,
            output: Output::new(start.cluster_id, start.scope, settings),
            to_reset,
            // The consumer may hold changes from its earlier watch that are newer than its position. A checkpoint
            // before `now` could describe an older state than it has.
            not_before: if start.is_in_snapshot { start.now } else { 0 },
            start_ts: 0,
            decide_at: start.safe_point.map_or(0, |_| start.now),
            safe_point: start.safe_point.unwrap_or(0),
            starved_at: 0,
            frontier: 0,
            checkpoint: 0,
            has_caught_up: false,
        }
    }

    pub(super) fn take_ready(&mut self) -> Vec<Update> {
        std::mem::take(&mut self.output.ready)
    }

    pub(super) fn has_checkpoint(&self) -> bool {
        self.checkpoint != 0
    }

    pub(super) fn buffer(&self) -> &Buffer {
        &self.buffer
    }

    /// Returns whether the watch waits for memory to sort its next transaction.
    pub(super) fn is_starved(&self) -> bool {
        self.frontier < self.starved_at
    }

    /// Returns whether the buffer should get only the changes that let the frontier advance.
    pub(super) fn is_backlogged(&self) -> bool {
        self.buffer.bytes() > self.memory.buffer_bytes() / 2
    }

    /// Returns whether the span that starts at `start` holds back the next delivery or checkpoint.
    pub(super) fn waits_for(&self, start: &[u8]) -> bool {
        let span = self.spans.at(start);
        span.is_some_and(|span| span.origin != Origin::Cursor || span.resolved <= self.frontier)
    }

    /// Returns the ranges that need a subscription.
    pub(super) fn unsubscribed(&mut self) -> Vec<KeyRange> {
        // A slow snapshot is cut again and again.
        let is_lossy = self.phase == Phase::Snapshot && !self.settings.live_only;
        self.spans.unsubscribed(is_lossy)
    }

    /// Returns the subscription, without ids, for the start of an unsubscribed range.
    pub(super) fn subscribe(&mut self, range: KeyRange) -> Option<Subscription> {
        let span = self.spans.subscribe(&range)?;
        let is_snapshot = span.origin == Origin::Snapshot;
        let mut wanted = Subscription {
            start: range.start,
            end: range.end,
            origin: span.origin.into(),
            ts: if is_snapshot {
                self.not_before
            } else {
                span.position()
            },
            ..Subscription::default()
        };
        // No store has accepted this position yet. Whether it is too old must not depend on the
        // replica that is asked.
        if span.origin == Origin::Cursor && span.resolved == 0 {
            wanted.decide_at = self.decide_at;
            wanted.safe_point = self.safe_point;
        }
        Some(wanted)
    }

    /// Ends the subscription of the span that starts at `start`.
    pub(super) fn unsubscribe(&mut self, start: &[u8]) {
        self.spans.unsubscribe(start, self.space);
    }

    /// Handles a change, a range deletion or a row of a snapshot.
    pub(super) fn on_data(&mut self, item: Item) -> Result<(), WatchError> {
        let is_row = item.kind() == ItemKind::Row;
        if self.phase == Phase::Snapshot
            && let Some(span) = self.spans.at_mut(&item.key)
            && span.origin == Origin::Snapshot
            && !planted::is(Planted::SnapshotStartsOver)
        {
            // A change counts too: a key that has one but no row did not exist at the snapshot's timestamp.
            let key = item.key.clone();
            span.progress = Some(Progress { key, ts: span.base });
        }
        if is_row {
            // Rows bypass the sorting buffer, which could not hold a whole snapshot. No checkpoint is delivered
            // until all of them have arrived.
            self.output.item(item)?;
            if self.output.is_point_due() {
                self.output.resume_point(&self.spans, Stage::Snapshot);
            }
        } else if item.ts <= self.start_ts {
            // A transaction that had its commit timestamp before the watch began.
        } else if self.settings.ordered || self.phase == Phase::Starting {
            self.buffer.add(item);
            self.fit_buffer()?;
        } else {
            self.output.item(item)?;
        }
        Ok(())
    }

    fn fit_buffer(&mut self) -> Result<(), Error> {
        self.memory.grow_buffer(self.buffer.bytes());
        let capacity = self.memory.buffer_bytes();
        if self.buffer.bytes() <= capacity {
            return Ok(());
        }
        self.buffer.lower_limit(capacity / 2);
        if let Some(oldest) = self
            .buffer
            .oldest()
            .filter(|_| self.buffer.bytes() > capacity)
        {
            self.on_too_large(oldest, capacity)?;
        }
        // The changes above the limit are dropped, so no span may claim to have them. A checkpoint
        // would otherwise skip them.
        let limit = self.buffer.limit();
        for span in self.spans.iter_mut() {
            span.resolved = span.resolved.min(limit);
            // Progress up to the base comes from the rows of a snapshot, which bypass the buffer.
            let kept = limit.max(span.base);
            span.progress.take_if(|progress| progress.ts > kept);
        }
        Ok(())
    }

    /// Handles a buffer that cannot hold even the changes of its oldest timestamp.
    fn on_too_large(&mut self, ts: u64, capacity: usize) -> Result<(), Error> {
        if self.phase == Phase::Starting {
            // The watch simply starts after this transaction.
            self.start_ts = ts;
            self.not_before = ts;
            self.buffer.take(ts, |_| true);
        } else if capacity < self.settings.buffer_bytes {
            // Watches that each kept a part of their transaction would wait for each other for ever.
            self.buffer.postpone_all(ts);
            self.memory.release();
            self.starved_at = ts;
        } else {
            let reason = format!(
                "the changes at timestamp {ts} exceed the buffer of {capacity} bytes: enlarge it, or use immediate mode"
            );
            let call = super::CALL;
            return Err(Error::TooLarge { call, reason });
        }
        Ok(())
    }

    /// Handles any other item of the span that starts at `start`.
    pub(super) fn on_marker(
        &mut self,
        start: &Bytes,
        item: &Item,
    ) -> Result<Subscriptions, WatchError> {
        let Some(span) = self.spans.at_mut(start) else {
            return Ok(Subscriptions::Kept);
        };
        match item.kind() {
            ItemKind::Reset => {
                span.base = item.ts;
                if planted::is(Planted::SnapshotStartsOver) {
                    self.to_reset.push(span.range.clone());
                }
                // Every reset must precede the first row, or it would wipe that row out.
                for range in self.to_reset.drain(..) {
                    self.output.reset(&range);
                }
            }
            ItemKind::Started => {
                // The span now has a state to continue from, so its next subscription needs only
                // changes.
                if span.origin != Origin::Cursor {
                    span.origin = Origin::Cursor;
                    span.base = item.ts;
                }
                span.is_live = true;
                self.has_caught_up = true;
            }
            ItemKind::Resolved => {
                // A new subscription can report less than the last one, and the buffer has ignored
                // the changes above its limit.
                span.resolved = span.resolved.max(item.ts.min(self.buffer.limit()));
                // All keys have now got as far as the progress. Cutting the span there would take its first part
                // back.
                span.progress.take_if(|progress| progress.ts <= item.ts);
                self.has_caught_up |= !span.is_live;
            }
            // Above the limit the buffer has ignored the changes, so the progress would skip them.
            ItemKind::Progress if item.ts <= self.buffer.limit() => {
                let key = item.key.clone();
                span.progress = Some(Progress { key, ts: item.ts });
                self.has_caught_up = true;
            }
            ItemKind::Ended => self.unsubscribe(start),
            ItemKind::TooOld => return self.on_too_old(start, item),
            _ => {}
        }
        Ok(Subscriptions::Kept)
    }

    fn on_too_old(&mut self, start: &Bytes, item: &Item) -> Result<Subscriptions, WatchError> {
        let latest = self
            .spans
            .iter()
            .map(WatchSpan::position)
            .fold(item.ts, u64::max);
        let Some(span) = self.spans.at_mut(start) else {
            return Ok(Subscriptions::Kept);
        };
        let range = span.range.clone();
        if self.phase == Phase::Starting {
            // The consumer has got nothing yet, so the watch can simply start later.
            *span = WatchSpan::new(range, Origin::Now, span.position());
            return Ok(Subscriptions::Kept);
        }
        if !self.settings.snapshot {
            let cause = item
                .value
                .as_ref()
                .map(|text| String::from_utf8_lossy(text));
            return Err(WatchError::TooOld {
                range: self.space.user_range(&range).unwrap_or_default(),
                reason: format!(
                    "{}, so changes up to timestamp {} are missing",
                    cause.as_deref().unwrap_or(UNKNOWN_REASON),
                    item.ts
                ),
            });
        }
        // A span that no store has accepted yet comes from the consumer's own position.
        let is_own_snapshot = self.phase == Phase::Snapshot && span.resolved != 0;
        self.phase = Phase::Snapshot;
        // The snapshot must not take the consumer back behind a position that it has reached.
        self.not_before = self.not_before.max(latest);
        if is_own_snapshot || planted::is(Planted::ResetOfOneSpan) {
            *span = WatchSpan::new(range.clone(), Origin::Snapshot, 0);
            // A range deletion may also concern other spans, and its release skips this one.
            let is_replaced =
                |item: &Item| item.kind() == ItemKind::Change && range.contains(&item.key);
            self.buffer.take(u64::MAX, is_replaced);
            self.to_reset.push(range);
            return Ok(Subscriptions::Kept);
        }
        self.reset_all();
        Ok(Subscriptions::Ended)
    }

    /// Handles the loss of the history from which the consumer has got its events. PD has issued `now` since. All
    /// subscriptions end.
    pub(super) fn on_history_lost(&mut self, now: u64) -> Result<(), WatchError> {
        if !self.settings.snapshot {
            return Err(WatchError::TooOld {
                range: self.space.user_range(&self.range).unwrap_or_default(),
                reason: RETURNED_TO_COPY.into(),
            });
        }
        self.phase = Phase::Snapshot;
        self.not_before = self.not_before.max(now);
        self.reset_all();
        Ok(())
    }

    /// Sets the timestamp that later positions carry as [`Position::issued`](super::position::Position::issued).
    pub(super) fn set_issued(&mut self, issued: u64) {
        self.output.issued = issued;
    }

    fn reset_all(&mut self) {
        let whole = WatchSpan::new(self.range.clone(), Origin::Snapshot, 0);
        self.spans = [whole].into_iter().collect();
        // The buffered changes precede the new snapshot or come again after it, so none is lost.
        self.buffer = Buffer::default();
        self.to_reset = vec![self.range.clone()];
    }

    /// Delivers what the frontier has passed, and then a checkpoint or a resume point if there is one.
    pub(super) fn advance(&mut self) -> Result<Subscriptions, WatchError> {
        // ANCHOR: frontier
        let following = self
            .spans
            .iter()
            .filter(|span| span.origin == Origin::Cursor);
        self.frontier = following.map(|span| span.resolved).min().unwrap_or(0);
        self.release(self.frontier)?;
        let mut is_complete = true;
        let mut newest_base = self.not_before;
        for span in self.spans.iter_mut() {
            if span.origin == Origin::Cursor {
                span.base = span.base.max(self.frontier);
                newest_base = newest_base.max(span.base);
            } else {
                is_complete = false;
            }
        }
        // A span whose snapshot is newer than the frontier has no state at the frontier.
        let is_exact = is_complete && newest_base <= self.frontier;
        if is_exact && self.frontier > self.checkpoint {
            self.deliver_checkpoint(self.frontier);
        }
        // ANCHOR_END: frontier
        if is_complete && self.phase == Phase::Starting && self.space.txn {
            self.start_after(newest_base);
        }
        let is_sorting = self.settings.ordered || self.phase == Phase::Starting;
        if !is_sorting {
            // Immediate mode has buffered only while it was starting, and owes no order.
            self.release(u64::MAX)?;
        }
        let has_caught_up = std::mem::take(&mut self.has_caught_up);
        match self.phase {
            Phase::Snapshot => self.output.resume_point(&self.spans, Stage::Snapshot),
            Phase::Following if has_caught_up => {
                self.output.resume_point(&self.spans, Stage::CatchUp)
            }
            Phase::Following | Phase::Starting => {}
        }
        let limit = self.buffer.limit();
        if limit == u64::MAX || (is_sorting && self.frontier < limit) {
            return Ok(Subscriptions::Kept);
        }
        // Everything up to the limit is delivered. The stores have already sent the ignored
        // changes, and repeat them only for new subscriptions.
        self.buffer.lift_limit();
        let starts: Vec<Bytes> = self
            .spans
            .iter()
            .map(|span| span.range.start.clone())
            .collect();
        for start in starts {
            self.unsubscribe(&start);
        }
        Ok(Subscriptions::Ended)
    }

    fn deliver_checkpoint(&mut self, ts: u64) {
        debug_assert!(ts >= self.checkpoint, "checkpoints never go back");
        debug_assert!(
            self.spans
                .iter()
                .all(|span| span.origin == Origin::Cursor && span.base == ts),
            "a checkpoint is one state of all keys"
        );
        self.phase = Phase::Following;
        self.checkpoint = ts;
        // Only a part of a large transaction is worth a resume point beyond the checkpoint.
        self.has_caught_up &= self.spans.iter().any(|span| span.progress.is_some());
        self.output.checkpoint(ts);
    }

    /// Starts a watch of transactional keys without waiting for their locks. A transaction that commits at
    /// or below `ts` precedes the watch, whenever its locks are resolved.
    fn start_after(&mut self, ts: u64) {
        self.start_ts = ts;
        self.buffer.take(ts, |_| true);
        for span in self.spans.iter_mut() {
            span.base = ts;
        }
        self.deliver_checkpoint(ts);
    }

    /// Delivers the buffered changes up to `ts`, except those that a later snapshot includes.
    fn release(&mut self, ts: u64) -> Result<(), WatchError> {
        // The frontier says nothing about a span whose snapshot is still arriving.
        let is_due = |item: &Item| {
            item.kind() == ItemKind::DeleteRange
                || self
                    .spans
                    .at(&item.key)
                    .is_none_or(|span| span.origin != Origin::Snapshot)
        };
        let due = self.buffer.take(ts, is_due);
        // These changes precede the first checkpoint, at which the watch begins.
        if self.phase == Phase::Starting {
            return Ok(());
        }
        for item in due {
            // The consumer already has everything up to a span's base. Delivering such a change could replace a
            // newer row of its snapshot.
            let lacks = |span: &&WatchSpan| span.origin == Origin::Cursor && span.base < item.ts;
            if item.kind() == ItemKind::DeleteRange {
                // The deletion is cut to the spans that lack it. In one with a newer snapshot, it
                // would remove keys that were written after it.
                let deleted = deleted_range(&item);
                let spans = self.spans.iter().filter(lacks);
                for span in spans.filter(|span| span.range.overlaps(&deleted)) {
                    self.output
                        .delete_range(&span.range.intersect(&deleted), item.ts);
                }
            } else if self.spans.at(&item.key).filter(lacks).is_some() {
                self.output.item(item)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::scope::{Bound, Scope};
    use super::*;

    /// Holds two of the test's changes.
    const BUFFER_BYTES: usize = 3000;

    fn item(kind: ItemKind, key: &'static str, ts: u64) -> Item {
        Item {
            kind: kind.into(),
            key: key.into(),
            ts,
            value: Some(vec![0; 1000].into()),
            ..Item::default()
        }
    }

    #[test]
    fn changes_that_an_overflow_has_dropped_are_requested_again() {
        let range = KeyRange::new("a", "z");
        let start = Start {
            cluster_id: 1,
            scope: Scope {
                space: Space::default(),
                name_hash: 0,
                start: Bound::whole(range.start.clone()),
                end: Bound::whole(range.end.clone()),
            },
            range: range.clone(),
            spans: vec![WatchSpan::new(range.clone(), Origin::Now, 0)],
            is_in_snapshot: false,
            now: 10,
            safe_point: None,
        };
        let memory = Memory::new(None, BUFFER_BYTES);
        let mut merger = Merger::new(start, Settings::default(), memory);
        // The first subscription ends before the first checkpoint, and the second catches up with a batch at 12.
        for item in [
            item(ItemKind::Started, "", 10),
            item(ItemKind::Ended, "", 0),
            item(ItemKind::Change, "b", 11),
            item(ItemKind::Resolved, "", 11),
            item(ItemKind::Change, "c", 12),
            item(ItemKind::Progress, "c", 12),
            item(ItemKind::Change, "d", 12),
        ] {
            for range in merger.unsubscribed() {
                merger.subscribe(range).unwrap();
            }
            if item.kind() == ItemKind::Change {
                merger.on_data(item).unwrap();
            } else {
                assert!(merger.on_marker(&range.start, &item).unwrap() == Subscriptions::Kept);
            }
        }
        assert!(merger.advance().unwrap() == Subscriptions::Ended);
        assert_eq!(merger.checkpoint, 11);

        let ranges = merger.unsubscribed();
        let positions: Vec<u64> = ranges
            .into_iter()
            .map(|range| merger.subscribe(range).unwrap().ts)
            .collect();
        assert_eq!(positions, [11]);
    }
}
