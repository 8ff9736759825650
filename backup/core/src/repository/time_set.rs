//! A set of timestamps, stored as closed intervals.

/// Sorted intervals without a common timestamp. Intervals that merely follow each other stay separate:
/// the changes after 1 up to 4 and those after 5 up to 9 lack the change at 5.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeSet(Vec<(u64, u64)>);

impl TimeSet {
    /// Adds the timestamps from `from` to `to`, if there are any.
    pub fn insert(&mut self, (from, to): (u64, u64)) {
        if from > to {
            return;
        }
        let first = self.0.partition_point(|(_, end)| *end < from);
        let last = self.0.partition_point(|(start, _)| *start <= to);
        let join =
            |(from, to): (u64, u64), (start, end): &(u64, u64)| (from.min(*start), to.max(*end));
        let joined = self.0[first..last].iter().fold((from, to), join);
        self.0.splice(first..last, [joined]);
    }

    /// Removes the timestamps from `from` to `to`, except that an interval may still begin at `to`.
    pub fn cut(&mut self, from: u64, to: u64) {
        let mut rest = Vec::new();
        for (start, end) in self.0.drain(..) {
            if start < from {
                rest.push((start, end.min(from - 1)));
            }
            if end > to {
                rest.push((start.max(to), end));
            }
        }
        self.0 = rest;
    }

    /// Returns the newest timestamp.
    pub fn last(&self) -> Option<u64> {
        self.0.last().map(|(_, to)| *to)
    }

    /// Returns the intervals, oldest first.
    pub fn intervals(&self) -> &[(u64, u64)] {
        &self.0
    }

    /// Returns the interval that has a timestamp.
    pub fn around(&self, ts: u64) -> Option<(u64, u64)> {
        let found = self.0.get(self.0.partition_point(|(_, to)| *to < ts));
        found.copied().filter(|(from, _)| *from <= ts)
    }

    pub fn intersect(&self, other: &Self) -> Self {
        let parts = self.0.iter().flat_map(|(from, to)| {
            let later = &other.0[other.0.partition_point(|(_, end)| end < from)..];
            let overlapping = later.iter().take_while(move |(start, _)| start <= to);
            overlapping.map(move |(start, end)| (*from.max(start), *to.min(end)))
        });
        Self(parts.collect())
    }
}

impl FromIterator<(u64, u64)> for TimeSet {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(intervals: I) -> Self {
        let mut set = Self::default();
        let mut sorted = Vec::from_iter(intervals);
        sorted.sort_unstable();
        sorted.into_iter().for_each(|interval| set.insert(interval));
        set
    }
}
