//! The `history` column family, which has one row per recorded change of a raw key.
//!
//! | key | value |
//! |---|---|
//! | bucket:8, data kind:1, memcomparable stored key, stamp:8 | the raw value, or nothing for a delete |
//!
//! Integers are big-endian. A **bucket** holds about four seconds, and is named by its last timestamp.
//! Sorting by time first lets a watch read only what follows its cursor, and makes GC one range
//! deletion per store. Within a bucket, the rows of a key range are adjacent, so splits and merges
//! move nothing. The rows of a removed replica stay until GC reaches them.

use crate::region::layout::{self, FORMAT, HISTORY, HISTORY_KEY, LoadError, META};
use bytes::Bytes;
use prost::Message;
use std::ops::ControlFlow;
use yadkv_engine::{Direction, Durability, Engine, Snapshot, WriteBatch};
use yadkv_proto::codec;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::HistoryRecord;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;

/// The low bits of a timestamp, which vary within a bucket.
const BUCKET_MASK: u64 = (1 << 30) - 1;
const PREFIX_BYTES: usize = 9;

fn prefix(ts: Ts, kind: u8) -> [u8; PREFIX_BYTES] {
    let mut prefix = [kind; PREFIX_BYTES];
    prefix[..8].copy_from_slice(&(ts.0 | BUCKET_MASK).to_be_bytes());
    prefix
}

pub fn key(kind: DataKind, stored: &[u8], stamp: Ts) -> Bytes {
    [
        &prefix(stamp, kind as u8)[..],
        &codec::encode(stored),
        &stamp.0.to_be_bytes(),
    ]
    .concat()
    .into()
}

/// Returns the stored key and the stamp of a row, or `None` if its key is malformed.
pub fn parse(key: &[u8]) -> Option<(Bytes, Ts)> {
    let (encoded, stamp) = key.get(PREFIX_BYTES..)?.split_last_chunk()?;
    Some((codec::decode(encoded).ok()?, Ts(u64::from_be_bytes(*stamp))))
}

/// Returns the rows that a range of stored keys has in one bucket.
pub fn bounds(bucket: Ts, kind: DataKind, range: &KeyRange) -> KeyRange {
    let bound = |key: &[u8]| [&prefix(bucket, kind as u8)[..], &codec::encode(key)].concat();
    if range.end.is_empty() {
        KeyRange::new(bound(&range.start), prefix(bucket, kind as u8 + 1).to_vec())
    } else {
        KeyRange::new(bound(&range.start), bound(&range.end))
    }
}

/// Returns whether a timestamp is the last of its bucket, as every [`truncated_ts`] is.
pub fn is_bucket_end(ts: Ts) -> bool {
    ts.0 & BUCKET_MASK == BUCKET_MASK
}

/// Returns the first bucket that has rows and extends beyond `ts`.
pub fn bucket_after(snapshot: &dyn Snapshot, ts: Ts) -> yadkv_engine::Result<Option<Ts>> {
    let mut found = None;
    snapshot.scan(
        HISTORY,
        &prefix(ts.next(), 0),
        b"",
        Direction::Forward,
        &mut |key, _| {
            found = key.first_chunk().copied().map(u64::from_be_bytes).map(Ts);
            ControlFlow::Break(())
        },
    )?;
    Ok(found)
}

/// Returns the timestamp up to which GC has deleted the rows.
pub fn truncated_ts(snapshot: &dyn Snapshot) -> Result<Ts, LoadError> {
    let record: Option<HistoryRecord> = layout::load_at(snapshot, HISTORY_KEY)?;
    Ok(record.map_or(Ts::ZERO, |record| Ts(record.truncated_ts)))
}

/// Deletes the buckets below the GC safe point. Only one thread may call this.
pub fn truncate(kv: &dyn Engine, safe_point: Ts) -> Result<(), LoadError> {
    let snapshot = kv.snapshot();
    let end = Ts(safe_point.0 & !BUCKET_MASK).prev();
    if end <= truncated_ts(&*snapshot)?
        || bucket_after(&*snapshot, Ts::ZERO)?.is_none_or(|first| first > end)
    {
        return Ok(());
    }
    // The deletion and its record are one batch, so no engine snapshot claims rows that it lacks. It needs no sync,
    // because a power loss undoes both.
    let mut batch = WriteBatch::new();
    batch.delete_range(HISTORY, Bytes::new(), prefix(safe_point, 0).to_vec());
    batch.put(
        META,
        HISTORY_KEY,
        HistoryRecord {
            format: FORMAT,
            truncated_ts: end.0,
        }
        .encode_to_vec(),
    );
    Ok(kv.write(batch, Durability::Buffered)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn key_bytes_are_pinned() {
        let expected = b"\0\0\0\x01\x3f\xff\xff\xff\x01ab\0\0\0\0\0\0\xf9\0\0\0\x01\0\0\0\x07";
        assert_eq!(
            key(DataKind::RawV2Data, b"ab", Ts((1 << 32) + 7)),
            expected[..]
        );
    }

    fn keys() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(&[0, 1, 255][..]), 0..10)
    }

    proptest! {
        #[test]
        fn a_row_lies_in_the_bounds_of_its_range(stored in keys(), start in keys(), end in keys(), stamp: u64) {
            let (row, range) = (key(DataKind::RawV1Data, &stored, Ts(stamp)), KeyRange::new(start, end));
            prop_assert_eq!(bounds(Ts(stamp), DataKind::RawV1Data, &range).contains(&row), range.contains(&stored));
            prop_assert!(!bounds(Ts(stamp), DataKind::RawV2Data, &range).contains(&row));
            prop_assert_eq!(parse(&row[1..]), None);
            prop_assert_eq!(parse(&row), Some((stored.into(), Ts(stamp))));
        }
    }
}
