//! Key ranges and epochs against naive models over a small key space.

use proptest::prelude::*;
use std::cmp::Ordering;
use yadkv_proto::codec;
use yadkv_proto::epoch::{compare, is_stale};
use yadkv_proto::key::{KeyRange, RangeSet, min_end};
use yadkv_proto::metapb::RegionEpoch;
use yadkv_proto::space::Space;

/// Returns enough keys to distinguish all ranges whose bounds are empty or one byte below 8.
fn universe() -> Vec<Vec<u8>> {
    let mut keys = vec![vec![]];
    for byte in 0..9u8 {
        keys.push(vec![byte]);
        keys.push(vec![byte, 0]);
    }
    keys
}

fn boundary() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![1 => Just(vec![]), 3 => (0..8u8).prop_map(|byte| vec![byte])]
}

fn range() -> impl Strategy<Value = KeyRange> {
    (boundary(), boundary()).prop_map(|(start, end)| KeyRange::new(start, end))
}

fn set(range: &KeyRange) -> Vec<Vec<u8>> {
    let mut keys = universe();
    keys.retain(|key| range.contains(key));
    keys
}

fn epoch() -> impl Strategy<Value = RegionEpoch> {
    (0..4u64, 0..4u64).prop_map(|(conf_ver, version)| RegionEpoch { conf_ver, version })
}

proptest! {
    #[test]
    fn ranges_are_sets_of_keys(left in range(), right in range()) {
        let both: Vec<_> = set(&left).into_iter().filter(|key| right.contains(key)).collect();
        prop_assert_eq!(set(&left.intersect(&right)), both.clone());
        prop_assert_eq!(left.overlaps(&right), !both.is_empty());
        prop_assert_eq!(left.is_empty(), set(&left).is_empty());
        if left.covers(&right) {
            prop_assert_eq!(both, set(&right));
        } else if !left.is_empty() && !right.is_empty() {
            prop_assert_ne!(both, set(&right));
        }
    }

    #[test]
    fn gaps_are_the_keys_that_a_set_lacks(ranges in prop::collection::vec(range(), 0..5), within in range()) {
        prop_assume!(!within.is_empty());
        let joined = RangeSet::from_iter(ranges.clone());
        let is_covered = |key: &Vec<u8>| ranges.iter().any(|range| range.contains(key));
        let (covered, lacking): (Vec<_>, Vec<_>) = set(&within).into_iter().partition(is_covered);
        prop_assert_eq!(Vec::from_iter(joined.gaps(&within).iter().flat_map(set)), lacking);
        prop_assert_eq!(joined.overlaps(&within), !covered.is_empty());
    }

    #[test]
    fn user_ranges_have_the_keys_of_routing_ranges(bounds in range(), first in 0..3u8, last in 0..3u8) {
        let routing = |id: u8, key: &[u8]| codec::encode(&[&[b'x', 0, 0, id], key].concat());
        let range = KeyRange::new(routing(first, &bounds.start), routing(last, &bounds.end));
        let mut expected = universe();
        expected.retain(|key| range.contains(&routing(1, key)));
        let found = Space { keyspace: Some(1), txn: true }.user_range(&range);
        prop_assert_eq!(found.as_ref().map(set), Some(expected).filter(|keys| !keys.is_empty()));
    }

    #[test]
    fn the_smaller_end_ends_first(left in boundary(), right in boundary()) {
        let (left, right) = (left.into(), right.into());
        let end = min_end(&left, &right).clone();
        let smaller = KeyRange::new(bytes::Bytes::new(), end);
        for key in universe() {
            let in_both = [&left, &right].iter().all(|end| end.is_empty() || key[..] < end[..]);
            prop_assert_eq!(smaller.contains(&key), in_both);
        }
    }

    #[test]
    fn epochs_are_ordered(a in epoch(), b in epoch(), c in epoch()) {
        prop_assert_eq!(compare(&a, &b), compare(&b, &a).reverse());
        prop_assert_eq!(compare(&a, &b) == Ordering::Equal, a == b);
        if compare(&a, &b) != Ordering::Greater && compare(&b, &c) != Ordering::Greater {
            prop_assert_ne!(compare(&a, &c), Ordering::Greater);
        }
        // An epoch is stale exactly if one of its components is smaller.
        if a.version >= b.version && a.conf_ver >= b.conf_ver {
            prop_assert_ne!(compare(&a, &b), Ordering::Less);
            prop_assert!(!is_stale(&a, &b));
        } else {
            prop_assert!(is_stale(&a, &b));
        }
    }
}
