//! Hashes a region into a list of range digests, and finds the first difference between lists.
//!
//! A range ends after a key whose hash is a multiple of [`PAIRS_MEAN`], or at [`PAIRS_MAX`] or
//! [`BYTES_MAX`]. With this content-defined chunking, a missing or extra pair does not shift later
//! ranges. Equal data yields equal lists, and different data collides with probability 2^-64.
//!
//! See Muthitacharoen et al., "A low-bandwidth network file system", 2001, section 3.1.

use crate::region::layout::{DATA, is_expired};
use bytes::Bytes;
use std::ops::ControlFlow;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};
use yadkv_engine::{ColumnFamily, Direction, Result, Snapshot};
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::{DigestPart, DigestScope};

/// Mean pairs per range. Fewer lengthen the list; more lengthen the per-pair list of a differing
/// range.
const PAIRS_MEAN: u64 = 1024;
/// Maximum pairs per range. A per-pair list has at most twice as many.
const PAIRS_MAX: u64 = 8 * PAIRS_MEAN;
/// Bytes of keys and values after which a range ends.
const BYTES_MAX: u64 = 16 << 20;
/// Maximum ranges per list, about 16 million pairs. The last range takes the remainder.
const RANGES_MAX: usize = 16 << 10;
/// Bytes of keys after which a list of pairs ends.
const KEY_BYTES_MAX: usize = 4 << 20;

/// The hash of consecutive pairs in one column family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    pub family: ColumnFamily,
    /// The first key.
    pub first: Bytes,
    pub pairs: u64,
    pub hash: u64,
}

impl Digest {
    /// Rejects an unknown column family, which the leader could neither scan nor name.
    pub fn from_message(digest: DigestPart) -> std::result::Result<Self, String> {
        Ok(Self {
            family: data_family(digest.family)
                .ok_or_else(|| format!("unknown column family {}", digest.family))?,
            first: digest.first,
            pairs: digest.pairs,
            hash: digest.hash,
        })
    }

    pub fn into_message(self) -> DigestPart {
        DigestPart {
            family: u32::from(self.family.0),
            first: self.first,
            pairs: self.pairs,
            hash: self.hash,
        }
    }

    fn position(&self) -> (ColumnFamily, &Bytes) {
        (self.family, &self.first)
    }
}

/// A key range in one column family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    pub family: ColumnFamily,
    /// An empty end means the end of the region.
    pub range: KeyRange,
}

impl Scope {
    /// Returns `None` for an unknown column family.
    pub fn from_message(scope: DigestScope) -> Option<Self> {
        let family = data_family(scope.family)?;
        let range = KeyRange::new(scope.start, scope.end);
        Some(Self { family, range })
    }

    pub fn into_message(self) -> DigestScope {
        DigestScope {
            family: u32::from(self.family.0),
            start: self.range.start,
            end: self.range.end,
        }
    }
}

/// Returns the range digests of all data in `range`.
pub fn range_digests(view: &dyn Snapshot, range: &KeyRange, clock_ms: u64) -> Result<Vec<Digest>> {
    let mut digests = Vec::new();
    for family in DATA {
        let mut open: Option<DigestBuilder> = None;
        let mut visit = |key: &[u8], value: &[u8]| {
            if is_expired(family, value, clock_ms) {
                return ControlFlow::Continue(());
            }
            let digest = open.get_or_insert_with(|| DigestBuilder::new(family, key));
            let ends_range = digest.add(key, value) && digests.len() + 1 < RANGES_MAX;
            if ends_range {
                digests.extend(open.take().map(DigestBuilder::close));
            }
            ControlFlow::Continue(())
        };
        view.scan(
            family,
            &range.start,
            &range.end,
            Direction::Forward,
            &mut visit,
        )?;
        digests.extend(open.map(DigestBuilder::close));
    }
    Ok(digests)
}

/// Returns one digest for each pair in `scope`.
pub fn pair_digests(view: &dyn Snapshot, scope: &Scope, clock_ms: u64) -> Result<Vec<Digest>> {
    let Scope { family, range } = scope;
    let family = *family;
    let mut digests = Vec::new();
    let mut key_bytes = 0;
    let mut visit = |key: &[u8], value: &[u8]| {
        if is_expired(family, value, clock_ms) {
            return ControlFlow::Continue(());
        }
        let mut digest = DigestBuilder::new(family, key);
        digest.add(key, value);
        digests.push(digest.close());
        key_bytes += key.len();
        if digests.len() as u64 >= 2 * PAIRS_MAX || key_bytes >= KEY_BYTES_MAX {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    view.scan(
        family,
        &range.start,
        &range.end,
        Direction::Forward,
        &mut visit,
    )?;
    Ok(digests)
}

/// Returns the first range in which the lists differ, or `None` if they are equal.
pub fn first_difference(lists: &[&[Digest]]) -> Option<Scope> {
    let longest = lists.iter().map(|list| list.len()).max()?;
    let differs = |number: &usize| {
        let mut digests = lists.iter().map(|list| list.get(*number));
        let first = digests.next().flatten();
        digests.any(|digest| digest != first)
    };
    let number = (0..longest).find(differs)?;
    let begins = lists.iter().filter_map(|list| list.get(number));
    let (family, start) = begins.map(Digest::position).min()?;
    let mut end = Some(Bytes::new());
    for list in lists {
        let here = list
            .get(number)
            .is_some_and(|digest| digest.family == family);
        let next = list
            .get(number + 1)
            .filter(|digest| digest.family == family);
        end = match (here, next, end) {
            (false, _, end) => end,
            (true, None, _) => None,
            (true, Some(next), end) => end.map(|end| end.max(next.first.clone())),
        };
    }
    Some(Scope {
        family,
        range: KeyRange::new(start.clone(), end.unwrap_or_default()),
    })
}

fn data_family(number: u32) -> Option<ColumnFamily> {
    DATA.into_iter()
        .find(|family| u32::from(family.0) == number)
}

struct DigestBuilder {
    digest: Digest,
    bytes: u64,
    hash: Xxh3,
}

impl DigestBuilder {
    fn new(family: ColumnFamily, first: &[u8]) -> Self {
        Self {
            digest: Digest {
                family,
                first: Bytes::copy_from_slice(first),
                pairs: 0,
                hash: 0,
            },
            bytes: 0,
            hash: Xxh3::new(),
        }
    }

    /// Adds a pair and returns whether it ends the range.
    fn add(&mut self, key: &[u8], value: &[u8]) -> bool {
        for piece in [key, value] {
            self.hash.update(&(piece.len() as u64).to_le_bytes());
            self.hash.update(piece);
        }
        self.digest.pairs += 1;
        self.bytes += (key.len() + value.len()) as u64;
        xxh3_64(key).is_multiple_of(PAIRS_MEAN)
            || self.digest.pairs >= PAIRS_MAX
            || self.bytes >= BYTES_MAX
    }

    fn close(mut self) -> Digest {
        self.digest.hash = self.hash.digest();
        self.digest
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::region::layout::{RAW, RawValue};
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use yadkv_engine::memory::Memory;
    use yadkv_engine::{Durability, Engine, LogEngine, WriteBatch};

    type Pairs = BTreeMap<u32, u8>;

    fn key(number: u32) -> Bytes {
        Bytes::from(format!("k{number:06}"))
    }

    fn store(pairs: &Pairs) -> Memory {
        let memory = Memory::new(crate::region::layout::FAMILIES.len());
        let mut batch = WriteBatch::default();
        for (number, value) in pairs {
            batch.put(RAW, key(*number), RawValue::encode(&[*value], None));
        }
        memory.write(batch, Durability::Buffered).unwrap();
        memory
    }

    /// Runs both stages and returns the first differing key.
    fn found(one: &Memory, other: &Memory) -> Option<Bytes> {
        let range = KeyRange::new(Bytes::new(), Bytes::new());
        let whole = |memory: &Memory| range_digests(&*memory.snapshot(), &range, 0).unwrap();
        let scope = first_difference(&[&whole(one), &whole(other)])?;
        let pairs = |memory: &Memory| pair_digests(&*memory.snapshot(), &scope, 0).unwrap();
        let position = first_difference(&[&pairs(one), &pairs(other)]);
        Some(position.expect("the range differs").range.start)
    }

    proptest! {
        #[test]
        fn the_first_key_that_differs_is_found(
            start in 0..9000_u32,
            changes in prop::collection::btree_map(0..9000_u32, prop::option::of(1..3_u8), 0..6),
        ) {
            let pairs: Pairs = (start..9000).map(|number| (number, 0)).collect();
            let mut other = pairs.clone();
            for (number, value) in changes {
                match value {
                    Some(value) => other.insert(number, value),
                    None => other.remove(&number),
                };
            }
            let numbers = pairs.keys().chain(other.keys());
            let expected = numbers.filter(|number| pairs.get(number) != other.get(number)).min();
            prop_assert_eq!(found(&store(&pairs), &store(&other)), expected.copied().map(key));
        }
    }

    #[test]
    fn missing_pair_changes_few_digests() {
        let pairs: Pairs = (0..30_000).map(|number| (number, 0)).collect();
        let mut other = pairs.clone();
        other.remove(&15_000);
        let range = KeyRange::new(Bytes::new(), Bytes::new());
        let digests = [&pairs, &other].map(|pairs| {
            let memory = store(pairs);
            range_digests(&*memory.snapshot(), &range, 0).unwrap()
        });
        assert!(digests[0].len() > 15, "{}", digests[0].len());
        let lacks = |digest: &&Digest| !digests[1].contains(digest);
        let differ = digests[0].iter().filter(lacks).count();
        assert!((1..=2).contains(&differ), "{differ}");
    }

    #[test]
    fn expired_values_are_not_compared() {
        let memory = store(&Pairs::from([(1, 1)]));
        let lasting = range_digests(&*memory.snapshot(), &KeyRange::default(), 5).unwrap();
        let mut batch = WriteBatch::default();
        batch.put(RAW, key(2), RawValue::encode(b"x", Some(5)));
        memory.write(batch, Durability::Buffered).unwrap();
        let digest =
            |clock_ms| range_digests(&*memory.snapshot(), &KeyRange::default(), clock_ms).unwrap();
        assert_eq!(digest(5), lasting);
        assert_ne!(digest(4), lasting);
    }

    #[test]
    fn digest_of_an_unknown_column_family_is_rejected() {
        let parse = |family| {
            Digest::from_message(DigestPart {
                family,
                ..Default::default()
            })
        };
        for family in DATA {
            assert_eq!(
                parse(family.0.into()).map(|digest| digest.family),
                Ok(family)
            );
        }
        for number in [6, 255, 256, u32::MAX] {
            assert_eq!(
                parse(number),
                Err(format!("unknown column family {number}"))
            );
        }
    }
}
