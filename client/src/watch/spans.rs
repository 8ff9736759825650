//! Divides a watch's range into spans, each with its own position.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use yadkv_proto::feedpb::{Origin, Subscription};
use yadkv_proto::key::KeyRange;

#[derive(Clone)]
pub(super) struct Span {
    /// Routing keys.
    pub(super) range: KeyRange,
    /// The way in which the next subscription starts.
    pub(super) origin: Origin,
    /// The timestamp of the cursor or snapshot. Changes up to it are not delivered.
    pub(super) base: u64,
    /// All changes from `base` up to this timestamp have arrived.
    pub(super) resolved: u64,
    pub(super) is_subscribed: bool,
}

/// Spans by start key. They cover the range exactly once.
pub(super) struct Spans(BTreeMap<Bytes, Span>);

impl Spans {
    pub(super) fn new(range: KeyRange, (origin, base): (Origin, u64)) -> Self {
        Self(
            [(
                range.start.clone(),
                Span {
                    range,
                    origin,
                    base,
                    resolved: 0,
                    is_subscribed: false,
                },
            )]
            .into(),
        )
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Span> {
        self.0.values()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Span> {
        self.0.values_mut()
    }

    /// Returns the span that contains a key of the watched range.
    pub(super) fn at(&mut self, key: &[u8]) -> Option<&mut Span> {
        let found = self
            .0
            .range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back();
        found.map(|(_, span)| span)
    }

    /// Returns the ranges that need a subscription. Neighbours at the same position are joined first, so
    /// that the boundaries of merged regions do not accumulate.
    pub(super) fn unsubscribed(&mut self) -> Vec<KeyRange> {
        let mut free: Vec<Span> = self
            .0
            .extract_if(.., |_, span| !span.is_subscribed)
            .map(|(_, span)| span)
            .collect();
        free.dedup_by(|next, joined| {
            let position = |span: &Span| (span.origin, span.base, span.resolved);
            let joins = joined.range.end == next.range.start && position(joined) == position(next);
            if joins {
                joined.range.end = next.range.end.clone();
            }
            joins
        });
        let ranges = free.iter().map(|span| span.range.clone()).collect();
        self.0.extend(
            free.into_iter()
                .map(|span| (span.range.start.clone(), span)),
        );
        ranges
    }

    /// Splits `range` off the start of an unsubscribed span, and returns its subscription without ids.
    pub(super) fn subscribe(&mut self, range: KeyRange) -> Option<Subscription> {
        let span = self.0.get_mut(&range.start)?;
        let mut rest = span.clone();
        (span.range.end, span.is_subscribed) = (range.end.clone(), true);
        let (origin, ts) = (span.origin.into(), span.base.max(span.resolved));
        if rest.range.end != range.end {
            rest.range.start = range.end.clone();
            self.0.insert(range.end.clone(), rest);
        }
        Some(Subscription {
            start: range.start,
            end: range.end,
            origin,
            ts,
            ..Subscription::default()
        })
    }
}
