//! Finds the watchers of a key.
//!
//! Each span is filed under a prefix that all of its keys have: a single key under itself, and `[pods/, pods0)` under
//! `pods`. A search therefore looks only under the prefixes of its key.

use crate::index::Span;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Spans<W> {
    by_prefix: BTreeMap<Box<[u8]>, BTreeMap<Span, BTreeSet<W>>>,
    /// The number of prefixes with each length.
    lengths: BTreeMap<usize, usize>,
}

impl<W: Copy + Ord> Spans<W> {
    pub(super) fn new() -> Self {
        Self {
            by_prefix: BTreeMap::new(),
            lengths: BTreeMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_prefix.is_empty()
    }

    pub(super) fn insert(&mut self, span: &Span, watcher: W) {
        let prefix = span.common_prefix();
        let groups = self.by_prefix.entry(prefix.into()).or_default();
        if groups.is_empty() {
            *self.lengths.entry(prefix.len()).or_default() += 1;
        }
        groups.entry(span.clone()).or_default().insert(watcher);
    }

    pub(super) fn remove(&mut self, span: &Span, watcher: W) {
        let prefix = span.common_prefix();
        let Some(groups) = self.by_prefix.get_mut(prefix) else {
            return;
        };
        if let Some(group) = groups.get_mut(span) {
            group.remove(&watcher);
            if group.is_empty() {
                groups.remove(span);
            }
        }
        if !groups.is_empty() {
            return;
        }
        self.by_prefix.remove(prefix);
        if let Some(count) = self.lengths.get_mut(&prefix.len()) {
            *count -= 1;
            if *count == 0 {
                self.lengths.remove(&prefix.len());
            }
        }
    }

    /// Visits each watcher of some sorted keys once. No span is looked at twice, however many keys there are.
    pub(super) fn visit(&self, keys: &[&[u8]], mut visit: impl FnMut(W)) {
        for &length in self.lengths.keys() {
            for run in keys.chunk_by(|left, right| left.get(..length) == right.get(..length)) {
                let groups = run[0]
                    .get(..length)
                    .and_then(|prefix| self.by_prefix.get(prefix));
                for (span, group) in groups.into_iter().flatten() {
                    let below = run.partition_point(|key| *key < &span.start[..]);
                    if run.get(below).is_some_and(|key| span.contains(key)) {
                        group.iter().copied().for_each(&mut visit);
                    }
                }
            }
        }
    }

    pub(super) fn watchers(&self) -> impl Iterator<Item = W> {
        let groups = self.by_prefix.values().flat_map(BTreeMap::values);
        groups.flat_map(|group| group.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn key() -> impl Strategy<Value = Bytes> {
        vec(0..3_u8, 0..4).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn a_batch_visits_each_watcher_of_its_keys_once(
            watched in vec((key(), key(), any::<bool>()), 0..12),
            changed in vec(key(), 0..4),
        ) {
            let mut spans = Spans::new();
            let mut kept = BTreeMap::new();
            for (watcher, (start, end, _)) in watched.iter().enumerate() {
                spans.insert(&Span::new(start, end), watcher);
            }
            for (watcher, (start, end, is_kept)) in watched.iter().enumerate() {
                if *is_kept {
                    kept.insert(watcher, Span::new(start, end));
                } else {
                    spans.remove(&Span::new(start, end), watcher);
                }
            }
            let mut visited = Vec::new();
            let mut sorted = Vec::from_iter(changed.iter().map(|key| &key[..]));
            sorted.sort_unstable();
            spans.visit(&sorted, |watcher| visited.push(watcher));
            visited.sort_unstable();
            let concerned = kept.iter().filter(|(_, span)| changed.iter().any(|key| span.contains(key)));
            prop_assert_eq!(visited, Vec::from_iter(concerned.map(|(watcher, _)| *watcher)));
            for (watcher, span) in &kept {
                spans.remove(span, *watcher);
            }
            prop_assert!(spans.is_empty() && spans.lengths.is_empty());
        }
    }
}
