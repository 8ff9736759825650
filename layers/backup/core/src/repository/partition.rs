//! Divides a key range among tasks, so that few pieces are read by more than one of them.

use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use yadkv_proto::key::KeyRange;

/// The number of pieces that end in a part, at which it ends in any case.
const PIECES_MAX: usize = 256;

/// A part of the range, and the pieces that overlap it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    pub range: KeyRange,
    /// Positions in the list of pieces, in ascending order.
    pub pieces: Vec<usize>,
}

/// Takes the key range and the size of each piece. A part ends where the pieces that the next part must read
/// again are no larger than those that it has finished. Disjoint pieces therefore get a part each.
pub fn partition(range: &KeyRange, pieces: &[(KeyRange, u64)]) -> Vec<Share> {
    let overlapping = (0..pieces.len()).filter(|number| pieces[*number].0.overlaps(range));
    let mut order = Vec::from_iter(overlapping);
    order.sort_by_key(|number| &pieces[*number].0.start);
    let mut shares = Vec::new();
    let mut start = range.start.clone();
    let mut members = Vec::new();
    // The pieces that extend beyond the current key, by their ends.
    let mut open: BinaryHeap<Reverse<((bool, &Bytes), usize)>> = BinaryHeap::new();
    let mut open_bytes = 0_u128;
    let mut finished_bytes = 0_u128;
    let mut finished = 0;
    let mut previous = &range.start;
    for number in order {
        let (keys, bytes) = &pieces[number];
        while let Some(Reverse((end, ended))) = open.peek().copied()
            && end <= (false, &keys.start)
        {
            open.pop();
            open_bytes -= u128::from(pieces[ended].1);
            finished_bytes += u128::from(pieces[ended].1);
            finished += 1;
        }
        let is_due = finished > 0 && (finished_bytes >= open_bytes || finished >= PIECES_MAX);
        if is_due && keys.start > *previous {
            let continuing = open.iter().map(|Reverse((_, number))| *number).collect();
            let start = std::mem::replace(&mut start, keys.start.clone());
            let members = std::mem::replace(&mut members, continuing);
            shares.push(share(KeyRange::new(start, keys.start.clone()), members));
            finished_bytes = 0;
            finished = 0;
        }
        open.push(Reverse(((keys.end.is_empty(), &keys.end), number)));
        open_bytes += u128::from(*bytes);
        members.push(number);
        previous = previous.max(&keys.start);
    }
    if !members.is_empty() {
        shares.push(share(KeyRange::new(start, range.end.clone()), members));
    }
    shares
}

fn share(range: KeyRange, mut pieces: Vec<usize>) -> Share {
    pieces.sort_unstable();
    Share { range, pieces }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repository::coverage::tests::range;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_parts_tile_the_range_and_read_each_byte_at_most_twice_on_average(
            pieces in vec((range(), 0..100_u64), 1..12),
            wanted in range(),
        ) {
            let shares = partition(&wanted, &pieces);
            let mut next = wanted.start.clone();
            let mut read = 0;
            for Share { range, pieces: members } in &shares {
                prop_assert!(range.start == next && !range.is_empty());
                let overlapping = (0..pieces.len()).filter(|number| pieces[*number].0.overlaps(range));
                prop_assert_eq!(members, &Vec::from_iter(overlapping));
                read += members.iter().map(|number| pieces[*number].1).sum::<u64>();
                next = range.end.clone();
            }
            prop_assert!(next == wanted.end || pieces.iter().all(|(range, _)| !range.overlaps(&wanted)));
            prop_assert!(read <= 2 * pieces.iter().map(|(_, bytes)| bytes).sum::<u64>());
        }
    }

    #[test]
    fn disjoint_pieces_get_a_part_each() {
        let pieces = [("", "b", 5), ("b", "d", 0), ("d", "", 9)];
        let pieces = pieces.map(|(start, end, bytes)| (KeyRange::new(start, end), bytes));
        let shares = partition(&KeyRange::default(), &pieces).into_iter();
        assert!(
            shares
                .map(|share| share.range)
                .eq(pieces.map(|(range, _)| range))
        );
    }
}
