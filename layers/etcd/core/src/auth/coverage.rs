//! The keys that some permissions cover.

use crate::index::{End, Span};
use bytes::Bytes;

/// The first key after an interval.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    Key(Bytes),
    Unbounded,
}

impl Limit {
    pub(super) fn of(span: &Span) -> Self {
        match &span.end {
            Some(End::Start) => Self::Key([&span.start[..], &[0]].concat().into()),
            Some(End::Before(end)) => Self::Key(end.clone()),
            None => Self::Unbounded,
        }
    }

    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(limit) => key < &limit[..],
            Self::Unbounded => true,
        }
    }
}

#[derive(Debug)]
struct Interval {
    start: Bytes,
    limit: Limit,
}

/// Disjoint intervals in order.
#[derive(Debug)]
pub(super) struct Coverage(Vec<Interval>);

impl Coverage {
    pub(super) fn new(spans: impl Iterator<Item = Span>) -> Self {
        let mut spans = Vec::from_iter(spans);
        spans.sort();
        let mut intervals: Vec<Interval> = Vec::new();
        for span in spans {
            let limit = Limit::of(&span);
            match intervals.last_mut() {
                Some(last) if last.limit >= Limit::Key(span.start.clone()) => {
                    last.limit = limit.max(last.limit.clone());
                }
                _ => intervals.push(Interval {
                    start: span.start,
                    limit,
                }),
            }
        }
        Self(intervals)
    }

    /// Returns the end of the interval that has a key.
    pub(super) fn reach(&self, key: &[u8]) -> Option<&Limit> {
        let count = self.0.partition_point(|one| &one.start[..] <= key);
        let limit = &self.0[..count].last()?.limit;
        limit.is_after(key).then_some(limit)
    }
}
