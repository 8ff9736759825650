//! Remembers how many keys follow a page.
//!
//! Every page reports the count of its whole remaining range, from which Kubernetes derives its paging. Counting again for
//! each page would make a list quadratic.

use crate::ids::Revision;
use crate::index::Span;
use std::collections::{BTreeMap, VecDeque};

/// The oldest count is forgotten beyond this number, which costs its list one more walk.
const COUNTS_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Remainder {
    pub(super) revision: Revision,
    pub(super) span: Span,
}

#[derive(Default)]
pub(super) struct PageCounts {
    counts: BTreeMap<Remainder, usize>,
    oldest_first: VecDeque<Remainder>,
}

impl PageCounts {
    pub(super) fn get(&self, remainder: &Remainder) -> Option<usize> {
        self.counts.get(remainder).copied()
    }

    pub(super) fn insert(&mut self, remainder: Remainder, count: usize) {
        if self.counts.insert(remainder.clone(), count).is_none() {
            self.oldest_first.push_back(remainder);
        }
        if self.oldest_first.len() > COUNTS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.counts.remove(&oldest);
        }
    }
}
