//! Decodes a live change once for all spans that it concerns.
//!
//! Keys and values are copied, because a slice would pin its whole network buffer while it is queued.

use super::items;
use super::locks::Lock;
use crate::mvcc::format::{Content, Version};
use crate::mvcc::key_reader::{KeyReader, corrupt};
use crate::region::changes::{Effect, KeyChange};
use bytes::Bytes;
use yadkv_engine::{Engine, Result};
use yadkv_proto::feedpb::{Item, ItemKind};
use yadkv_proto::key::KeyRange;

#[derive(Clone)]
pub(super) struct Update {
    pub(super) stamp: u64,
    pub(super) kind: UpdateKind,
}

#[derive(Clone)]
pub(super) enum UpdateKind {
    Change(Item),
    DeleteRange(KeyRange),
    Lock(Bytes, Option<Lock>),
    Gap,
}

impl Update {
    /// Returns `None` if watches do not see the change. A long value is read from the engine, which
    /// usually still has it in memory.
    pub(super) fn decode(
        change: &KeyChange,
        kv: &dyn Engine,
        wants_previous: bool,
    ) -> Option<Self> {
        // The span's next scan finds out whether the value is corrupt, collected or moved.
        let kind = decode(change, kv, wants_previous).unwrap_or(Some(UpdateKind::Gap))?;
        Some(Self {
            stamp: change.stamp,
            kind,
        })
    }

    pub(super) fn bytes(&self) -> usize {
        match &self.kind {
            UpdateKind::Change(item) => items::bytes(item),
            UpdateKind::DeleteRange(range) => {
                size_of::<Self>() + range.start.len() + range.end.len()
            }
            UpdateKind::Lock(key, _) => size_of::<Self>() + key.len(),
            UpdateKind::Gap => size_of::<Self>(),
        }
    }
}

fn decode(change: &KeyChange, kv: &dyn Engine, wants_previous: bool) -> Result<Option<UpdateKind>> {
    let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
    let key = copy(&change.key);
    Ok(Some(match &change.effect {
        Effect::Raw { value, expires_ms } => UpdateKind::Change(items::pair(
            ItemKind::Change,
            change.stamp,
            key,
            value.as_ref().map(copy),
            *expires_ms,
        )),
        Effect::Commit { version, previous } => {
            let parse = |stored| {
                Version::decode(copy(stored)).map_err(|error| corrupt(&change.key, &error))
            };
            let value = |version: Version| match version.content {
                Content::Short(value) => Ok(Some(value)),
                _ => KeyReader::new(&*kv.snapshot(), &change.key).value(version),
            };
            let previous = previous.as_ref().map(parse).transpose()?;
            return Ok(
                items::commit(key, parse(version)?, previous, wants_previous, value)?
                    .map(UpdateKind::Change),
            );
        }
        Effect::Lock(None) => UpdateKind::Lock(key, None),
        Effect::Lock(Some(stored)) => {
            UpdateKind::Lock(key, Lock::decode(&change.key, stored.clone())?)
        }
        Effect::DeleteRange { end } => UpdateKind::DeleteRange(KeyRange::new(key, copy(end))),
        Effect::Gap { .. } => UpdateKind::Gap,
    }))
}
