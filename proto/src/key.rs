//! Half-open key ranges, in which an empty bound is unbounded.

use crate::metapb::Region;
use bytes::Bytes;

/// The longest key of a point request, without its keyspace prefix. Range bounds are exempt, because clients
/// send longer ones to mean "unbounded".
pub const KEY_BYTES_MAX: usize = 8 << 10;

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

    /// Returns the range of the keys that begin with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let start: Bytes = prefix.into();
        let last = start.iter().rposition(|byte| *byte < u8::MAX);
        let end = last.map(|last| [&start[..last], &[start[last] + 1]].concat());
        Self::new(start, end.unwrap_or_default())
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

/// A set of keys, kept as sorted and disjoint ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeSet(Vec<KeyRange>);

/// Joins the ranges that overlap. Ranges that only touch stay separate.
impl<R: Into<KeyRange>> FromIterator<R> for RangeSet {
    fn from_iter<I: IntoIterator<Item = R>>(ranges: I) -> Self {
        let mut ranges: Vec<KeyRange> = ranges.into_iter().map(Into::into).collect();
        ranges.retain(|range| !range.is_empty());
        ranges.sort_by(|left, right| left.start.cmp(&right.start));
        ranges.dedup_by(|next, joined| {
            let overlaps = joined.overlaps(next);
            if overlaps && !joined.covers(next) {
                joined.end = next.end.clone();
            }
            overlaps
        });
        Self(ranges)
    }
}

impl RangeSet {
    /// Returns all ranges in key order.
    pub fn ranges(&self) -> &[KeyRange] {
        &self.0
    }

    /// Returns the ranges that overlap `range`, which must not be empty.
    pub fn overlapping(&self, range: &KeyRange) -> &[KeyRange] {
        let is_below = |one: &KeyRange| !one.end.is_empty() && one.end <= range.start;
        let rest = &self.0[self.0.partition_point(is_below)..];
        &rest[..rest.partition_point(|one| one.overlaps(range))]
    }

    /// Returns whether the set has a key.
    pub fn contains(&self, key: &[u8]) -> bool {
        let starting_below = &self.0[..self.0.partition_point(|one| one.start <= key)];
        starting_below.last().is_some_and(|one| one.contains(key))
    }

    /// Returns whether the set has a key of `range`.
    pub fn overlaps(&self, range: &KeyRange) -> bool {
        !self.overlapping(range).is_empty()
    }

    /// Returns the parts of `range` that are not in the set.
    pub fn gaps(&self, range: &KeyRange) -> Vec<KeyRange> {
        let mut gaps = Vec::new();
        let mut rest = range.clone();
        for covered in self.overlapping(range) {
            if covered.start > rest.start {
                gaps.push(KeyRange::new(rest.start, covered.start.clone()));
            }
            if covered.end.is_empty() {
                return gaps;
            }
            rest.start = covered.end.clone();
        }
        gaps.extend((!rest.is_empty()).then_some(rest));
        gaps
    }
}
