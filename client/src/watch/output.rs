//! Turns items into the events of a consumer, and spans into its resume points.

use super::buffer::{self, deleted_range};
use super::cursor::{Cursor, ResumePoint};
use super::event::{Event, Previous, Update};
use super::position::{Part, Position, Stage};
use super::scope::Scope;
use super::settings::Settings;
use super::spans::{Spans, WatchSpan};
use crate::error::Error;
use crate::tso::Timestamp;
use bytes::Bytes;
use yadkv_proto::feedpb::{Item, ItemKind, Origin};
use yadkv_proto::key::KeyRange;

/// The size of the events between two resume points of a snapshot.
const POINT_INTERVAL_BYTES: usize = 64 << 10;
/// The size of a resume point's parts. The keys after that start again, which is always safe.
const PARTS_BYTES_MAX: usize = 16 << 10;
/// The size of a part apart from its key.
const PART_BYTES: usize = 9;

pub(super) struct Output {
    cluster_id: u64,
    scope: Scope,
    settings: Settings,
    /// As in [`Position`].
    pub(super) issued: u64,
    pub(super) ready: Vec<Update>,
    /// The size of the events since the last resume point that was not a checkpoint.
    unsaved_bytes: usize,
}

impl Output {
    pub(super) fn new(cluster_id: u64, scope: Scope, settings: Settings) -> Self {
        Self {
            cluster_id,
            scope,
            settings,
            issued: 0,
            ready: Vec::new(),
            unsaved_bytes: 0,
        }
    }

    fn push(&mut self, event: Event) {
        self.ready.push(Update::Event(event));
    }

    /// Delivers a change, a range deletion or a row.
    pub(super) fn item(&mut self, item: Item) -> Result<(), Error> {
        self.unsaved_bytes = self.unsaved_bytes.saturating_add(buffer::bytes(&item));
        if item.kind() == ItemKind::DeleteRange {
            self.delete_range(&deleted_range(&item), item.ts);
            return Ok(());
        }
        let key = self
            .scope
            .space
            .user_key(&item.key)
            .ok_or_else(|| Error::Refused {
                call: super::CALL,
                reason: "a store sent a malformed key".into(),
            })?;
        let timestamp = Timestamp::from_version(item.ts);
        let previous = item.previous.map(|value| Previous {
            value,
            timestamp: Timestamp::from_version(item.previous_ts),
        });
        self.push(match item.value {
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

    pub(super) fn delete_range(&mut self, routing: &KeyRange, ts: u64) {
        if let Some(range) = self.scope.space.user_range(routing) {
            let timestamp = Timestamp::from_version(ts);
            self.push(Event::DeleteRange { range, timestamp });
        }
    }

    pub(super) fn reset(&mut self, routing: &KeyRange) {
        if let Some(range) = self.scope.space.user_range(routing) {
            self.push(Event::Reset(range));
        }
    }

    pub(super) fn checkpoint(&mut self, ts: u64) {
        let position = Position {
            issued: self.issued,
            ..Position::checkpoint(self.cluster_id, Some(self.scope.clone()), ts)
        };
        self.push(Event::Checkpoint(Cursor::of(&position)));
        if self.settings.resume_points {
            self.save(position);
        }
    }

    pub(super) fn is_point_due(&self) -> bool {
        self.unsaved_bytes >= POINT_INTERVAL_BYTES
    }

    /// Delivers the position of the spans, if the consumer wants it and has got events since the last.
    pub(super) fn resume_point(&mut self, spans: &Spans, stage: Stage) {
        if !self.settings.resume_points || self.unsaved_bytes == 0 {
            return;
        }
        self.unsaved_bytes = 0;
        if let Some(parts) = self.parts(&self.delivered(spans), stage) {
            self.save(Position {
                cluster_id: self.cluster_id,
                scope: Some(self.scope.clone()),
                stage,
                parts,
                issued: self.issued,
            });
        }
    }

    fn save(&mut self, position: Position) {
        self.ready.push(Update::ResumePoint(ResumePoint(position)));
    }

    /// Returns the spans with which a watch would continue after the events so far.
    fn delivered(&self, spans: &Spans) -> Vec<WatchSpan> {
        let mut delivered: Vec<WatchSpan> = Vec::new();
        for span in spans.iter() {
            let mut rest = span.clone();
            let first = rest.cut(self.scope.space);
            for mut piece in first.into_iter().chain([rest]) {
                if self.settings.ordered {
                    // The changes after the base are still in the buffer.
                    piece.resolved = piece.resolved.min(piece.base);
                }
                let last = delivered.last_mut();
                if !last.is_some_and(|last| last.join(&piece, !self.settings.live_only)) {
                    delivered.push(piece);
                }
            }
        }
        delivered
    }

    /// Returns `None` if the spans have no safe description of a bounded size yet.
    fn parts(&self, spans: &[WatchSpan], stage: Stage) -> Option<Vec<Part>> {
        let mut parts: Vec<Part> = Vec::new();
        let mut bytes = 0;
        for (number, span) in spans.iter().enumerate() {
            let Some(range) = self.scope.space.user_range(&span.range) else {
                continue;
            };
            let start = if parts.is_empty() {
                Bytes::new()
            } else {
                range.start
            };
            let ts = (span.origin == Origin::Cursor).then(|| span.position());
            if parts.last().is_some_and(|last| last.ts == ts) {
                continue;
            }
            bytes += PART_BYTES + start.len();
            if bytes <= PARTS_BYTES_MAX {
                parts.push(Part { start, ts });
                continue;
            }
            let rest = &spans[number..];
            let mut ts = None;
            if stage != Stage::Snapshot {
                // One part stands for all remaining spans. Their lowest position repeats some changes, whereas any
                // other would skip some.
                ts = rest.iter().map(WatchSpan::position).min();
            } else if rest
                .iter()
                .any(|span| span.origin == Origin::Cursor && span.resolved == 0)
            {
                // One of these may yet turn out too old, and that must still reset the keys before it.
                return None;
            }
            parts.push(Part { start, ts });
            break;
        }
        Some(parts)
    }
}
