//! Conversions between user keys, wire keys and routing keys.
//!
//! Requests carry wire keys, and region boundaries are routing keys (see `proto/README.md`). `ks3`
//! is the three-byte keyspace id, and `encode` is the memcomparable encoding.
//!
//! ```text
//!           user key   wire key      routing key
//! V1, raw   key        key           key
//! V1, txn   key        key           encode(key)
//! V2, raw   key        'r' ks3 key   encode('r' ks3 key)
//! V2, txn   key        'x' ks3 key   encode('x' ks3 key)
//! ```
//!
//! All conversions preserve order.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use yadkv_proto::codec;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::ApiVersion;
use yadkv_proto::metapb::Region;
use yadkv_proto::space::Space;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Keyspace {
    V1,
    /// Transactional API V1.
    V1Encoded,
    /// API V2, with the mode byte and keyspace id that prefix every key.
    V2([u8; 4]),
}

impl Keyspace {
    /// Returns the raw API V2 keyspace with this 24-bit id.
    pub(crate) fn v2(id: u32) -> Self {
        let [_, a, b, c] = id.to_be_bytes();
        Self::V2([b'r', a, b, c])
    }

    /// Returns the transactional counterpart of this keyspace.
    pub(crate) fn transactional(&self) -> Self {
        match self {
            Self::V1 | Self::V1Encoded => Self::V1Encoded,
            Self::V2([_, a, b, c]) => Self::V2([b'x', *a, *b, *c]),
        }
    }

    pub(crate) fn space(&self) -> Space {
        match *self {
            Self::V1 | Self::V1Encoded => Space {
                keyspace: None,
                txn: *self == Self::V1Encoded,
            },
            Self::V2([mode, a, b, c]) => Space {
                keyspace: Some(u32::from_be_bytes([0, a, b, c])),
                txn: mode == b'x',
            },
        }
    }

    /// Converts a range of user keys to routing keys.
    pub(crate) fn routing_range(&self, range: &KeyRange) -> KeyRange {
        let wire = self.wire_range(range);
        KeyRange::new(self.routing_key(&wire.start), self.routing_key(&wire.end))
    }

    pub(crate) fn api_version(&self) -> ApiVersion {
        match self {
            Self::V1 | Self::V1Encoded => ApiVersion::V1,
            Self::V2(_) => ApiVersion::V2,
        }
    }

    pub(crate) fn wire_key(&self, key: &[u8]) -> Bytes {
        match self {
            Self::V1 | Self::V1Encoded => Bytes::copy_from_slice(key),
            Self::V2(prefix) => {
                let mut out = BytesMut::with_capacity(prefix.len() + key.len());
                out.put_slice(prefix);
                out.put_slice(key);
                out.freeze()
            }
        }
    }

    /// Converts a range of user keys. An empty end remains unbounded in V1, and becomes the end of
    /// the keyspace in V2.
    pub(crate) fn wire_range(&self, range: &KeyRange) -> KeyRange {
        let end = match self {
            Self::V2(prefix) if range.end.is_empty() => {
                let next = u32::from_be_bytes(*prefix) + 1;
                Bytes::copy_from_slice(&next.to_be_bytes())
            }
            _ if range.end.is_empty() => Bytes::new(),
            _ => self.wire_key(&range.end),
        };
        KeyRange::new(self.wire_key(&range.start), end)
    }

    /// Converts a wire key to a routing key. An empty bound, possible only in V1, remains empty.
    pub(crate) fn routing_key(&self, wire_key: &[u8]) -> Bytes {
        match self {
            Self::V1 => Bytes::copy_from_slice(wire_key),
            Self::V1Encoded if wire_key.is_empty() => Bytes::new(),
            Self::V1Encoded | Self::V2(_) => codec::encode(wire_key),
        }
    }

    /// Converts a cached region's boundary to a wire key. [`Keyspace::round_boundaries`] has made
    /// it decodable.
    pub(crate) fn decode_boundary(&self, boundary: &Bytes) -> Bytes {
        match self {
            Self::V1 => boundary.clone(),
            _ if boundary.is_empty() => Bytes::new(),
            Self::V1Encoded | Self::V2(_) => {
                codec::decode(boundary).expect("ceil gives encodings only")
            }
        }
    }

    /// Rounds a region's boundaries up to valid encodings, unless this is raw API V1.
    pub(crate) fn round_boundaries(&self, mut region: Region) -> Region {
        if *self != Self::V1 {
            region.start_key = codec::ceil(&region.start_key);
            region.end_key = codec::ceil(&region.end_key);
        }
        region
    }

    /// Converts a wire key to a user key. Returns `None` for a key of another keyspace.
    pub(crate) fn user_key(&self, mut wire_key: Bytes) -> Option<Bytes> {
        if let Self::V2(prefix) = self {
            if !wire_key.starts_with(prefix) {
                return None;
            }
            wire_key.advance(prefix.len());
        }
        Some(wire_key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_keys_have_a_prefix_and_an_encoding() {
        let keyspace = Keyspace::v2(0x01_02_03);
        let wire_key = keyspace.wire_key(b"k");
        assert_eq!(&wire_key[..], b"r\x01\x02\x03k");
        assert_eq!(keyspace.routing_key(&wire_key), codec::encode(&wire_key));
        assert_eq!(
            keyspace.decode_boundary(&keyspace.routing_key(&wire_key)),
            wire_key
        );
        assert_eq!(keyspace.user_key(wire_key), Some(Bytes::from("k")));
        assert_eq!(keyspace.user_key(Bytes::from("r\0\0\0k")), None);
    }

    #[test]
    fn the_end_of_a_keyspace_is_the_next_one() {
        let range = KeyRange::default();
        let all = Keyspace::v2(7).wire_range(&range);
        assert_eq!(
            (&all.start[..], &all.end[..]),
            (&b"r\0\0\x07"[..], &b"r\0\0\x08"[..])
        );
        let last = Keyspace::v2(0xFF_FF_FF).wire_range(&range);
        assert_eq!(&last.end[..], b"s\0\0\0");
        assert_eq!(Keyspace::V1.wire_range(&range), range);
    }
}
