//! A value for every key, stored as ranges of keys with equal values.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use yadkv_proto::key::KeyRange;

/// Each value holds from its key up to the next one. The empty key is always present.
#[derive(Clone, Debug)]
pub(super) struct RangeMap<V>(BTreeMap<Bytes, V>);

impl<V: Default> Default for RangeMap<V> {
    fn default() -> Self {
        Self([(Bytes::new(), V::default())].into())
    }
}

impl<V: Clone + PartialEq> RangeMap<V> {
    /// Changes the values of the keys in a range.
    pub(super) fn update(&mut self, range: &KeyRange, mut change: impl FnMut(&mut V)) {
        if range.is_empty() {
            return;
        }
        self.split_at(&range.start);
        self.split_at(&range.end);
        let mut starts = vec![range.end.clone()];
        let values = self.0.range_mut(range.start.clone()..);
        for (start, value) in values.take_while(|(start, _)| range.contains(start)) {
            change(value);
            starts.push(start.clone());
        }
        for start in starts {
            let mut values = self.0.range(..=start.clone()).map(|(_, value)| value);
            if values.next_back() == values.next_back() {
                self.0.remove(&start);
            }
        }
    }

    /// Divides a range into parts with one value each, in key order.
    pub(super) fn parts(&self, range: &KeyRange) -> Vec<(KeyRange, &V)> {
        let later = self
            .0
            .range::<Bytes, _>((Excluded(&range.start), Unbounded));
        let mut parts = Vec::from_iter(self.at(&range.start).map(|value| (range.clone(), value)));
        for (start, value) in later.take_while(|(start, _)| range.contains(start)) {
            if let Some((previous, _)) = parts.last_mut() {
                previous.end = start.clone();
            }
            parts.push((KeyRange::new(start.clone(), range.end.clone()), value));
        }
        parts
    }

    fn at(&self, key: &Bytes) -> Option<&V> {
        let mut earlier = self.0.range::<Bytes, _>((Unbounded, Included(key)));
        earlier.next_back().map(|(_, value)| value)
    }

    fn split_at(&mut self, key: &Bytes) {
        if let Some(value) = self.at(key).cloned() {
            // A slice would keep a whole index in memory.
            self.0.insert(Bytes::copy_from_slice(key), value);
        }
    }
}
