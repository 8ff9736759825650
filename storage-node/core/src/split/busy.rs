//! Chooses split keys that divide a hot region's load evenly.
//!
//! The candidates are the start keys of sampled requests. Keys that few requests cross are
//! preferred, because a scan across a boundary becomes two. There is no result if nearly all
//! requests hit one key or cross every candidate.

use super::border::legal_inside;
use crate::load::Span;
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
pub fn borders(range: &KeyRange, spans: &[Span], parts: usize) -> Vec<Bytes> {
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
        let crosses = |span: &&Span| span.first < *key && span.last >= *key;
        spans.iter().filter(crosses).count()
    };
    let judged = keys
        .into_iter()
        .map(|key| (before(&key), across(&key), key));
    let judged: Vec<_> = judged
        .filter(|(_, across, _)| across * CROSSING <= spans.len())
        .collect();
    let (mut borders, mut last) = (Vec::new(), 0);
    // Each region gets at least half of an even share.
    let least = spans.len().div_ceil(2 * parts.max(1));
    for part in 1..parts {
        let wanted = part * spans.len() / parts;
        let fits = |before: usize| {
            before >= last + least
                && before + least <= spans.len()
                && before.abs_diff(wanted) < least
        };
        let best = judged
            .iter()
            .filter(|(before, ..)| fits(*before))
            .min_by_key(|(before, across, _)| (*across, before.abs_diff(wanted)));
        if let Some((before, _, key)) = best {
            last = *before;
            borders.push(key.clone());
        }
    }
    borders
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(number: u32) -> Bytes {
        format!("k{number:06}").into()
    }

    fn points(numbers: impl Iterator<Item = u32>) -> Vec<Span> {
        numbers.map(|number| Span::of(key(number))).collect()
    }

    fn all() -> KeyRange {
        KeyRange::default()
    }

    #[test]
    fn parts_have_equally_much_to_do() {
        // The first tenth of the keys gets half of the requests.
        let spans = points((0..128).map(|at| if at % 2 == 0 { at / 2 } else { at * 10 }));
        let borders = borders(&all(), &spans, 4);
        assert_eq!(borders.len(), 3);
        let mut edges = vec![Bytes::new()];
        edges.extend(borders);
        edges.push("l".into());
        for pair in edges.windows(2) {
            let inside = |span: &&Span| span.first >= pair[0] && span.first < pair[1];
            let count = spans.iter().filter(inside).count();
            assert!((24..=40).contains(&count), "{count} of 128 in {pair:?}");
        }
    }

    #[test]
    fn one_hot_key_is_not_parted_from_nothing() {
        let hot = |at: u32| if at.is_multiple_of(32) { at } else { 64 };
        assert_eq!(
            borders(&all(), &points((0..128).map(hot)), 8),
            Vec::<Bytes>::new()
        );
        assert_eq!(borders(&all(), &points(0..31), 8), Vec::<Bytes>::new());
    }

    #[test]
    fn borders_are_where_few_scans_cross() {
        // Each scan reads one of four disjoint ranges.
        let span = |at: u32| Span {
            first: key(at % 4 * 1000 + at % 7),
            last: key(at % 4 * 1000 + 900),
        };
        let found = borders(&all(), &(0..128).map(span).collect::<Vec<_>>(), 4);
        assert_eq!(found, [key(1000), key(2000), key(3000)]);
        let everything = |at: u32| Span {
            first: key(at),
            last: key(5000),
        };
        let found = borders(&all(), &(0..128).map(everything).collect::<Vec<_>>(), 4);
        assert_eq!(found.len(), 1, "behind the first ones only: {found:?}");
    }

    proptest! {
        #[test]
        fn borders_rise_inside_of_the_region_and_each_part_has_work(
            spans in proptest::collection::vec((0..60u32, 0..40u32), 0..128),
            range in (0..30u32, 30..60u32),
            parts in 0..9usize,
        ) {
            let range = KeyRange::new(key(range.0), key(range.1));
            let spans: Vec<_> = spans
                .into_iter()
                .map(|(first, more)| Span { first: key(first), last: key(first + more) })
                .collect();
            let borders = borders(&range, &spans, parts);
            prop_assert!(borders.len() < parts.max(1));
            prop_assert!(borders.is_sorted() && borders.iter().all(|key| range.contains(key) && *key > range.start));
            let mut before = 0;
            for border in &borders {
                let count = spans.iter().filter(|span| span.first < *border).count();
                prop_assert!(count > before && count < spans.len());
                before = count;
            }
        }
    }
}
