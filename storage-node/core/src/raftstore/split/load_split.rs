//! Chooses split keys that divide a hot region's load evenly.
//!
//! The candidates are the start keys of sampled requests. Keys that few requests cross are
//! preferred, because a scan across a boundary becomes two. There is no result if nearly all
//! requests hit one key or cross every candidate.

use super::split_key::legal_inside;
use crate::region::load::RequestKeys;
use bytes::Bytes;
use yadkv_proto::key::KeyRange;

/// Maximum regions from one split. With fewer, one may still overload a store; more add idle
/// overhead.
pub const PARTS_MAX: usize = 8;
/// The minimum sample size.
const SPANS_MIN: usize = 32;
/// At most one in this many requests may cross a split key.
const CROSSING: usize = 4;

/// Returns legal, ascending split keys for up to `parts` regions, each of which has requests.
pub fn split_keys(range: &KeyRange, spans: &[RequestKeys], parts: usize) -> Vec<Bytes> {
    if spans.len() < SPANS_MIN {
        return Vec::new();
    }
    let mut keys: Vec<_> = spans
        .iter()
        .filter_map(|span| legal_inside(range, &span.first))
        .collect();
    keys.sort();
    keys.dedup();
    let before = |key: &Bytes| spans.iter().filter(|span| span.first < *key).count();
    let across = |key: &Bytes| {
        let crosses = |span: &&RequestKeys| span.first < *key && span.last >= *key;
        spans.iter().filter(crosses).count()
    };
    let candidates = keys
        .into_iter()
        .map(|key| (before(&key), across(&key), key));
    let candidates: Vec<_> = candidates
        .filter(|(_, across, _)| across * CROSSING <= spans.len())
        .collect();
    let mut split_keys = Vec::new();
    let mut last = 0;
    // Each region gets at least half of an even share.
    let least = spans.len().div_ceil(2 * parts.max(1));
    for part in 1..parts {
        let wanted = part * spans.len() / parts;
        let fits = |before: usize| {
            before >= last + least
                && before + least <= spans.len()
                && before.abs_diff(wanted) < least
        };
        let best = candidates
            .iter()
            .filter(|(before, ..)| fits(*before))
            .min_by_key(|(before, across, _)| (*across, before.abs_diff(wanted)));
        if let Some((before, _, key)) = best {
            last = *before;
            split_keys.push(key.clone());
        }
    }
    split_keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(number: u32) -> Bytes {
        format!("k{number:06}").into()
    }

    fn points(numbers: impl Iterator<Item = u32>) -> Vec<RequestKeys> {
        numbers.map(|number| RequestKeys::of(key(number))).collect()
    }

    fn all() -> KeyRange {
        KeyRange::default()
    }

    #[test]
    fn load_is_split_evenly() {
        // The first tenth of the keys gets half of the requests.
        let spans = points((0..128).map(|at| if at % 2 == 0 { at / 2 } else { at * 10 }));
        let split_keys = split_keys(&all(), &spans, 4);
        assert_eq!(split_keys.len(), 3);
        let mut edges = vec![Bytes::new()];
        edges.extend(split_keys);
        edges.push("l".into());
        for pair in edges.windows(2) {
            let inside = |span: &&RequestKeys| span.first >= pair[0] && span.first < pair[1];
            let count = spans.iter().filter(inside).count();
            assert!((24..=40).contains(&count), "{count} of 128 in {pair:?}");
        }
    }

    #[test]
    fn single_hot_key_is_not_split() {
        let hot = |at: u32| if at.is_multiple_of(32) { at } else { 64 };
        assert_eq!(
            split_keys(&all(), &points((0..128).map(hot)), 8),
            Vec::<Bytes>::new()
        );
        assert_eq!(split_keys(&all(), &points(0..31), 8), Vec::<Bytes>::new());
    }

    #[test]
    fn split_keys_avoid_scans() {
        // Each scan reads one of four disjoint ranges.
        let span = |at: u32| RequestKeys {
            first: key(at % 4 * 1000 + at % 7),
            last: key(at % 4 * 1000 + 900),
        };
        let found = split_keys(&all(), &(0..128).map(span).collect::<Vec<_>>(), 4);
        assert_eq!(found, [key(1000), key(2000), key(3000)]);
        let everything = |at: u32| RequestKeys {
            first: key(at),
            last: key(5000),
        };
        let found = split_keys(&all(), &(0..128).map(everything).collect::<Vec<_>>(), 4);
        assert_eq!(found.len(), 1, "behind the first ones only: {found:?}");
    }

    proptest! {
        #[test]
        fn split_keys_ascend_and_each_child_has_load(
            spans in proptest::collection::vec((0..60u32, 0..40u32), 0..128),
            range in (0..30u32, 30..60u32),
            parts in 0..9usize,
        ) {
            let range = KeyRange::new(key(range.0), key(range.1));
            let spans: Vec<_> = spans
                .into_iter()
                .map(|(first, more)| RequestKeys { first: key(first), last: key(first + more) })
                .collect();
            let split_keys = split_keys(&range, &spans, parts);
            prop_assert!(split_keys.len() < parts.max(1));
            prop_assert!(split_keys.is_sorted() && split_keys.iter().all(|key| range.contains(key) && *key > range.start));
            let mut before = 0;
            for boundary in &split_keys {
                let count = spans.iter().filter(|span| span.first < *boundary).count();
                prop_assert!(count > before && count < spans.len());
                before = count;
            }
        }
    }
}
