//! Describes a store's rows to the comparisons of [`yadkv_engine::comparison`].

use crate::mvcc::format::{Content, Version, split_ts};
use crate::region::layout::{RAW_FAMILIES, RawValue, WRITE};
use bytes::Bytes;
use yadkv_engine::ColumnFamily;
use yadkv_engine::comparison::RowFormat;

pub const ROW_FORMAT: RowFormat = RowFormat {
    deleted_at,
    versions: WRITE,
    key_of: |row| split_ts(row).0,
    written_at: |stored| Some(version(stored)?.commit.commit_ts.0),
};

fn version(stored: &[u8]) -> Option<Version> {
    Version::decode(Bytes::copy_from_slice(stored)).ok()
}

/// Returns the expiry of a raw value on the region clock, or the commit timestamp of a transactional deletion.
fn deleted_at(family: ColumnFamily, stored: &[u8]) -> Option<u64> {
    if RAW_FAMILIES.contains(&family) {
        return RawValue::expiry(stored);
    }
    if family != WRITE {
        return None;
    }
    let version = version(stored)?;
    (version.content == Content::Deleted).then_some(version.commit.commit_ts.0)
}
