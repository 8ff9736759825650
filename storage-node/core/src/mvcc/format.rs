//! The on-disk MVCC format. Golden tests pin the bytes.
//!
//! `k` is a stored key, and `!t` is an inverted timestamp in 8 big-endian bytes.
//!
//! | column family | key | value |
//! |---|---|---|
//! | `lock` | `k` | the key's `LockRecord` |
//! | `write` | `k` | the latest [`Version`] |
//! | `write` | `k` `!commit_ts` | an older version, moved here by the commit that superseded it |
//! | `default` | `k` `!start_ts` | a [`TxnRecord`]: long value, rollback or lock-only commit |
//!
//! ```text
//! k is "a" since 7. Transaction 10 writes "b" and commits at 12:
//! prewrite   lock  k        put "b", start 10, primary, time to live
//! commit     write k !7     put "a", start 5                 moved
//!            write k        12: put "b", start 10
//!            lock  k        deleted
//! ```
//!
//! Unlike in TiKV, the latest version has a fixed key. Most reads are therefore point lookups that
//! can be cached, instead of seeks over deleted and overwritten rows. The cost is one more small
//! put per overwrite. The rule is that the row `k` exists whenever an older version does, and is newer than all of them:
//! a commit moves it in the batch that replaces it, and GC deletes it last.
//!
//! A version may have an expiry. A read whose timestamp has reached it sees a deletion, so a snapshot is repeatable and no
//! store's clock matters.
//!
//! Rollback records are kept apart from versions because one transaction's `start_ts` may equal
//! another's `commit_ts`.

use crate::planted::{self, Planted};
use crate::region::layout::{FORMAT, RecordError, is_live};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use yadkv_proto::storagepb::LockRecord;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{TransactFamily, TransactRow};

/// The longest value that is inlined in a lock or version.
pub const SHORT_VALUE_MAX: usize = 255;

const SHORT: u8 = 1;
const LONG: u8 = 2;
const DELETED: u8 = 3;
/// A flag in the kind byte: the timestamps of a lock-only commit follow.
const WAS_LOCKED: u8 = 0x10;
/// A flag in the kind byte: the expiry follows the timestamps, in 8 big-endian bytes.
const EXPIRES: u8 = 0x20;
const FLAGS: u8 = WAS_LOCKED | EXPIRES;
/// First byte of a [`TxnRecord::Value`].
const VALUE: u8 = 1;

/// The content of a version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// An inlined value.
    Short(Bytes),
    /// The value is in the writing transaction's [`TxnRecord`].
    Long,
    Deleted,
}

/// The timestamps of a committed transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    pub start_ts: Ts,
    pub commit_ts: Ts,
}

/// A committed version of a key (a write record in TiKV).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    pub commit: Commit,
    pub content: Content,
    /// The latest lock-only commit since this version.
    pub locked: Option<Commit>,
    /// The physical time, on PD's clock, from which the version counts as a deletion.
    pub expires_ms: Option<u64>,
}

impl Version {
    pub fn encode(&self) -> Bytes {
        let (kind, value) = match &self.content {
            Content::Short(value) => (SHORT, &value[..]),
            Content::Long => (LONG, &[][..]),
            Content::Deleted => (DELETED, &[][..]),
        };
        let mut out = BytesMut::with_capacity(41 + value.len());
        out.put_u8(
            kind | self.locked.map_or(0, |_| WAS_LOCKED) | self.expires_ms.map_or(0, |_| EXPIRES),
        );
        for commit in [Some(self.commit), self.locked].into_iter().flatten() {
            out.put_u64(commit.commit_ts.0);
            out.put_u64(commit.start_ts.0);
        }
        if let Some(expires_ms) = self.expires_ms {
            out.put_u64(expires_ms);
        }
        out.put_slice(value);
        out.freeze()
    }

    pub fn decode(mut stored: Bytes) -> Result<Self, RecordError> {
        let commit = |rest: &mut Bytes| {
            let commit_ts = rest.try_get_u64();
            let start_ts = rest.try_get_u64();
            match (commit_ts, start_ts) {
                (Ok(commit_ts), Ok(start_ts)) => Ok(Commit {
                    start_ts: Ts(start_ts),
                    commit_ts: Ts(commit_ts),
                }),
                _ => Err(malformed("MVCC version", "truncated")),
            }
        };
        let kind = stored
            .try_get_u8()
            .map_err(|_| malformed("MVCC version", "empty"))?;
        let last = commit(&mut stored)?;
        let locked = match kind & WAS_LOCKED {
            0 => None,
            _ => Some(commit(&mut stored)?),
        };
        let expires_ms = match kind & EXPIRES {
            0 => None,
            _ => Some(
                stored
                    .try_get_u64()
                    .map_err(|_| malformed("MVCC version", "truncated"))?,
            ),
        };
        let content = match (kind & !FLAGS, stored.is_empty()) {
            (SHORT, _) => Content::Short(stored),
            (LONG, true) => Content::Long,
            (DELETED, true) => Content::Deleted,
            _ => return Err(malformed("MVCC version", "unknown kind")),
        };
        Ok(Self {
            commit: last,
            content,
            locked,
            expires_ms,
        })
    }

    /// Returns whether the key has a value at `ts`, if this is its version then.
    pub fn has_value_at(&self, ts: Ts) -> bool {
        self.content != Content::Deleted && !has_expired(self.expires_ms, ts)
    }

    /// Returns the latest commit, including lock-only ones. It conflicts with transactions that
    /// started before it.
    pub fn last_commit(&self) -> Commit {
        match self.locked {
            Some(locked) if locked.commit_ts > self.commit.commit_ts => locked,
            _ => self.commit,
        }
    }
}

/// Converts the expiry of a lock or a request, in which 0 means none.
pub fn expiry(expires_ms: u64) -> Option<u64> {
    (expires_ms != 0).then_some(expires_ms)
}

/// Returns whether a read at `ts` no longer sees a value with this expiry.
pub fn has_expired(expires_ms: Option<u64>, ts: Ts) -> bool {
    !is_live(expires_ms, ts.physical_ms()) && !planted::is(Planted::ExpiryIgnored)
}

/// A record of one transaction at one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnRecord {
    /// A value that is too long to inline.
    Value(Bytes),
    /// A rollback record, which rejects delayed requests of the transaction.
    RolledBack,
    /// A lock-only commit at this timestamp.
    LockOnly(Ts),
}

impl TxnRecord {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::Value(value) => {
                out.reserve(1 + value.len());
                out.put_u8(VALUE);
                out.put_slice(value);
            }
            Self::RolledBack => out.put_u8(2),
            Self::LockOnly(commit_ts) => {
                out.put_u8(3);
                out.put_u64(commit_ts.0);
            }
        }
        out.freeze()
    }

    pub fn decode(mut stored: Bytes) -> Result<Self, RecordError> {
        let kind = stored
            .try_get_u8()
            .map_err(|_| malformed("transaction record", "empty"))?;
        match (kind, stored.len()) {
            (VALUE, _) => Ok(Self::Value(stored)),
            (2, 0) => Ok(Self::RolledBack),
            (3, 8) => Ok(Self::LockOnly(Ts(stored.get_u64()))),
            _ => Err(malformed("transaction record", "unknown kind")),
        }
    }
}

pub fn decode_lock(stored: Bytes) -> Result<LockRecord, RecordError> {
    let lock = LockRecord::decode(stored).map_err(|error| malformed("lock", &error.to_string()))?;
    match lock.format {
        FORMAT => Ok(lock),
        0 => Err(malformed("lock", "no format version")),
        format => Err(RecordError::TooNew {
            place: "lock".into(),
            format,
        }),
    }
}

/// Returns the commit timestamp of an encoded version.
pub fn commit_ts(version: &[u8]) -> Option<Ts> {
    version
        .get(1..)?
        .first_chunk()
        .copied()
        .map(u64::from_be_bytes)
        .map(Ts)
}

/// Returns whether an encoded version is a deletion.
pub fn is_deletion(version: &[u8]) -> bool {
    version.first().is_some_and(|kind| kind & !FLAGS == DELETED)
}

/// Returns whether an encoded transaction record is a long value.
pub fn is_value(txn_record: &[u8]) -> bool {
    txn_record.first() == Some(&VALUE)
}

/// Appends a timestamp to a stored key, so that later timestamps sort first.
pub fn versioned(key: &[u8], ts: Ts) -> Bytes {
    let mut out = BytesMut::with_capacity(key.len() + 8);
    out.put_slice(key);
    out.put_u64(!ts.0);
    out.freeze()
}

/// Splits a row key into the stored key and its timestamp suffix, if it has one.
pub fn split_ts(stored: &[u8]) -> (&[u8], Option<Ts>) {
    // A memcomparable key consists of 9-byte groups.
    match stored.len() % 9 {
        8 => {
            let (key, ts) = stored.split_at(stored.len() - 8);
            (
                key,
                ts.try_into().ok().map(|ts| !u64::from_be_bytes(ts)).map(Ts),
            )
        }
        _ => (stored, None),
    }
}

pub(crate) fn malformed(what: &str, reason: &str) -> RecordError {
    RecordError::Malformed {
        place: what.into(),
        reason: reason.into(),
    }
}

/// Returns whether GC will eventually have to delete this written row.
pub fn is_garbage(row: &TransactRow) -> bool {
    let Some(value) = &row.value else {
        return false;
    };
    match row.family() {
        TransactFamily::States => {
            split_ts(&row.key).1.is_some()
                || is_deletion(value)
                || value.first().is_some_and(|kind| kind & EXPIRES != 0)
        }
        TransactFamily::Values => !is_value(value),
        TransactFamily::Locks => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use yadkv_proto::codec;
    use yadkv_proto::storagepb::LockKind;

    fn version(content: Content, locked: Option<Commit>) -> Version {
        Version {
            commit: Commit {
                start_ts: Ts(10),
                commit_ts: Ts(258),
            },
            content,
            locked,
            expires_ms: None,
        }
    }

    #[test]
    fn version_format_is_pinned() {
        let short = version(Content::Short(Bytes::from_static(b"b")), None);
        assert_eq!(
            short.encode(),
            &b"\x01\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x0ab"[..]
        );
        let locked = Some(Commit {
            start_ts: Ts(3),
            commit_ts: Ts(300),
        });
        let deleted = version(Content::Deleted, locked);
        let expected =
            b"\x13\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x0a\0\0\0\0\0\0\x01\x2c\0\0\0\0\0\0\0\x03";
        assert_eq!(deleted.encode(), &expected[..]);
        assert_eq!(deleted.last_commit().commit_ts, Ts(300));
        let expiring = Version {
            expires_ms: Some(259),
            ..short
        };
        let expected = b"\x21\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x0a\0\0\0\0\0\0\x01\x03b";
        assert_eq!(expiring.encode(), &expected[..]);
    }

    #[test]
    fn txn_record_and_lock_formats_are_pinned() {
        assert_eq!(
            TxnRecord::Value(Bytes::from_static(b"v")).encode(),
            &b"\x01v"[..]
        );
        assert_eq!(TxnRecord::RolledBack.encode(), &b"\x02"[..]);
        assert_eq!(
            TxnRecord::LockOnly(Ts(258)).encode(),
            &b"\x03\0\0\0\0\0\0\x01\x02"[..]
        );
        let lock = LockRecord {
            format: 1,
            kind: LockKind::Delete as i32,
            primary: Bytes::from_static(b"p"),
            start_ts: 10,
            ttl_ms: 3,
            value: Some(Bytes::new()),
            ..LockRecord::default()
        };
        assert_eq!(
            lock.encode_to_vec(),
            b"\x08\x01\x10\x01\x1a\x01p\x20\x0a\x28\x03\x5a\0"
        );
        assert_eq!(super::decode_lock(lock.encode_to_vec().into()), Ok(lock));
    }

    #[test]
    fn truncated_or_unknown_records_are_rejected() {
        let whole = Version {
            expires_ms: Some(1),
            ..version(Content::Long, None)
        }
        .encode();
        for length in 0..whole.len() {
            assert!(Version::decode(whole.slice(..length)).is_err(), "{length}");
        }
        assert!(Version::decode(Bytes::from_static(&[9; 17])).is_err());
        assert!(TxnRecord::decode(Bytes::from_static(&[3, 0])).is_err());
        assert!(TxnRecord::decode(Bytes::new()).is_err());
        assert!(super::decode_lock(Bytes::new()).is_err(), "no format");
        assert!(
            super::decode_lock(Bytes::from_static(b"\x08\x02")).is_err(),
            "newer"
        );
    }

    proptest! {
        #[test]
        fn versions_sort_newest_first_within_their_key(
            key in prop::collection::vec(any::<u8>(), 0..30),
            other in prop::collection::vec(any::<u8>(), 0..30),
            (earlier, later) in (0..u64::MAX - 1).prop_flat_map(|ts| (Just(ts), ts + 1..u64::MAX)),
        ) {
            let (key, other) = (codec::encode(&key), codec::encode(&other));
            let (new, old) = (versioned(&key, Ts(later)), versioned(&key, Ts(earlier)));
            prop_assert!(key < new && new < old);
            prop_assert_eq!(split_ts(&new), (&key[..], Some(Ts(later))));
            prop_assert_eq!(split_ts(&key), (&key[..], None));
            if key < other {
                prop_assert!(old < other, "keys do not interleave");
            }
        }

        #[test]
        fn versions_round_trip(
            (start_ts, commit_ts) in any::<(u64, u64)>(),
            value in prop::option::of(prop::collection::vec(any::<u8>(), 0..300)),
            locked in prop::option::of(any::<(u64, u64)>()),
            expires_ms: Option<u64>,
        ) {
            let version = Version {
                commit: Commit { start_ts: Ts(start_ts), commit_ts: Ts(commit_ts) },
                content: value.map_or(Content::Long, |value| Content::Short(value.into())),
                locked: locked.map(|(start_ts, commit_ts)| Commit { start_ts: Ts(start_ts), commit_ts: Ts(commit_ts) }),
                expires_ms,
            };
            prop_assert_eq!(Version::decode(version.encode()), Ok(version));
        }
    }
}
