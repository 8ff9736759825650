//! Encodes a live change once for all spans that it concerns.

use super::items;
use super::queue::{Encoded, Meter, SharedItem};
use crate::mvcc::format::{Content, Version};
use crate::mvcc::key_reader::{KeyReader, corrupt};
use crate::region::changes::{Effect, KeyChange};
use bytes::Bytes;
use yadkv_engine::{Engine, Result};
use yadkv_proto::feedpb::{Item, ItemKind};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

#[derive(Clone)]
pub(super) struct Update {
    pub(super) stamp: Ts,
    pub(super) kind: UpdateKind,
}

#[derive(Clone)]
pub(super) enum UpdateKind {
    Change(SharedItem),
    /// Each span sends its own part of the range.
    DeleteRange(Box<KeyRange>),
    Gap,
}

impl Update {
    /// Returns `None` if the change is not an event. A long value is read from the engine, which usually
    /// still has it in memory.
    pub(super) fn new(
        change: &KeyChange,
        kv: &dyn Engine,
        wants_previous: bool,
        meter: &Meter,
    ) -> Option<Self> {
        let shared = |item: Item| UpdateKind::Change(meter.share(Encoded::new(&item)));
        let kind = match &change.effect {
            Effect::Raw { value, expires_ms } => shared(items::pair(
                ItemKind::Change,
                change.stamp,
                change.key.clone(),
                value.clone(),
                *expires_ms,
            )),
            Effect::Commit { version, previous } => {
                match commit(&change.key, version, previous.as_ref(), kv, wants_previous) {
                    Ok(item) => shared(item?),
                    // The span's next scan finds out whether the value is corrupt, collected or moved.
                    Err(_) => UpdateKind::Gap,
                }
            }
            // The keys are copied, because a slice would pin its whole network buffer.
            Effect::DeleteRange { end } => {
                UpdateKind::DeleteRange(Box::new(KeyRange::new(change.key.to_vec(), end.to_vec())))
            }
            Effect::Gap { .. } => UpdateKind::Gap,
            Effect::Lock(_) => return None,
        };
        Some(Self {
            stamp: change.stamp,
            kind,
        })
    }

    /// Returns the size of the item that it becomes.
    pub(super) fn bytes(&self) -> usize {
        match &self.kind {
            UpdateKind::Change(item) => item.get().bytes(),
            UpdateKind::DeleteRange(range) => {
                size_of::<Item>() + range.start.len() + range.end.len()
            }
            UpdateKind::Gap => size_of::<Item>(),
        }
    }
}

fn commit(
    key: &Bytes,
    version: &Bytes,
    previous: Option<&Bytes>,
    kv: &dyn Engine,
    wants_previous: bool,
) -> Result<Option<Item>> {
    let parse =
        |stored: &Bytes| Version::decode(stored.clone()).map_err(|error| corrupt(key, &error));
    let value = |version: Version| match version.content {
        Content::Short(value) => Ok(Some(value)),
        _ => KeyReader::new(&*kv.snapshot(), key).value(version),
    };
    let previous = previous.map(parse).transpose()?;
    items::commit(
        key.clone(),
        parse(version)?,
        previous,
        wants_previous,
        value,
    )
}
