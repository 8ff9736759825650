//! Builds the items of responses. Scans and live changes share these, so that they agree.

use crate::mvcc::format::{Content, Version};
use bytes::Bytes;
use yadkv_engine::Result;
use yadkv_proto::feedpb::{Item, ItemKind};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// Builds an item without a key.
pub(super) fn marker(kind: ItemKind, ts: Ts) -> Item {
    Item {
        kind: kind.into(),
        ts: ts.0,
        ..Item::default()
    }
}

pub(super) fn pair(
    kind: ItemKind,
    ts: Ts,
    key: Bytes,
    value: Option<Bytes>,
    expires_ms: Option<u64>,
) -> Item {
    Item {
        key,
        value,
        expires_ms: expires_ms.unwrap_or(0),
        ..marker(kind, ts)
    }
}

pub(super) fn delete_range(ts: Ts, range: KeyRange) -> Item {
    pair(
        ItemKind::DeleteRange,
        ts,
        range.start,
        Some(range.end),
        None,
    )
}

/// Describes the commit of a version. Deleting an absent key is no change, because merely locking one
/// writes the same version.
pub(super) fn commit(
    key: Bytes,
    version: Version,
    previous: Option<Version>,
    wants_previous: bool,
    value: impl Fn(Version) -> Result<Option<Bytes>>,
) -> Result<Option<Item>> {
    let previous = previous.filter(|previous| previous.has_value_at(version.commit.commit_ts));
    if version.content == Content::Deleted && previous.is_none() {
        return Ok(None);
    }
    let expires_ms = version.expires_ms;
    let mut item = pair(
        ItemKind::Change,
        version.commit.commit_ts,
        key,
        value(version)?,
        expires_ms,
    );
    if let Some(previous) = previous.filter(|_| wants_previous) {
        item.previous_ts = previous.commit.commit_ts.0;
        item.previous = value(previous)?;
    }
    Ok(Some(item))
}
