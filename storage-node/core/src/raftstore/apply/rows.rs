//! Stages the rows of a command, and counts them towards the region's size and pending expiries.

use super::replica::Replica;
use super::staged::Staged;
use crate::mvcc::keys;
use crate::raftstore::split::measure::Amount;
use crate::region::layout::{self, RawValue};
use bytes::Bytes;
use yadkv_engine::{ColumnFamily, Value};
use yadkv_proto::key::KeyRange;

pub(super) fn put(
    staged: &mut Staged,
    replica: &mut Replica,
    family: ColumnFamily,
    key: Bytes,
    value: Value,
) {
    let bytes = (key.len() + value.bytes()) as u64;
    replica.written += Amount { bytes, keys: 1 };
    staged.put(family, key, value);
}

pub(super) fn put_raw(
    staged: &mut Staged,
    replica: &mut Replica,
    family: ColumnFamily,
    key: Bytes,
    value: Bytes,
    expires_ms: Option<u64>,
) {
    let value = RawValue::stored(value, expires_ms);
    if let Some(expires_ms) = expires_ms {
        let state = &mut replica.applied;
        let bytes = (key.len() + value.bytes()) as u64;
        state.latest_expiry_ms = state.latest_expiry_ms.max(expires_ms);
        replica
            .expirations
            .record(bytes, expires_ms, state.clock_ms);
    }
    put(staged, replica, family, key, value);
}

pub(super) fn delete(staged: &mut Staged, replica: &mut Replica, family: ColumnFamily, key: Bytes) {
    replica.deleted.keys += 1;
    staged.delete(family, key);
}

/// Deletes all versions and locks that one API version has in a range.
pub(super) fn destroy_txn_range(
    staged: &mut Staged,
    replica: &mut Replica,
    v2: bool,
    range: &KeyRange,
) {
    for KeyRange { start, end } in keys::accessible_ranges(v2, range) {
        for family in layout::TRANSACTIONAL {
            staged.delete_range(family, start.clone(), end.clone());
        }
        replica.deleted.ranges += 1;
    }
}
