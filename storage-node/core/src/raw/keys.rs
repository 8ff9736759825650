//! Converts between client keys and stored keys in the two raw key spaces.
//!
//! V1 keys are stored as they are. V2 keys (`r`, a 3-byte keyspace id, the user key) are stored and
//! compared with region boundaries in memcomparable form, which preserves their order.
//!
//! A key may be empty, and has at most 8 KiB excluding the keyspace prefix. A range bound may have
//! any length; an empty one is unbounded.

use crate::region::layout;
use crate::request::read_result::Invalid;
use bytes::{Bytes, BytesMut};
use yadkv_engine::ColumnFamily;
use yadkv_proto::codec;
use yadkv_proto::key::KEY_BYTES_MAX;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{ApiVersion, Context};
use yadkv_proto::yadkvpb::Space;

/// First byte of every raw V2 key.
const V2_MODE: u8 = b'r';
/// Length of the V2 prefix: the mode byte and the keyspace id.
const V2_PREFIX_LEN: usize = 4;

/// One of the raw key spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpace {
    space: Space,
}

impl KeySpace {
    /// The key space of a request, from its API version and column family.
    pub fn of(context: &Context, cf: &str) -> Result<Self, Invalid> {
        if !matches!(cf, "" | "default") {
            return Err(Invalid(format!(
                "unknown column family {cf:?}: raw requests use \"default\""
            )));
        }
        let space = match context.api_version() {
            ApiVersion::V1 | ApiVersion::V1ttl => Space::RawV1,
            ApiVersion::V2 => Space::RawV2,
            ApiVersion::V3 => {
                return Err(Invalid("API version 3 is not supported; use 1 or 2".into()));
            }
        };
        Ok(Self { space })
    }

    /// Returns the key space as log entries encode it.
    pub fn space(self) -> Space {
        self.space
    }

    pub fn family(self) -> ColumnFamily {
        layout::family(self.space)
    }

    /// The stored form of a point key.
    pub fn stored(self, key: &Bytes) -> Result<Bytes, Invalid> {
        let prefix_len = match self.space {
            Space::RawV1 => 0,
            Space::RawV2 if key.len() >= V2_PREFIX_LEN && key[0] == V2_MODE => V2_PREFIX_LEN,
            Space::RawV2 => {
                return Err(Invalid(
                    "an API V2 raw key begins with 'r' and a keyspace id of 3 bytes".into(),
                ));
            }
        };
        match key.len() - prefix_len {
            bytes if bytes > KEY_BYTES_MAX => Err(Invalid(format!(
                "the key has {bytes} bytes: at most {KEY_BYTES_MAX} are allowed"
            ))),
            _ if self.space == Space::RawV2 => Ok(codec::encode(key)),
            _ => Ok(key.clone()),
        }
    }

    /// The stored form of a range `[start, end)`; empty bounds are open.
    pub fn stored_range(self, start: &Bytes, end: &Bytes) -> KeyRange {
        KeyRange {
            start: self.stored_bound(start),
            end: self.stored_bound(end),
        }
    }

    fn stored_bound(self, bound: &Bytes) -> Bytes {
        match self.space {
            Space::RawV1 => bound.clone(),
            Space::RawV2 if bound.is_empty() => Bytes::new(),
            Space::RawV2 => codec::encode(bound),
        }
    }

    /// Returns the client's form of a stored key, decoding into `scratch` if necessary. Returns
    /// `None` if the key is corrupt.
    pub fn client_key<'a>(self, stored: &'a [u8], scratch: &'a mut BytesMut) -> Option<&'a [u8]> {
        match self.space {
            Space::RawV1 => Some(stored),
            Space::RawV2 => {
                scratch.clear();
                codec::decode_into(stored, scratch).ok()?;
                Some(scratch)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn space(version: ApiVersion) -> KeySpace {
        let mut context = Context::default();
        context.set_api_version(version);
        KeySpace::of(&context, "default").expect("a served version")
    }

    #[test]
    fn point_keys_are_checked() {
        let v1 = space(ApiVersion::V1);
        assert_eq!(v1.stored(&Bytes::new()), Ok(Bytes::new()), "the first key");
        assert!(v1.stored(&vec![0; KEY_BYTES_MAX].into()).is_ok());
        assert!(v1.stored(&vec![0; KEY_BYTES_MAX + 1].into()).is_err());
        let v2 = space(ApiVersion::V2);
        assert!(v2.stored(&Bytes::from_static(b"r\0\0")).is_err());
        assert!(v2.stored(&Bytes::from_static(b"x\0\0\0k")).is_err());
        assert!(v2.stored(&Bytes::new()).is_err(), "no keyspace");
        assert!(v2.stored(&Bytes::from_static(b"r\0\0\0")).is_ok(), "empty");
        assert!(KeySpace::of(&Context::default(), "lock").is_err());
    }

    #[test]
    fn corrupt_key_does_not_decode() {
        let space = space(ApiVersion::V2);
        let stored = space.stored(&Bytes::from("r\0\0\0key")).expect("valid");
        let mut scratch = BytesMut::new();
        for length in 0..stored.len() {
            assert_eq!(
                space.client_key(&stored[..length], &mut scratch),
                None,
                "{length}"
            );
        }
        assert_eq!(
            space.client_key(&stored, &mut scratch),
            Some(&b"r\0\0\0key"[..])
        );
    }

    proptest! {
        #[test]
        fn keys_round_trip(key in proptest::collection::vec(any::<u8>(), 1..40)) {
            let key = Bytes::from([b"r\0\0\0".as_slice(), &key].concat());
            for version in [ApiVersion::V1, ApiVersion::V1ttl, ApiVersion::V2] {
                let space = space(version);
                let mut scratch = BytesMut::from("previous key");
                let stored = space.stored(&key).expect("valid");
                prop_assert_eq!(space.client_key(&stored, &mut scratch), Some(&key[..]));
            }
        }
    }
}
