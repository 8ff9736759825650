//! Decides whether pieces cover a key range. Backups, restores and verification all ask this module.
//!
//! Pieces name key ranges rather than regions, so the answer does not depend on the splits and merges
//! during a backup. The pieces of a backup never overlap.

use crate::error::{Error, Result};
use std::collections::BTreeMap;
use yadkv_proto::backuppb::{ClusterMetadata, Piece, Space};
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::storagepb::V1Owner;

/// The pieces of one backup, by space and in key order.
pub struct Coverage(BTreeMap<(Option<u32>, bool), Vec<Piece>>);

/// Returns the key range of a piece.
pub fn range_of(piece: &Piece) -> KeyRange {
    piece.range.clone().unwrap_or_default().into()
}

/// Returns the spaces that a backup with this metadata holds.
pub fn spaces(metadata: &ClusterMetadata) -> Vec<Space> {
    let keyspaces = metadata.keyspaces.iter().map(|keyspace| Some(keyspace.id));
    let v2 = keyspaces.flat_map(|keyspace| [false, true].map(|txn| Space { keyspace, txn }));
    v1_space(metadata.v1_owner())
        .into_iter()
        .chain(v2)
        .collect()
}

/// Returns the API V1 space of an owner.
pub fn v1_space(owner: V1Owner) -> Option<Space> {
    (owner != V1Owner::Nobody).then_some(Space {
        keyspace: None,
        txn: owner == V1Owner::Transactions,
    })
}

impl Coverage {
    pub fn new(pieces: Vec<Piece>) -> Self {
        let mut spaces: BTreeMap<_, Vec<Piece>> = BTreeMap::new();
        for piece in pieces {
            let Space { keyspace, txn } = piece.space.unwrap_or_default();
            spaces.entry((keyspace, txn)).or_default().push(piece);
        }
        for pieces in spaces.values_mut() {
            pieces.sort_by_key(|piece| range_of(piece).start);
        }
        Self(spaces)
    }

    /// Returns the pieces that overlap a range.
    fn within(&self, space: Space, range: &KeyRange) -> Vec<&Piece> {
        let pieces = self
            .0
            .get(&(space.keyspace, space.txn))
            .into_iter()
            .flatten();
        pieces
            .filter(|piece| range_of(piece).overlaps(range))
            .collect()
    }

    /// Returns the parts of a range that no piece covers.
    pub fn gaps(&self, space: Space, range: &KeyRange) -> Vec<KeyRange> {
        RangeSet::from_iter(self.within(space, range).into_iter().map(range_of)).gaps(range)
    }

    /// Returns the pieces that hold a range, if each of its keys lies in exactly one of them.
    pub fn tiling(&self, space: Space, range: &KeyRange) -> Result<Vec<&Piece>> {
        let pieces = self.within(space, range);
        let mut pairs = pieces
            .windows(2)
            .map(|pair| (range_of(pair[0]), range_of(pair[1])));
        let overlap = pairs.find(|(left, right)| left.overlaps(right));
        let (what, key) = match (self.gaps(space, range).first(), overlap) {
            (Some(gap), _) => ("no piece", gap.start.clone()),
            (None, Some((_, right))) => ("two pieces", right.start),
            (None, None) => return Ok(pieces),
        };
        let kind = if space.txn { "transactional" } else { "raw" };
        let keyspace = space
            .keyspace
            .map_or("API V1".into(), |id| format!("keyspace {id}"));
        Err(Error::Corrupt(format!(
            "the backup has {what} for the {kind} key \"{}\" of {keyspace}",
            key.escape_ascii()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Generates ranges over the keys `a` to `f`, where 0 stands for an open end.
    fn range() -> impl Strategy<Value = KeyRange> {
        let key = |number: u8| {
            if number == 0 {
                vec![]
            } else {
                vec![b'a' + number - 1]
            }
        };
        let any =
            (0..=6_u8, 0..=6_u8).prop_map(move |(start, end)| KeyRange::new(key(start), key(end)));
        any.prop_filter("a range has keys", |range| !range.is_empty())
    }

    proptest! {
        #[test]
        fn gaps_and_tiling_agree_with_counting_each_key(
            ranges in proptest::collection::vec(range(), 0..4),
            wanted in range(),
        ) {
            let piece = |range: &KeyRange| Piece { range: Some(range.clone().into()), ..Piece::default() };
            let coverage = Coverage::new(ranges.iter().map(piece).collect());
            let gaps = coverage.gaps(Space::default(), &wanted);
            let mut is_exact = true;
            for key in ["", "a", "b", "c", "d", "e", "f"].map(str::as_bytes) {
                let count = ranges.iter().filter(|range| range.contains(key)).count();
                let is_gap = gaps.iter().any(|gap| gap.contains(key));
                prop_assert_eq!(is_gap, wanted.contains(key) && count == 0);
                is_exact &= !wanted.contains(key) || count == 1;
            }
            prop_assert_eq!(coverage.tiling(Space::default(), &wanted).is_ok(), is_exact);
        }
    }
}
