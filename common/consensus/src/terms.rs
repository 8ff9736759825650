//! A run-length cache of the terms near the end of the log, which raft-rs needs for every append
//! and acknowledgement.
//!
//! ```text
//! index  6 7 8 9 10 11      runs  (6, t6) (9, t7) (11, t9)
//! term   6 6 6 7  7  9
//! ```

use std::collections::VecDeque;
use yadkv_proto::id::{Index, Term};

/// The limit on cached runs, one per term. Older terms are read from the log.
const RUNS_MAX: usize = 256;

/// The terms of a non-empty suffix of the log.
#[derive(Debug)]
pub(crate) struct Terms {
    /// The first index and term of each run, ascending in both.
    runs: VecDeque<(Index, Term)>,
    /// An inline copy of the last run, which serves nearly all lookups.
    newest: (Index, Term),
    last: Index,
}

impl Terms {
    pub(crate) fn new(last: Index, term: Term) -> Self {
        Self {
            runs: VecDeque::from([(last, term)]),
            newest: (last, term),
            last,
        }
    }

    pub(crate) fn last(&self) -> Index {
        self.last
    }

    pub(crate) fn last_term(&self) -> Term {
        self.newest.1
    }

    /// Returns the term at `index` if it is cached.
    pub(crate) fn get(&self, index: Index) -> Option<Term> {
        if index > self.last {
            return None;
        }
        if index >= self.newest.0 {
            return Some(self.newest.1);
        }
        let after = self.runs.partition_point(|run| run.0 <= index);
        self.runs.get(after.checked_sub(1)?).map(|run| run.1)
    }

    /// Records a new last entry, replacing any at or after `index`.
    pub(crate) fn append(&mut self, index: Index, term: Term) {
        self.last = index;
        if index > self.newest.0 && term == self.newest.1 {
            return;
        }
        while self.runs.back().is_some_and(|run| run.0 >= index) {
            self.runs.pop_back();
        }
        if self.runs.back().is_none_or(|run| run.1 != term) {
            self.runs.push_back((index, term));
        }
        if self.runs.len() > RUNS_MAX {
            self.runs.pop_front();
        }
        self.newest = self.runs[self.runs.len() - 1];
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Compares the cache with a plain list under appends that overwrite and extend.
        #[test]
        fn matches_a_plain_list(steps in proptest::collection::vec((0..4_u64, 1..5_usize, 0..2_u64), 1..40)) {
            let mut terms = Terms::new(Index(5), Term(5));
            let mut list = vec![(5_u64, 5_u64)];
            let mut term = 5;
            for (truncated, count, raise) in steps {
                term += raise;
                let last = list.last().unwrap().0;
                let start = (last + 1 - truncated.min(last - 5)).max(6);
                list.retain(|entry| entry.0 < start);
                for index in start..start + count as u64 {
                    list.push((index, term));
                    terms.append(Index(index), Term(term));
                }
                for (index, term) in &list {
                    if let Some(known) = terms.get(Index(*index)) {
                        prop_assert_eq!(known, Term(*term));
                    }
                }
                prop_assert_eq!(terms.last().0, list.last().unwrap().0);
                prop_assert_eq!(terms.last_term().0, list.last().unwrap().1);
                prop_assert_eq!(terms.get(Index(terms.last().0 + 1)), None);
            }
        }
    }
}
