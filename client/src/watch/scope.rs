//! The keys about which a position says something.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;
use yadkv_proto::key::KeyRange;
use yadkv_proto::space::Space;

/// The part of a bound that a cursor keeps. A cursor is `Copy`, so it cannot hold bounds of any length.
const SHORT_BOUND_BYTES: usize = 48;

/// The keys of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scope {
    pub(super) space: Space,
    /// Tells another keyspace from one that was deleted and created again. It is 0 in API V1.
    pub(super) name_hash: u32,
    pub(super) start: Bound,
    pub(super) end: Bound,
}

/// A user key that bounds a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Bound {
    pub(super) key: Bytes,
    /// The hash of the whole key, if `key` is only its beginning.
    pub(super) hash: Option<u64>,
}

pub(super) fn hash(text: &str) -> u32 {
    xxh3_64(text.as_bytes()) as u32
}

impl Bound {
    pub(super) fn whole(key: Bytes) -> Self {
        Self { key, hash: None }
    }

    fn is_abbreviation_of(&self, key: &[u8]) -> bool {
        self.hash == Some(xxh3_64(key))
    }
}

impl Scope {
    /// Returns the bounds. Those of a running watch are whole.
    pub(super) fn range(&self) -> KeyRange {
        KeyRange::new(self.start.key.clone(), self.end.key.clone())
    }

    /// Returns whether a range certainly lies within the bounds.
    pub(super) fn covers(&self, range: &KeyRange) -> bool {
        let Self { start, end, .. } = self;
        // A key that continues the beginning of the start may precede the whole start.
        let may_precede = start.hash.is_some() && range.start.starts_with(&start.key);
        let starts_within = start.key <= range.start && !may_precede;
        let ends_within = end.key.is_empty() || (!range.end.is_empty() && range.end <= end.key);
        (starts_within || start.is_abbreviation_of(&range.start))
            && (ends_within || end.is_abbreviation_of(&range.end))
    }
}

/// A [`Scope`] of a fixed size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ShortScope {
    space: Space,
    name_hash: u32,
    start: ShortBound,
    end: ShortBound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ShortBound {
    bytes: [u8; SHORT_BOUND_BYTES],
    length: u8,
    hash: Option<u64>,
}

impl From<&Bound> for ShortBound {
    fn from(bound: &Bound) -> Self {
        let length = bound.key.len().min(SHORT_BOUND_BYTES);
        let mut bytes = [0; SHORT_BOUND_BYTES];
        bytes[..length].copy_from_slice(&bound.key[..length]);
        let own_hash = (length < bound.key.len()).then(|| xxh3_64(&bound.key));
        Self {
            bytes,
            length: length as u8,
            hash: bound.hash.or(own_hash),
        }
    }
}

impl From<ShortBound> for Bound {
    fn from(short: ShortBound) -> Self {
        Self {
            key: Bytes::copy_from_slice(&short.bytes[..short.length.into()]),
            hash: short.hash,
        }
    }
}

impl From<&Scope> for ShortScope {
    fn from(scope: &Scope) -> Self {
        Self {
            space: scope.space,
            name_hash: scope.name_hash,
            start: (&scope.start).into(),
            end: (&scope.end).into(),
        }
    }
}

impl From<ShortScope> for Scope {
    fn from(short: ShortScope) -> Self {
        Self {
            space: short.space,
            name_hash: short.name_hash,
            start: short.start.into(),
            end: short.end.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Generates keys that agree up to about the length of a short bound, and the empty one.
    fn keys() -> impl Strategy<Value = Bytes> {
        let long = prop::collection::vec(0..3_u8, 0..5)
            .prop_map(|tail| [&[1; SHORT_BOUND_BYTES - 2][..], &tail].concat().into());
        prop_oneof![1 => Just(Bytes::new()), 9 => long]
    }

    proptest! {
        #[test]
        fn a_short_scope_fits_its_own_keys_and_no_others(bounds in [keys(), keys(), keys(), keys()]) {
            let [start, end, other_start, other_end] = bounds;
            let whole = Scope {
                space: Space::default(),
                name_hash: 0,
                start: Bound::whole(start),
                end: Bound::whole(end),
            };
            let other = KeyRange::new(other_start, other_end);
            prop_assume!(!other.is_empty());
            let short = Scope::from(ShortScope::from(&whole));
            prop_assert!(short.covers(&whole.range()));
            prop_assert_eq!(whole.covers(&other), whole.range().covers(&other));
            prop_assert!(!short.covers(&other) || whole.covers(&other));
        }
    }
}
