//! The on-disk format of the Raft log store.
//!
//! Integers are big-endian, so keys sort by group and then by index.
//!
//! | column family | key | value |
//! |---|---|---|
//! | `state` | `00` | store format: `01` |
//! | `state` | `01` group:8 `01` | hard state: `01` peer:8 term:8 vote:8 commit:8 |
//! | `state` | `01` group:8 `02` | truncated state: `01` index:8 term:8 |
//! | `state` | `01` group:8 `03` | origin, if a split created the group: `01` parent:8 index:8 |
//! | `state` | `02` | a storage node's timestamp floor: `01` timestamp:8 |
//! | `state` | `03` | a storage node's log sequences: `01`, then `recoverypb.LogSequences` in protobuf |
//! | `log` | group:8 index:8 | entry: `01`, then `yadkvpb.LogEntry` in protobuf |
//!
//! The first byte of a value is its format version. The hard state includes the peer id, so that a
//! later peer of the same region never inherits an earlier one's vote.
//!
//! Tests pin these bytes, and any change needs a new version. An undecodable record is reported as
//! [`Malformed`].

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message as _;
use yadkv_engine::journal::Keys;
use yadkv_engine::{ColumnFamily, Value};
use yadkv_proto::id::{Index, PeerId, RegionId, Term};
use yadkv_proto::recoverypb::LogSequences;
use yadkv_proto::yadkvpb::LogEntry;

/// The key shapes of the engine's column families, in order.
pub const FAMILIES: &[Keys] = &[Keys::Numbered, Keys::Any];
/// Log entries.
pub(crate) const LOG: ColumnFamily = ColumnFamily(0);
/// Hard states and truncated states.
pub(crate) const STATE: ColumnFamily = ColumnFamily(1);
/// Key of the store's format record.
pub(crate) const FORMAT_KEY: &[u8] = &[0];
/// Key of the timestamp floor.
pub(crate) const FLOOR_KEY: &[u8] = &[2];
pub(crate) const SEQUENCES_KEY: &[u8] = &[3];
/// The store format that this code writes.
pub(crate) const FORMAT: u8 = 1;
/// The first byte of every per-group state key.
const GROUP: u8 = 1;
const HARD_STATE: u8 = 1;
const TRUNCATED: u8 = 2;
const ORIGIN: u8 = 3;
/// Format of hard state, truncated and entry records.
const RECORD: u8 = 1;
/// The protobuf tag of `LogEntry::data`: field 4, length-delimited.
const DATA_FIELD: u8 = 4 << 3 | 2;
/// The longest prefix before the data: the format byte and four tagged varints.
const ENTRY_HEAD_BYTES: usize = 1 + 4 * (1 + 10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("record format {0} is newer than this release")]
    TooNew(u8),
    #[error("record has the wrong length or does not decode")]
    Corrupt,
}

/// Raft's persistent state, with the peer that owns it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HardState {
    pub(crate) peer: PeerId,
    pub(crate) term: Term,
    pub(crate) vote: PeerId,
    pub(crate) commit: Index,
}

/// The index and term just before the first log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Truncated {
    pub(crate) index: Index,
    pub(crate) term: Term,
}

/// The split entry that created a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    pub parent: RegionId,
    pub index: Index,
}

pub(crate) fn origin_key(group: RegionId) -> Bytes {
    state_key(group, ORIGIN)
}

pub(crate) fn hard_state_key(group: RegionId) -> Bytes {
    state_key(group, HARD_STATE)
}

pub(crate) fn truncated_key(group: RegionId) -> Bytes {
    state_key(group, TRUNCATED)
}

/// Returns the key range of all groups' state.
pub(crate) fn state_bounds() -> ([u8; 1], [u8; 1]) {
    ([GROUP], [GROUP + 1])
}

/// Returns the group of a hard state key, or `None` for any other key.
pub(crate) fn hard_state_group(key: &[u8]) -> Option<RegionId> {
    match key {
        [GROUP, group @ .., HARD_STATE] => {
            Some(RegionId(u64::from_be_bytes(group.try_into().ok()?)))
        }
        _ => None,
    }
}

pub(crate) fn entry_key(group: RegionId, index: Index) -> Bytes {
    let mut key = BytesMut::with_capacity(16);
    key.put_u64(group.0);
    key.put_u64(index.0);
    key.freeze()
}

pub(crate) fn entry_index(key: &[u8]) -> Option<Index> {
    let tail: [u8; 8] = key.get(8..)?.try_into().ok()?;
    Some(Index(u64::from_be_bytes(tail)))
}

pub(crate) fn encode_hard_state(state: &HardState) -> Bytes {
    record(&[state.peer.0, state.term.0, state.vote.0, state.commit.0])
}

pub(crate) fn decode_hard_state(value: &[u8]) -> Result<HardState, Malformed> {
    let [peer, term, vote, commit] = numbers(value)?;
    Ok(HardState {
        peer: PeerId(peer),
        term: Term(term),
        vote: PeerId(vote),
        commit: Index(commit),
    })
}

pub(crate) fn encode_truncated(truncated: &Truncated) -> Bytes {
    record(&[truncated.index.0, truncated.term.0])
}

pub(crate) fn decode_truncated(value: &[u8]) -> Result<Truncated, Malformed> {
    let [index, term] = numbers(value)?;
    Ok(Truncated {
        index: Index(index),
        term: Term(term),
    })
}

pub(crate) fn encode_origin(origin: Origin) -> Bytes {
    record(&[origin.parent.0, origin.index.0])
}

pub(crate) fn decode_origin(value: &[u8]) -> Result<Origin, Malformed> {
    let [parent, index] = numbers(value)?;
    Ok(Origin {
        parent: RegionId(parent),
        index: Index(index),
    })
}

pub(crate) fn encode_floor(ts: u64) -> Bytes {
    record(&[ts])
}

pub(crate) fn decode_floor(value: &[u8]) -> Result<u64, Malformed> {
    numbers(value).map(|[ts]| ts)
}

pub(crate) fn encode_sequences(sequences: &LogSequences) -> Bytes {
    [&[RECORD][..], &sequences.encode_to_vec()].concat().into()
}

/// Returns `None` if the record is malformed.
pub(crate) fn decode_sequences(value: &[u8]) -> Option<LogSequences> {
    LogSequences::decode(value.strip_prefix(&[RECORD])?).ok()
}

/// Encodes an entry without copying its data, provided that the data is the last field.
pub(crate) fn encode_entry(mut entry: LogEntry) -> Value {
    if entry.data.is_empty() || !entry.context.is_empty() {
        return Value::with_prefix(&[RECORD], entry.encode_to_vec().into());
    }
    let data = std::mem::take(&mut entry.data);
    let mut head = [0; ENTRY_HEAD_BYTES];
    let mut rest = &mut head[..];
    rest.put_u8(RECORD);
    entry.encode_raw(&mut rest);
    rest.put_u8(DATA_FIELD);
    prost::encode_length_delimiter(data.len(), &mut rest)
        .expect("the buffer fits the longest prefix");
    let length = ENTRY_HEAD_BYTES - rest.len();
    Value::with_prefix(&head[..length], data)
}

pub(crate) fn decode_entry(value: &Bytes) -> Result<LogEntry, Malformed> {
    let body = body(value)?;
    LogEntry::decode(value.slice_ref(body)).map_err(|_| Malformed::Corrupt)
}

fn state_key(group: RegionId, kind: u8) -> Bytes {
    let mut key = BytesMut::with_capacity(10);
    key.put_u8(GROUP);
    key.put_u64(group.0);
    key.put_u8(kind);
    key.freeze()
}

fn record(numbers: &[u64]) -> Bytes {
    let mut value = BytesMut::with_capacity(1 + 8 * numbers.len());
    value.put_u8(RECORD);
    for number in numbers {
        value.put_u64(*number);
    }
    value.freeze()
}

fn body(value: &[u8]) -> Result<&[u8], Malformed> {
    match value.split_first() {
        Some((&RECORD, body)) => Ok(body),
        Some((&0, _)) | None => Err(Malformed::Corrupt),
        Some((&format, _)) => Err(Malformed::TooNew(format)),
    }
}

fn numbers<const N: usize>(value: &[u8]) -> Result<[u64; N], Malformed> {
    let body = body(value)?;
    if body.len() != 8 * N {
        return Err(Malformed::Corrupt);
    }
    let mut numbers = [0; N];
    for (number, bytes) in numbers.iter_mut().zip(body.chunks_exact(8)) {
        *number = u64::from_be_bytes(bytes.try_into().map_err(|_| Malformed::Corrupt)?);
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn golden_keys() {
        assert_eq!(hex(&origin_key(RegionId(2))), "01000000000000000203");
        assert_eq!(hex(&hard_state_key(RegionId(2))), "01000000000000000201");
        assert_eq!(hex(&truncated_key(RegionId(2))), "01000000000000000202");
        assert_eq!(
            hex(&entry_key(RegionId(2), Index(0x0306))),
            "00000000000000020000000000000306"
        );
    }

    #[test]
    fn golden_records() {
        let state = HardState {
            peer: PeerId(11),
            term: Term(6),
            vote: PeerId(12),
            commit: Index(7),
        };
        let bytes = encode_hard_state(&state);
        assert_eq!(
            hex(&bytes),
            "01000000000000000b0000000000000006000000000000000c0000000000000007"
        );
        assert_eq!(decode_hard_state(&bytes), Ok(state));

        let truncated = Truncated {
            index: Index(5),
            term: Term(5),
        };
        let bytes = encode_truncated(&truncated);
        assert_eq!(hex(&bytes), "0100000000000000050000000000000005");
        assert_eq!(decode_truncated(&bytes), Ok(truncated));
        let origin = Origin {
            parent: RegionId(2),
            index: Index(9),
        };
        let bytes = encode_origin(origin);
        assert_eq!(hex(&bytes), "0100000000000000020000000000000009");
        assert_eq!(decode_origin(&bytes), Ok(origin));

        let entry = LogEntry {
            kind: 0,
            term: 6,
            index: 7,
            data: Bytes::from_static(b"ab"),
            context: Bytes::new(),
        };
        let bytes = encode_entry(entry.clone()).joined();
        assert_eq!(hex(&bytes), "011006180722026162");
        assert_eq!(decode_entry(&bytes), Ok(entry));
    }

    /// Generates integers of every varint length.
    fn number() -> impl Strategy<Value = u64> {
        (0..=64_u32).prop_map(|bits| u64::MAX.checked_shr(bits).unwrap_or(0))
    }

    proptest! {
        #[test]
        fn an_entry_is_its_format_and_its_protobuf(
            (kind, term, index) in (number(), number(), number()),
            data in prop_oneof![0..3_usize, 120..140_usize, 16_380..16_390_usize],
            context in 0..2_usize,
        ) {
            let (data, context) = (vec![7; data].into(), vec![9; context].into());
            let entry = LogEntry { kind: kind as u32, term, index, data, context };
            let expected = [vec![RECORD], entry.encode_to_vec()].concat();
            prop_assert_eq!(encode_entry(entry).joined(), expected);
        }
    }

    #[test]
    fn keys_are_read_back() {
        assert_eq!(
            hard_state_group(&hard_state_key(RegionId(7))),
            Some(RegionId(7))
        );
        assert_eq!(hard_state_group(&truncated_key(RegionId(7))), None);
        assert_eq!(hard_state_group(b"\x01\x01"), None);
        assert_eq!(
            entry_index(&entry_key(RegionId(1), Index(9))),
            Some(Index(9))
        );
        assert_eq!(entry_index(b"short"), None);
    }

    #[test]
    fn other_records_are_refused() {
        assert_eq!(decode_truncated(b""), Err(Malformed::Corrupt));
        assert_eq!(decode_truncated(b"\x01abc"), Err(Malformed::Corrupt));
        assert_eq!(decode_truncated(b"\x02\0\0\0\0"), Err(Malformed::TooNew(2)));
        assert_eq!(
            decode_entry(&Bytes::from_static(b"\x01\xff\xff")),
            Err(Malformed::Corrupt)
        );
    }
}
