//! Keys that are built from tuples, and the prefixes that select ranges of keys.
//!
//! Tuples have FoundationDB's encoding, for which other languages have libraries too. Encoded tuples sort like the tuples
//! themselves, element by element.

use crate::error::{Error, Result, quote};
use bytes::Bytes;
pub use foundationdb_tuple::{TuplePack, TupleUnpack};
use yadkv_proto::key::KeyRange;

/// Copies a caller's key.
pub(crate) fn owned(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}

/// Returns the range of a prefix that a call deletes.
pub(crate) fn destroyed_range(call: &'static str, prefix: impl Prefix) -> Result<KeyRange> {
    let range = prefix.range();
    if range.start.is_empty() {
        let reason =
            "the prefix is empty, which would include every key: use delete_range for that".into();
        return Err(Error::Refused { call, reason });
    }
    Ok(range)
}

/// The keys whose tuples begin with the same elements.
///
/// An element is an integer, a float, a `bool`, a string, bytes, an `Option` or another tuple.
///
/// ```
/// use yadkv_client::Subspace;
///
/// let orders = Subspace::new(("shop", "orders"));
/// assert!(orders.key(("ada", 9)) < orders.key(("ada", 10)));
/// let (customer, number): (String, u64) = orders.unpack(&orders.key(("ada", 9)))?;
/// assert_eq!((&customer[..], number), ("ada", 9));
/// # Ok::<(), yadkv_client::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subspace {
    prefix: Bytes,
}

impl Subspace {
    /// Returns the subspace of the tuples that begin with these elements.
    pub fn new(elements: impl TuplePack) -> Self {
        Self {
            prefix: elements.pack_to_vec().into(),
        }
    }

    /// Returns the part of this subspace whose tuples continue with these elements.
    #[must_use]
    pub fn subspace(&self, elements: impl TuplePack) -> Self {
        Self {
            prefix: self.key(elements),
        }
    }

    /// Returns the key of the tuple that ends with these elements.
    pub fn key(&self, elements: impl TuplePack) -> Bytes {
        let mut key = self.prefix.to_vec();
        elements.pack_into_vec(&mut key);
        key.into()
    }

    /// Returns the elements that were given to [`key`](Self::key). It refuses any other key, and the wrong types.
    pub fn unpack<'key, T: TupleUnpack<'key>>(&self, key: &'key [u8]) -> Result<T> {
        let refused = |problem: String| Error::Refused {
            call: "unpack",
            reason: format!("key {} {problem}", quote(key)),
        };
        if !self.range().contains(key) {
            return Err(refused(
                "is outside the subspace: use the one that has built it".into(),
            ));
        }
        foundationdb_tuple::unpack(&key[self.prefix.len()..]).map_err(|error| {
            refused(format!(
                "has other elements than the type asks for: {error}"
            ))
        })
    }
}

/// Selects the keys that begin with some bytes, or those of a [`Subspace`].
pub trait Prefix {
    /// Returns the range of those keys.
    fn range(&self) -> KeyRange;
}

impl<T: AsRef<[u8]>> Prefix for T {
    fn range(&self) -> KeyRange {
        KeyRange::prefix(owned(self))
    }
}

impl Prefix for Subspace {
    fn range(&self) -> KeyRange {
        // No element begins with 0xff. That byte continues a string which contains a zero byte, so a plain prefix would
        // give the subspace of "a" the keys of "a\0b" too.
        KeyRange::new(self.prefix.clone(), [&self.prefix[..], &[0xff]].concat())
    }
}

impl Prefix for &Subspace {
    fn range(&self) -> KeyRange {
        Subspace::range(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const TEXT: &str = "[\\x00\\x01a\u{ff}]{0,3}";

    fn numbers() -> impl Strategy<Value = i64> {
        prop_oneof![any::<i64>(), -300..300_i64, Just(i64::MIN), Just(i64::MAX)]
    }

    proptest! {
        #[test]
        fn keys_sort_like_their_tuples(one in (TEXT, numbers()), other in (TEXT, numbers())) {
            let space = Subspace::new("orders");
            prop_assert_eq!(space.key(&one).cmp(&space.key(&other)), one.cmp(&other));
            prop_assert_eq!(space.unpack::<(String, i64)>(&space.key(&one))?, one);
        }

        #[test]
        fn a_subspace_has_only_its_own_keys(own in TEXT, other in TEXT, number in numbers()) {
            let all = Subspace::new("orders");
            let part = all.subspace(&own);
            let key = all.key((&other, number));
            prop_assert_eq!(part.range().contains(&key), own == other);
            prop_assert_eq!(part.unpack::<i64>(&key).is_ok(), own == other);
            prop_assert!(part.range().contains(&all.key(&own)));
        }

        #[test]
        fn no_key_makes_unpack_panic(key in proptest::collection::vec(0..0x30_u8, 0..24)) {
            let all = Subspace::new(());
            if let Ok(elements) = all.unpack::<(i64, Option<String>)>(&key) {
                prop_assert_eq!(all.unpack::<(i64, Option<String>)>(&all.key(&elements))?, elements);
            }
        }
    }
}
