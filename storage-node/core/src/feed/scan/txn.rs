//! Finds and reads the MVCC versions of transactional keys.

use super::page::Page;
use crate::feed::items;
use crate::mvcc::format::{Content, Version, split_ts};
use crate::mvcc::key_reader::{KeyReader, corrupt};
use crate::mvcc::keys::accessible_ranges;
use crate::region::layout::WRITE;
use bytes::Bytes;
use std::collections::VecDeque;
use yadkv_engine::{Error, Result, Snapshot};
use yadkv_proto::feedpb::Item;
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;

pub(super) fn parse(key: &[u8], stored: &[u8]) -> Result<Version> {
    Version::decode(Bytes::copy_from_slice(stored)).map_err(|error| corrupt(key, &error))
}

/// A pass over all versions of a range, in key order.
pub(super) struct Finder {
    rest: VecDeque<KeyRange>,
}

impl Finder {
    pub(super) fn new(kind: DataKind, range: &KeyRange) -> Self {
        Self {
            rest: accessible_ranges(kind == DataKind::TxnV2Data, range).into(),
        }
    }

    /// Reports the commit timestamp and key of some versions. Returns whether all have been reported.
    pub(super) fn advance(
        &mut self,
        snapshot: &dyn Snapshot,
        page: &mut Page,
        mut found: impl FnMut(Ts, &[u8]),
    ) -> Result<bool> {
        let Some(part) = self.rest.front_mut() else {
            return Ok(true);
        };
        let is_done = page.scan(snapshot, WRITE, part, |_, row, stored| {
            let key = split_ts(row).0;
            found(parse(key, stored)?.commit.commit_ts, key);
            Ok(())
        })?;
        if is_done {
            self.rest.pop_front();
        }
        Ok(self.rest.is_empty())
    }
}

/// Reads a version that a [`Finder`] has reported. Returns `None` if it is not a change.
pub(super) fn change(
    snapshot: &dyn Snapshot,
    key: &[u8],
    ts: Ts,
    wants_previous: bool,
) -> Result<Option<Item>> {
    let reader = KeyReader::new(snapshot, key);
    let version = reader
        .version_at(ts)?
        // If this version were gone, the lookup would return an older one, which must not be sent in its place.
        .filter(|version| version.commit.commit_ts == ts);
    let version = version.ok_or_else(|| Error::Corrupt {
        place: format!("transactional key {key:02x?}"),
        reason: format!("its version {ts} has vanished"),
    })?;
    let mut previous = None;
    // A delete always needs the previous version, which decides whether it is a change at all.
    if wants_previous || version.content == Content::Deleted {
        previous = reader.version_at(ts.prev())?;
    }
    let key = Bytes::copy_from_slice(key);
    items::commit(key, version, previous, wants_previous, |version| {
        reader.value(version)
    })
}
