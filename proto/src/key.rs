//! Half-open key ranges, in which an empty bound is unbounded.

use crate::metapb::Region;
use bytes::Bytes;

/// The range `[start, end)`, which may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub start: Bytes,
    /// The exclusive upper bound. An empty key means infinity.
    pub end: Bytes,
}

impl KeyRange {
    /// Creates a range without checking the order of its bounds.
    pub fn new(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self {
            start: start.into(),
            end: end.into(),
        }
    }

    /// Returns the range of a region.
    pub fn of(region: &Region) -> Self {
        Self {
            start: region.start_key.clone(),
            end: region.end_key.clone(),
        }
    }

    /// Returns whether `key` lies in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && (self.end.is_empty() || key < &self.end[..])
    }

    /// Returns whether the range contains no key.
    pub fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start >= self.end
    }

    /// Returns whether `other` lies entirely within this range.
    pub fn covers(&self, other: &Self) -> bool {
        self.start <= other.start
            && (self.end.is_empty() || (!other.end.is_empty() && other.end <= self.end))
    }

    /// Returns whether the ranges have a key in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        let end = min_end(&self.end, &other.end);
        end.is_empty() || (&self.start).max(&other.start) < end
    }

    /// Returns the intersection, which may be empty.
    pub fn intersect(&self, other: &Self) -> Self {
        let start = self.start.clone().max(other.start.clone());
        Self {
            start,
            end: min_end(&self.end, &other.end).clone(),
        }
    }
}

/// Returns the smaller of two upper bounds, where an empty one is infinity.
pub fn min_end<'a>(left: &'a Bytes, right: &'a Bytes) -> &'a Bytes {
    if left.is_empty() || (!right.is_empty() && right < left) {
        right
    } else {
        left
    }
}
