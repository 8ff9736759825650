//! The key layout of the data engine (`kv/`).
//!
//! | column family | key | value |
//! |---|---|---|
//! | `raw` | a raw V1 key as it is | raw value |
//! | `raw2` | the memcomparable form of a V2 key, including its prefix | raw value |
//! | `default`, `lock`, `write` | see [`crate::mvcc::format`] | |
//! | `meta` | `01` | `StoreRecord` |
//! | `meta` | `02`, region id (8 bytes, big endian), `01` | `RegionRecord` |
//! | `meta` | `02`, region id, `02` | `AppliedRecord` |
//! | `meta` | `03` | `V1Record` |
//! | `meta` | `04` | `RecoveryRecord` |
//! | `meta` | `05` | `HistoryRecord` |
//! | `history` | see [`super::history::rows`] | |
//!
//! A raw value is one flag byte, then (if the flag is 1) the expiry in Unix milliseconds as 8
//! big-endian bytes, then the value.
//!
//! Every record starts with its format version. Golden tests pin the bytes.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use yadkv_engine::{ColumnFamily, Engine, Snapshot, Value};
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::recoverypb::RecoveryRecord;
use yadkv_proto::storagepb::{
    AppliedRecord, HistoryRecord, PeerState, RegionRecord, StoreRecord, V1Record,
};
use yadkv_proto::yadkvpb::{DataKind, Space, TransactFamily};

/// Raw V1 data.
pub const RAW: ColumnFamily = ColumnFamily(0);
/// Raw V2 data.
pub const RAW2: ColumnFamily = ColumnFamily(1);
/// Transactional values.
pub const DEFAULT: ColumnFamily = ColumnFamily(2);
/// Transactional locks.
pub const LOCK: ColumnFamily = ColumnFamily(3);
/// Transactional commit records.
pub const WRITE: ColumnFamily = ColumnFamily(4);
/// Store and region metadata.
pub const META: ColumnFamily = ColumnFamily(5);
/// The recent changes of watched raw keys.
pub const HISTORY: ColumnFamily = ColumnFamily(6);
/// Column family names, indexed by number.
pub const FAMILIES: [&str; 7] = ["raw", "raw2", "default", "lock", "write", "meta", "history"];

/// The column families that hold region data.
pub const DATA: [ColumnFamily; 5] = [RAW, RAW2, DEFAULT, LOCK, WRITE];

/// The column families that hold [`RawValue`]s.
pub const RAW_FAMILIES: [ColumnFamily; 2] = [RAW, RAW2];
/// The column families of [`crate::mvcc::format`].
pub const TRANSACTIONAL: [ColumnFamily; 3] = [DEFAULT, LOCK, WRITE];

/// Format of every record.
pub const FORMAT: u32 = 1;

/// Key of the [`StoreRecord`].
pub const STORE_KEY: &[u8] = &[1];
/// Key of the [`V1Record`].
pub const V1_KEY: &[u8] = &[3];
/// Key of the [`RecoveryRecord`].
pub const RECOVERY_KEY: &[u8] = &[4];
/// Key of the [`HistoryRecord`].
pub const HISTORY_KEY: &[u8] = &[5];
const REGION_PREFIX: u8 = 2;
const REGION_RECORD: u8 = 1;
const APPLIED_RECORD: u8 = 2;
const FLAG_EXPIRES: u8 = 1;

/// A record that cannot be read; the store must not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("{place}: {reason}")]
    Malformed {
        /// The column family and key.
        place: String,
        reason: String,
    },
    /// Written by a later release: upgrade first.
    #[error("{place}: format {format} is newer than this release reads (1)")]
    TooNew {
        /// The column family and key.
        place: String,
        format: u32,
    },
}

/// Returns the column family that holds a raw key space.
pub fn family(space: Space) -> ColumnFamily {
    match space {
        Space::RawV1 => RAW,
        Space::RawV2 => RAW2,
    }
}

/// Returns the kind of data in one of the [`RAW_FAMILIES`].
pub fn raw_kind(family: ColumnFamily) -> DataKind {
    DataKind::of(false, family == RAW2)
}

/// Returns the column family that a log entry names.
pub fn transact_family(number: i32) -> Option<ColumnFamily> {
    Some(match TransactFamily::try_from(number).ok()? {
        TransactFamily::Values => DEFAULT,
        TransactFamily::Locks => LOCK,
        TransactFamily::States => WRITE,
    })
}

/// Key of a region's [`RegionRecord`].
pub fn region_key(region: RegionId) -> Bytes {
    meta_key(region, REGION_RECORD)
}

/// Key of a region's [`AppliedRecord`].
pub fn applied_key(region: RegionId) -> Bytes {
    meta_key(region, APPLIED_RECORD)
}

fn meta_key(region: RegionId, kind: u8) -> Bytes {
    let mut key = BytesMut::with_capacity(10);
    key.put_u8(REGION_PREFIX);
    key.put_u64(region.0);
    key.put_u8(kind);
    key.freeze()
}

/// Region id of a key that [`region_key`] made; `None` for any other key.
pub fn region_of_key(key: &[u8]) -> Option<RegionId> {
    let [REGION_PREFIX, id @ .., REGION_RECORD] = key else {
        return None;
    };
    Some(RegionId(u64::from_be_bytes(id.try_into().ok()?)))
}

/// A [`RegionRecord`] as it is stored.
pub fn region_record(region: &Region, peer: Peer, state: PeerState) -> Bytes {
    RegionRecord {
        format: FORMAT,
        region: Some(region.clone()),
        peer: Some(peer),
        state: state as i32,
        ..RegionRecord::default()
    }
    .encode_to_vec()
    .into()
}

/// Returns whether the replica is neither destroyed nor applying a snapshot.
pub fn is_active(record: &RegionRecord) -> bool {
    matches!(record.state(), PeerState::Normal | PeerState::Merging)
}

/// The bounds between which all region records lie.
pub const REGION_KEYS: (&[u8], &[u8]) = (&[REGION_PREFIX], &[REGION_PREFIX + 1]);

/// A raw value as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawValue {
    pub value: Bytes,
    /// The expiry in Unix milliseconds, or `None` without a TTL.
    pub expires_ms: Option<u64>,
}

impl RawValue {
    pub fn encode(value: &[u8], expires_ms: Option<u64>) -> Bytes {
        Self::stored(Bytes::copy_from_slice(value), expires_ms).joined()
    }

    /// Encodes a value without copying it.
    pub fn stored(value: Bytes, expires_ms: Option<u64>) -> Value {
        let Some(expires_ms) = expires_ms else {
            return Value::with_prefix(&[0], value);
        };
        let mut head = [FLAG_EXPIRES; 1 + size_of::<u64>()];
        head[1..].copy_from_slice(&expires_ms.to_be_bytes());
        Value::with_prefix(&head, value)
    }

    pub fn decode(mut stored: Bytes) -> Result<Self, RecordError> {
        let (value, expires_ms) = Self::parse(&stored)?;
        let before = stored.len() - value.len();
        // Unlike `slice`, `advance` needs no reference count.
        stored.advance(before);
        Ok(Self {
            value: stored,
            expires_ms,
        })
    }

    /// Returns the value and expiry of the stored form without copying.
    pub fn parse(stored: &[u8]) -> Result<(&[u8], Option<u64>), RecordError> {
        let malformed = |reason: &str| RecordError::Malformed {
            place: "raw value".into(),
            reason: reason.into(),
        };
        match stored {
            [0, value @ ..] => Ok((value, None)),
            [FLAG_EXPIRES, rest @ ..] => {
                let (expires, value) = rest
                    .split_first_chunk::<8>()
                    .ok_or_else(|| malformed("shorter than its expiry"))?;
                Ok((value, Some(u64::from_be_bytes(*expires))))
            }
            [_, ..] => Err(malformed("unknown flags")),
            [] => Err(malformed("empty")),
        }
    }

    /// Returns the expiry of the stored form. An undecodable value has none.
    pub fn expiry(stored: &[u8]) -> Option<u64> {
        Self::parse(stored).ok()?.1
    }

    /// Returns whether the value has not expired at the given region clock.
    pub fn is_live(&self, clock_ms: u64) -> bool {
        is_live(self.expires_ms, clock_ms)
    }
}

/// Returns whether an expiry is still ahead of the region clock.
pub fn is_live(expires_ms: Option<u64>, clock_ms: u64) -> bool {
    expires_ms.is_none_or(|expires| expires > clock_ms)
}

/// Returns whether a stored value of any column family has expired by the region clock.
pub fn is_expired(family: ColumnFamily, stored: &[u8], clock_ms: u64) -> bool {
    RAW_FAMILIES.contains(&family) && !is_live(RawValue::expiry(stored), clock_ms)
}

/// A record with a format version.
pub trait Record: Message + Default {
    fn format(&self) -> u32;
}

macro_rules! record {
    ($($name:ty),*) => {$(impl Record for $name {
        fn format(&self) -> u32 { self.format }
    })*};
}
record!(
    StoreRecord,
    RegionRecord,
    AppliedRecord,
    V1Record,
    RecoveryRecord,
    HistoryRecord
);

/// Reads a record of the `meta` family; `None` if it is absent.
pub fn load<T: Record>(engine: &dyn Engine, key: &[u8]) -> Result<Option<T>, LoadError> {
    engine
        .get(META, key)?
        .map(|bytes| parse(key, bytes))
        .transpose()
        .map_err(LoadError::from)
}

/// Reads a record from an engine snapshot.
pub fn load_at<T: Record>(snapshot: &dyn Snapshot, key: &[u8]) -> Result<Option<T>, LoadError> {
    let found = snapshot.get(META, key)?;
    Ok(found.map(|bytes| parse(key, bytes)).transpose()?)
}

/// Reads a record as it would be after a crash now.
pub fn load_durable<T: Record>(engine: &dyn Engine, key: &[u8]) -> Result<Option<T>, LoadError> {
    let found = engine.get_durable(META, key)?;
    Ok(found.map(|bytes| parse(key, bytes)).transpose()?)
}

/// Decodes a record. `key` is used only in error messages.
pub fn parse<T: Record>(key: &[u8], bytes: Bytes) -> Result<T, RecordError> {
    let place = format!("kv family meta, key {key:02x?}");
    let record = T::decode(bytes).map_err(|error| RecordError::Malformed {
        place: place.clone(),
        reason: error.to_string(),
    })?;
    match record.format() {
        FORMAT => Ok(record),
        0 => Err(RecordError::Malformed {
            place,
            reason: "no format version".into(),
        }),
        format => Err(RecordError::TooNew { place, format }),
    }
}

/// A failure to load a record. The store must not start.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Engine(#[from] yadkv_engine::Error),
    #[error(transparent)]
    Record(#[from] RecordError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_pinned() {
        assert_eq!(
            &region_key(RegionId(0x0102))[..],
            [2, 0, 0, 0, 0, 0, 0, 1, 2, 1]
        );
        assert_eq!(
            &applied_key(RegionId(7))[..],
            [2, 0, 0, 0, 0, 0, 0, 0, 7, 2]
        );
        assert_eq!(region_of_key(&region_key(RegionId(9))), Some(RegionId(9)));
        assert_eq!(region_of_key(&applied_key(RegionId(9))), None);
    }

    #[test]
    fn values_are_pinned() {
        assert_eq!(&RawValue::encode(b"ab", None)[..], b"\x00ab");
        assert_eq!(
            &RawValue::encode(b"", Some(258))[..],
            [1, 0, 0, 0, 0, 0, 0, 1, 2]
        );
        for expires_ms in [None, Some(0), Some(u64::MAX)] {
            let stored = RawValue::encode(b"value", expires_ms);
            assert_eq!(
                RawValue::decode(stored),
                Ok(RawValue {
                    value: Bytes::from_static(b"value"),
                    expires_ms
                })
            );
        }
        assert!(RawValue::decode(Bytes::new()).is_err());
        assert!(RawValue::decode(Bytes::from_static(&[1, 0])).is_err());
        assert!(RawValue::decode(Bytes::from_static(&[9])).is_err());
    }

    #[test]
    fn newer_record_format_is_rejected() {
        let record = AppliedRecord {
            format: 2,
            ..Default::default()
        };
        let error =
            parse::<AppliedRecord>(&[1], record.encode_to_vec().into()).expect_err("too new");
        assert!(
            matches!(error, RecordError::TooNew { format: 2, .. }),
            "{error}"
        );
    }
}
