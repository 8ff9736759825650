//! Tracks, per key range, the timestamp up to which all locks are resolved.
//!
//! Stores report this for the regions that they lead, and the minimum over the key space bounds the
//! GC safe point. Reports are indexed by key range because they remain true across splits, merges
//! and leader changes. Adjacent ranges with equal timestamps share an entry, so there is at most
//! about one per region.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use yadkv_proto::id::StoreId;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::ResolvedRange;

/// The reports received in this leader's term.
#[derive(Debug)]
pub(super) struct ResolvedRanges {
    /// The resolved timestamp from each key up to the next.
    resolved: BTreeMap<Bytes, Ts>,
    /// The number of garbage rows that each store reported.
    garbage: BTreeMap<StoreId, u64>,
}

impl Default for ResolvedRanges {
    fn default() -> Self {
        Self {
            // A range that nobody has reported may have locks of any age, so it holds the safe point back.
            resolved: BTreeMap::from([(Bytes::new(), Ts::ZERO)]),
            garbage: BTreeMap::new(),
        }
    }
}

impl ResolvedRanges {
    /// Records a store's report on the regions that it leads.
    pub(super) fn report(&mut self, store: StoreId, ranges: Vec<ResolvedRange>, garbage: u64) {
        self.garbage.insert(store, garbage);
        for range in ranges {
            if range.end.is_empty() || range.start < range.end {
                self.resolve(range);
            }
        }
    }

    fn before(&self, bound: Bound<&Bytes>) -> Option<Ts> {
        let mut before = self.resolved.range::<Bytes, _>((Bound::Unbounded, bound));
        before.next_back().map(|(_, ts)| *ts)
    }

    fn resolve(&mut self, ResolvedRange { start, end, ts }: ResolvedRange) {
        let ts = Ts(ts);
        let behind = self.before(Bound::Included(&end)).unwrap_or(Ts::ZERO);
        let upper = if end.is_empty() {
            Bound::Unbounded
        } else {
            Bound::Excluded(&end)
        };
        let inside = self
            .resolved
            .range::<Bytes, _>((Bound::Included(&start), upper));
        let inside: Vec<Bytes> = inside.map(|(key, _)| key.clone()).collect();
        for key in inside {
            self.resolved.remove(&key);
        }
        if !end.is_empty() {
            if behind == ts {
                self.resolved.remove(&end);
            } else {
                self.resolved.insert(end, behind);
            }
        }
        if self.before(Bound::Excluded(&start)) != Some(ts) {
            self.resolved.insert(start, ts);
        }
    }

    /// Returns the first key with the lowest resolved timestamp, and that timestamp.
    pub(super) fn resolved(&self) -> (&[u8], Ts) {
        let lowest = self.resolved.iter().min_by_key(|(_, ts)| **ts);
        lowest.map_or((&[], Ts::ZERO), |(key, ts)| (key, *ts))
    }

    /// Returns the number of rows that GC can delete now or later.
    pub(super) fn garbage(&self) -> u64 {
        let rows = self.garbage.values();
        rows.fold(0, |sum, rows| sum.saturating_add(*rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn range(start: &str, end: &str, ts: u64) -> ResolvedRange {
        ResolvedRange {
            start: start.to_owned().into(),
            end: end.to_owned().into(),
            ts,
        }
    }

    #[test]
    fn the_slowest_region_decides() {
        let mut gc = ResolvedRanges::default();
        assert_eq!(gc.resolved(), (&b""[..], Ts(0)));
        gc.report(StoreId(1), vec![range("", "m", 10)], 5);
        assert_eq!(gc.resolved(), (&b"m"[..], Ts(0)));
        gc.report(StoreId(2), vec![range("m", "", 8)], 7);
        assert_eq!((gc.resolved(), gc.garbage()), ((&b"m"[..], Ts(8)), 12));
        gc.report(StoreId(1), vec![range("m", "", 10)], 3);
        assert_eq!((gc.resolved(), gc.garbage()), ((&b""[..], Ts(10)), 10));
        assert_eq!(gc.resolved.len(), 1, "equal neighbours are coalesced");
    }

    proptest! {
        #[test]
        fn the_latest_report_wins_for_each_key(
            message in prop::collection::vec((0..12_u8, 0..12_u8, 0..5_u64), 0..40),
        ) {
            let (mut gc, mut keys) = (ResolvedRanges::default(), [0; 12]);
            for (start, end, ts) in message {
                let bound = |name: u8| match name {
                    0 => String::new(),
                    name => char::from(b'a' + name).to_string(),
                };
                gc.report(StoreId(1), vec![range(&bound(start), &bound(end), ts)], 0);
                let end = if end == 0 { 12 } else { end };
                for key in start..end {
                    keys[usize::from(key)] = ts;
                }
                let found: Vec<u64> = (0..12)
                    .map(|key| gc.before(Bound::Included(&bound(key).into())).map_or(99, |ts| ts.0))
                    .collect();
                prop_assert_eq!(&found[..], &keys[..]);
                prop_assert_eq!(gc.resolved().1, Ts(keys.iter().copied().min().unwrap_or(0)));
            }
        }
    }
}
