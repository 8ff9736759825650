//! The keys of grants, as clients send them: with the keyspace prefix, and not encoded.

use bytes::Bytes;
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::yadkvpb::DataKind;

/// The length of an API V2 key's prefix: the mode byte and the keyspace id.
pub(crate) const PREFIX_BYTES: usize = 4;

/// Returns the keys of one kind that begin with `prefix` in a keyspace, or in API V1 without one.
pub(crate) fn scope(txn: bool, keyspace: Option<u32>, prefix: &[u8]) -> (DataKind, KeyRange) {
    let kind = DataKind::of(txn, keyspace.is_some());
    let Some(id) = keyspace else {
        return (kind, KeyRange::prefix(prefix.to_vec()));
    };
    let start = [&prefix_of(txn, id)[..], prefix].concat();
    let KeyRange { start, end } = KeyRange::prefix(start);
    // Clients send the whole prefix of the next keyspace, which sorts after a shortened one.
    if end.len() <= PREFIX_BYTES {
        (kind, KeyRange::new(start, prefix_of(txn, id + 1).to_vec()))
    } else {
        (kind, KeyRange::new(start, end))
    }
}

fn prefix_of(txn: bool, keyspace: u32) -> [u8; PREFIX_BYTES] {
    let [_, high, middle, low] = keyspace.to_be_bytes();
    [if txn { b'x' } else { b'r' }, high, middle, low]
}

/// Returns the kind of data that a key reaches. Transactional keys of both APIs share their column
/// families, so a V1 request can name the key of a keyspace.
pub(crate) fn kind_of_key(kind: DataKind, key: &[u8]) -> DataKind {
    match kind {
        DataKind::TxnV1Data if key.starts_with(b"x\0") => DataKind::TxnV2Data,
        kind => kind,
    }
}

pub(crate) fn is_v2(kind: DataKind) -> bool {
    matches!(kind, DataKind::RawV2Data | DataKind::TxnV2Data)
}

/// Returns the keyspace of a key, or `None` in API V1.
pub(crate) fn keyspace_of(kind: DataKind, key: &[u8]) -> Option<u32> {
    match key {
        [_, high, middle, low, ..] if is_v2(kind) => {
            Some(u32::from_be_bytes([0, *high, *middle, *low]))
        }
        _ => None,
    }
}

/// Returns the keyspace of the keys just below an upper bound.
pub(crate) fn keyspace_below(kind: DataKind, end: &[u8]) -> Option<u32> {
    keyspace_of(kind, end)?.checked_sub((end.len() == PREFIX_BYTES).into())
}

/// Limits an API V2 range with one open end to the keyspace of its other end. Some clients leave that
/// to the region's boundary.
pub(crate) fn close(kind: DataKind, start: &mut Bytes, end: &mut Bytes) {
    if let Some(id) = keyspace_of(kind, start)
        && end.is_empty()
    {
        *end = prefix_of(kind.is_txn(), id + 1).to_vec().into();
    } else if start.is_empty()
        && let Some(id) = keyspace_below(kind, end)
    {
        *start = prefix_of(kind.is_txn(), id).to_vec().into();
    }
}

/// A set of keys for each kind of data.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeySet([RangeSet; DataKind::ALL.len()]);

fn slot(kind: DataKind) -> usize {
    2 * usize::from(kind.is_txn()) + usize::from(is_v2(kind))
}

impl KeySet {
    pub(crate) fn new(scopes: &[(DataKind, KeyRange)]) -> Self {
        Self(std::array::from_fn(|number| {
            let own = scopes.iter().filter(|(kind, _)| slot(*kind) == number);
            own.map(|(_, range)| range.clone()).collect()
        }))
    }

    pub(crate) fn contains(&self, kind: DataKind, key: &[u8]) -> bool {
        let ranges = self.0[slot(kind_of_key(kind, key))].ranges();
        let before = &ranges[..ranges.partition_point(|range| range.start <= key)];
        before.last().is_some_and(|range| range.contains(key))
    }

    /// Returns the first key of a range that the set lacks. The stores leave the keyspaces out of a
    /// V1 range, so it needs no more than V1 keys.
    pub(crate) fn first_outside(&self, kind: DataKind, range: &KeyRange) -> Option<Bytes> {
        if range.is_empty() {
            return None;
        }
        let gap = self.0[slot(kind)].gaps(range).into_iter().next()?;
        Some(gap.start)
    }
}
