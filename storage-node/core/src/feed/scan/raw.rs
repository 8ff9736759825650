//! Finds and reads the recorded changes of raw keys.

use super::page::Page;
use crate::feed::items;
use crate::region::history::rows;
use crate::region::layout::{HISTORY, RawValue};
use bytes::Bytes;
use yadkv_engine::{Error, Result, Snapshot};
use yadkv_proto::feedpb::{Item, ItemKind};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;

pub(super) fn corrupt(key: &[u8], reason: impl ToString) -> Error {
    Error::Corrupt {
        place: format!("raw key {key:02x?}"),
        reason: reason.to_string(),
    }
}

/// A pass over the history of a range, one bucket after the other.
pub(super) struct Finder {
    kind: DataKind,
    range: KeyRange,
    /// The changes up to this timestamp are in buckets that have been begun, or are not wanted.
    reached: Ts,
    /// The unread rows of the last bucket.
    rest: Option<KeyRange>,
}

impl Finder {
    pub(super) fn new(kind: DataKind, range: &KeyRange, after: Ts) -> Self {
        Self {
            kind,
            range: range.clone(),
            reached: after,
            rest: None,
        }
    }

    /// Reports the timestamp and key of some changes. Returns whether all up to `last` have been reported.
    pub(super) fn advance(
        &mut self,
        snapshot: &dyn Snapshot,
        last: Ts,
        page: &mut Page,
        mut found: impl FnMut(Ts, &[u8]),
    ) -> Result<bool> {
        if let Some(rest) = &mut self.rest {
            let is_done = page.scan(snapshot, HISTORY, rest, |_, row, _| {
                let (key, stamp) =
                    rows::parse(row).ok_or_else(|| corrupt(row, "malformed history key"))?;
                found(stamp, &key);
                Ok(())
            })?;
            if is_done {
                self.rest = None;
            }
            return Ok(false);
        }
        if self.reached >= last {
            return Ok(true);
        }
        // A bucket without rows can be skipped. Opening the span has checked in this same snapshot that GC has
        // deleted nothing after the cursor.
        let Some(bucket) = rows::bucket_after(snapshot, self.reached)? else {
            return Ok(true);
        };
        let rest = rows::bounds(bucket, self.kind, &self.range);
        page.spend(rest.start.len() + rest.end.len());
        self.rest = Some(rest);
        self.reached = bucket;
        Ok(false)
    }
}

/// Reads a change that a [`Finder`] has reported.
pub(super) fn change(
    snapshot: &dyn Snapshot,
    kind: DataKind,
    key: &[u8],
    stamp: Ts,
) -> Result<Item> {
    let stored = snapshot.get(HISTORY, &rows::key(kind, key, stamp))?;
    // The finder has seen the row in this same snapshot. Taking its absence for a delete would invent a change.
    let stored = stored.ok_or_else(|| corrupt(key, "a row of its history has vanished"))?;
    let key = Bytes::copy_from_slice(key);
    if stored.is_empty() {
        return Ok(items::pair(ItemKind::Change, stamp, key, None, None));
    }
    let (value, expires_ms) = RawValue::parse(&stored).map_err(|error| corrupt(&key, error))?;
    let value = Some(stored.slice_ref(value));
    Ok(items::pair(ItemKind::Change, stamp, key, value, expires_ms))
}
