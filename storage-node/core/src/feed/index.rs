//! Finds the spans that a change concerns, in logarithmic time.

use crate::region::changes::{Effect, KeyChange};
use bytes::Bytes;
use intervaltree::IntervalTree;
use std::ops::Range;
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::DataKind;

/// A span, which may have ended since the index was built.
#[derive(Clone, Copy)]
pub(super) struct Subscriber {
    pub(super) session: u64,
    pub(super) span: u64,
    pub(super) wants_previous: bool,
}

/// The number of a data kind, and a key.
type Point = (i32, Bytes);

pub(super) struct SpanIndex(IntervalTree<Point, Subscriber>);

fn interval(kind: DataKind, start: &Bytes, end: &Bytes) -> Range<Point> {
    // An unbounded range ends where the next kind begins.
    (kind as i32, start.clone())..(kind as i32 + i32::from(end.is_empty()), end.clone())
}

impl<'a> FromIterator<(DataKind, &'a KeyRange, Subscriber)> for SpanIndex {
    fn from_iter<I: IntoIterator<Item = (DataKind, &'a KeyRange, Subscriber)>>(spans: I) -> Self {
        Self(
            spans
                .into_iter()
                .map(|(kind, range, subscriber)| {
                    (interval(kind, &range.start, &range.end), subscriber)
                })
                .collect(),
        )
    }
}

impl SpanIndex {
    /// Replaces the contents of `found`.
    pub(super) fn find(&self, change: &KeyChange, found: &mut Vec<Subscriber>) {
        let matches = match &change.effect {
            Effect::DeleteRange { end } | Effect::Gap { end } => {
                self.0.query(interval(change.kind, &change.key, end))
            }
            _ => self.0.query_point((change.kind as i32, change.key.clone())),
        };
        found.clear();
        found.extend(matches.map(|element| element.value));
    }
}
