//! Finds the spans or lock tables that a change concerns, in logarithmic time.

use crate::region::changes::{Effect, KeyChange};
use bytes::Bytes;
use intervaltree::IntervalTree;
use std::ops::Range;
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::DataKind;

/// The number of a data kind, and a key.
type Point = (i32, Bytes);

/// Values by key range. It cannot change, so a value may have ended since it was built.
pub(super) struct RangeIndex<T>(IntervalTree<Point, T>);

fn interval(kind: DataKind, start: &Bytes, end: &Bytes) -> Range<Point> {
    // An unbounded range ends where the next kind begins.
    (kind as i32, start.clone())..(kind as i32 + i32::from(end.is_empty()), end.clone())
}

impl<'a, T> FromIterator<(DataKind, &'a KeyRange, T)> for RangeIndex<T> {
    fn from_iter<I: IntoIterator<Item = (DataKind, &'a KeyRange, T)>>(values: I) -> Self {
        let elements = values
            .into_iter()
            .map(|(kind, range, value)| (interval(kind, &range.start, &range.end), value));
        Self(elements.collect())
    }
}

impl<T: Copy> RangeIndex<T> {
    /// Replaces the contents of `found`.
    pub(super) fn find(&self, change: &KeyChange, found: &mut Vec<T>) {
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
