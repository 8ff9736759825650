//! Builds and queues the items of responses. Scans and live changes share these, so that they agree.

use crate::mvcc::format::{Content, Version};
use bytes::Bytes;
use std::collections::VecDeque;
use yadkv_engine::Result;
use yadkv_proto::feedpb::{Item, ItemKind};
use yadkv_proto::key::KeyRange;

/// Builds an item without a key.
pub(super) fn marker(kind: ItemKind, ts: u64) -> Item {
    Item {
        kind: kind.into(),
        ts,
        ..Item::default()
    }
}

pub(super) fn pair(
    kind: ItemKind,
    ts: u64,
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

pub(super) fn delete_range(ts: u64, range: KeyRange) -> Item {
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
    let previous = previous.filter(|previous| previous.content != Content::Deleted);
    if version.content == Content::Deleted && previous.is_none() {
        return Ok(None);
    }
    let mut item = pair(
        ItemKind::Change,
        version.commit.commit_ts,
        key,
        value(version)?,
        None,
    );
    if let Some(previous) = previous.filter(|_| wants_previous) {
        (item.previous_ts, item.previous) = (previous.commit.commit_ts, value(previous)?);
    }
    Ok(Some(item))
}

/// Returns the memory that an item holds.
pub(super) fn bytes(item: &Item) -> usize {
    let values = item.value.iter().chain(&item.previous);
    size_of::<Item>() + item.key.len() + values.map(Bytes::len).sum::<usize>()
}

/// The undelivered items of a session.
#[derive(Default)]
pub(super) struct Queue {
    items: VecDeque<Item>,
    bytes: usize,
    /// The number of `Resolved` items.
    checkpoints: usize,
}

impl Queue {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_checkpoint(&self) -> bool {
        self.checkpoints > 0
    }

    pub(super) fn push(&mut self, span: u64, item: Item) {
        self.bytes += bytes(&item);
        self.checkpoints += usize::from(item.kind() == ItemKind::Resolved);
        self.items.push_back(Item { span, ..item });
    }

    /// Removes the oldest items, up to the one that reaches `page_bytes`.
    pub(super) fn pop_page(&mut self, page_bytes: usize) -> Vec<Item> {
        if self.bytes <= page_bytes {
            return std::mem::take(self).items.into();
        }
        let (mut page, rest) = (Vec::new(), self.bytes - page_bytes);
        while self.bytes > rest
            && let Some(item) = self.items.pop_front()
        {
            self.bytes -= bytes(&item);
            self.checkpoints -= usize::from(item.kind() == ItemKind::Resolved);
            page.push(item);
        }
        page
    }
}
