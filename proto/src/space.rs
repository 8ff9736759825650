//! [`Space`], the raw or the transactional keys of one keyspace, and the conversion of its routing
//! keys to user keys.
//!
//! The message is declared in `backuppb.proto`, because the SDK has released it under that path.

pub use crate::backuppb::Space;

use crate::codec;
use crate::key::KeyRange;
use crate::yadkvpb::DataKind;
use bytes::Bytes;

/// The length of an API V2 key's prefix.
const PREFIX_BYTES: usize = 4;

impl DataKind {
    /// The kinds of raw data.
    pub const RAW: [Self; 2] = [Self::RawV1Data, Self::RawV2Data];
    /// All kinds of data.
    pub const ALL: [Self; 4] = [
        Self::RawV1Data,
        Self::RawV2Data,
        Self::TxnV1Data,
        Self::TxnV2Data,
    ];

    /// Returns the kind of transactional or raw data in API V2 or V1.
    pub fn of(txn: bool, v2: bool) -> Self {
        match (txn, v2) {
            (false, false) => Self::RawV1Data,
            (false, true) => Self::RawV2Data,
            (true, false) => Self::TxnV1Data,
            (true, true) => Self::TxnV2Data,
        }
    }

    /// Returns whether the data is transactional.
    pub fn is_txn(self) -> bool {
        matches!(self, Self::TxnV1Data | Self::TxnV2Data)
    }
}

impl Space {
    /// Returns the routing keys among which the space's keys lie.
    pub fn routing_range(self) -> KeyRange {
        let mode = if self.txn { b'x' } else { b'r' };
        // No larger keyspace id is ever allocated.
        let of = |id| codec::keyspace(mode, u16::try_from(id).unwrap_or(u16::MAX));
        self.keyspace.map(of).unwrap_or_default()
    }

    /// Returns a user key as requests carry it.
    pub fn wire_key(self, user_key: &[u8]) -> Bytes {
        let prefix = self.keyspace.map(|id| {
            let [_, high, middle, low] = id.to_be_bytes();
            [if self.txn { b'x' } else { b'r' }, high, middle, low]
        });
        prefix.iter().flatten().chain(user_key).copied().collect()
    }

    /// Returns a user key as region boundaries have it.
    pub fn routing_key(self, user_key: &[u8]) -> Bytes {
        let key = self.wire_key(user_key);
        if self.keyspace.is_none() && (!self.txn || key.is_empty()) {
            key
        } else {
            codec::encode(&key)
        }
    }

    /// Decodes a routing key of the space. Returns `None` if it is malformed.
    pub fn user_key(self, routing_key: &[u8]) -> Option<Bytes> {
        if self.keyspace.is_none() && !self.txn {
            return Some(Bytes::copy_from_slice(routing_key));
        }
        let prefix = self.keyspace.map_or(0, |_| PREFIX_BYTES);
        let key = codec::decode(routing_key).ok()?;
        (key.len() >= prefix).then(|| key.slice(prefix..))
    }

    /// Returns the user keys whose routing keys lie in `range`, or `None` if there are none.
    pub fn user_range(self, range: &KeyRange) -> Option<KeyRange> {
        if self.keyspace.is_none() && !self.txn {
            return (!range.is_empty()).then(|| range.clone());
        }
        let all = self.routing_range();
        let range = KeyRange::new(codec::ceil(&range.start), codec::ceil(&range.end));
        let range = Some(range.intersect(&all)).filter(|range| !range.is_empty())?;
        let end = if range.end == all.end {
            Bytes::new()
        } else {
            self.user_key(&range.end).filter(|end| !end.is_empty())?
        };
        Some(KeyRange::new(
            self.user_key(&range.start).unwrap_or_default(),
            end,
        ))
    }
}
