//! The keys that a request selects.

use crate::limits::KEY_BYTES_MAX;
use bytes::Bytes;
use std::ops::Bound;

/// One key, a half-open range, or all keys from one on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    pub(crate) start: Bytes,
    pub(crate) end: Option<End>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    /// The span has only its start.
    Start,
    Before(Bytes),
}

/// Copies a bound out of its request. No key can tell a longer one from its first bytes.
fn short_copy(bound: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&bound[..bound.len().min(KEY_BYTES_MAX + 1)])
}

impl Span {
    /// Interprets the fields `key` and `range_end` of a request.
    pub(crate) fn new(key: &Bytes, range_end: &Bytes) -> Self {
        let end = match &range_end[..] {
            [] => Some(End::Start),
            [0] => None,
            _ => Some(End::Before(range_end.clone())),
        };
        let start = key.clone();
        Self { start, end }
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(&self.end, Some(End::Before(end)) if *end <= self.start)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            Some(End::Start) => key == self.start,
            Some(End::Before(end)) => key >= &self.start[..] && key < &end[..],
            None => key >= &self.start[..],
        }
    }

    /// Returns a span of the same keys that is cheap to keep.
    pub(crate) fn detached(&self) -> Self {
        let end = match &self.end {
            Some(End::Before(end)) => Some(End::Before(short_copy(end))),
            other => other.clone(),
        };
        let start = short_copy(&self.start);
        Self { start, end }
    }

    pub(crate) fn bytes(&self) -> usize {
        match &self.end {
            Some(End::Before(end)) => self.start.len() + end.len(),
            Some(End::Start) | None => self.start.len(),
        }
    }

    /// Returns a prefix that all of its keys have.
    pub(crate) fn common_prefix(&self) -> &[u8] {
        match &self.end {
            Some(End::Start) => &self.start,
            Some(End::Before(end)) => {
                let pairs = self.start.iter().zip(end);
                &self.start[..pairs.take_while(|(left, right)| left == right).count()]
            }
            None => &[],
        }
    }

    /// Returns the bounds of its keys after `after`, which must be one of them. An empty span has none.
    pub(super) fn bounds<'a>(&'a self, after: Option<&'a [u8]>) -> Option<Bounds<'a>> {
        if self.is_empty() {
            return None;
        }
        let lower = after.map_or(Bound::Included(&self.start[..]), Bound::Excluded);
        let upper = match &self.end {
            Some(End::Start) => Bound::Included(&self.start[..]),
            Some(End::Before(end)) => Bound::Excluded(&end[..]),
            None => Bound::Unbounded,
        };
        Some((lower, upper))
    }
}

pub(super) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);
