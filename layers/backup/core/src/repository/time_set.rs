//! A set of timestamps, stored as closed intervals.

use yadkv_proto::ts::Ts;

/// The timestamps from `from` to `to`, including both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimeRange {
    pub from: Ts,
    pub to: Ts,
}

impl TimeRange {
    pub fn new(from: Ts, to: Ts) -> Self {
        Self { from, to }
    }
}

/// Sorted intervals without a common timestamp. Intervals that merely follow each other stay separate:
/// the changes after 1 up to 4 and those after 5 up to 9 lack the change at 5.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeSet(Vec<TimeRange>);

impl TimeSet {
    /// Adds the timestamps of a range, if there are any.
    pub fn insert(&mut self, new: TimeRange) {
        if new.from > new.to {
            return;
        }
        let first = self.0.partition_point(|one| one.to < new.from);
        let last = self.0.partition_point(|one| one.from <= new.to);
        let mut joined = new;
        for one in &self.0[first..last] {
            joined.from = joined.from.min(one.from);
            joined.to = joined.to.max(one.to);
        }
        self.0.splice(first..last, [joined]);
    }

    /// Removes the timestamps from `from` to `to`, except that an interval may still begin at `to`.
    pub fn cut(&mut self, from: Ts, to: Ts) {
        let mut rest = Vec::new();
        for one in self.0.drain(..) {
            if one.from < from {
                rest.push(TimeRange::new(one.from, one.to.min(from.prev())));
            }
            // An interval has the changes after its start, so a base at `to` needs none of the
            // removed ones.
            if one.to > to {
                rest.push(TimeRange::new(one.from.max(to), one.to));
            }
        }
        self.0 = rest;
    }

    /// Returns the newest timestamp.
    pub fn last(&self) -> Option<Ts> {
        self.0.last().map(|one| one.to)
    }

    /// Returns the intervals, oldest first.
    pub fn intervals(&self) -> &[TimeRange] {
        &self.0
    }

    /// Returns the interval that has a timestamp.
    pub fn around(&self, ts: Ts) -> Option<TimeRange> {
        let found = self.0.get(self.0.partition_point(|one| one.to < ts));
        found.copied().filter(|one| one.from <= ts)
    }

    pub fn intersect(&self, other: &Self) -> Self {
        let parts = self.0.iter().flat_map(|own| {
            let later = &other.0[other.0.partition_point(|one| one.to < own.from)..];
            let overlapping = later.iter().take_while(move |one| one.from <= own.to);
            overlapping.map(move |one| TimeRange::new(own.from.max(one.from), own.to.min(one.to)))
        });
        Self(parts.collect())
    }
}

impl FromIterator<TimeRange> for TimeSet {
    fn from_iter<I: IntoIterator<Item = TimeRange>>(intervals: I) -> Self {
        let mut set = Self::default();
        let mut sorted = Vec::from_iter(intervals);
        sorted.sort_unstable();
        sorted.into_iter().for_each(|interval| set.insert(interval));
        debug_assert!(
            set.0.is_sorted_by(|left, right| left.to < right.from),
            "the intervals are sorted and disjoint"
        );
        set
    }
}
