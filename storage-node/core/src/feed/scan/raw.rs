//! Reads the current values or the recorded changes of raw keys.

use super::page::{Page, Source};
use crate::feed::items::{self, marker};
use crate::region::history::{range_of, rows};
use crate::region::layout::{self, HISTORY, RAW, RAW2, RawValue};
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Range;
use yadkv_engine::{Error, Result, Snapshot};
use yadkv_proto::feedpb::ItemKind;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::RangeMark;
use yadkv_proto::yadkvpb::DataKind;

fn corrupt(key: &[u8], reason: impl ToString) -> Error {
    Error::Corrupt {
        place: format!("raw key {key:02x?}"),
        reason: reason.to_string(),
    }
}

/// The values that have not expired by the region clock, which are exact at `ts`.
pub(super) struct Values {
    pub(super) kind: DataKind,
    pub(super) rest: KeyRange,
    pub(super) ts: u64,
    pub(super) clock_ms: u64,
}

impl Source for Values {
    fn read(&mut self, snapshot: &dyn Snapshot, page: &mut Page) -> Result<bool> {
        let family = if self.kind == DataKind::RawV2Data {
            RAW2
        } else {
            RAW
        };
        page.scan(snapshot, family, &mut self.rest, |key, stored| {
            let (value, expires_ms) =
                RawValue::parse(stored).map_err(|error| corrupt(key, error))?;
            let row = || {
                items::pair(
                    ItemKind::Row,
                    self.ts,
                    Bytes::copy_from_slice(key),
                    Some(Bytes::copy_from_slice(value)),
                    expires_ms,
                )
            };
            Ok(layout::is_live(expires_ms, self.clock_ms).then(row))
        })
    }
}

/// The recorded changes, in slices of time. A slice ends with a bucket or a range deletion, which keeps
/// each key's changes in order, and is followed by a checkpoint.
pub(super) struct History {
    kind: DataKind,
    range: KeyRange,
    /// The end of the previous slice, and of the last.
    after: u64,
    last: u64,
    deletions: VecDeque<RangeMark>,
    /// The end and the unread rows of the current slice.
    slice: Option<(u64, KeyRange)>,
}

impl History {
    pub(super) fn new(
        kind: DataKind,
        range: KeyRange,
        times: Range<u64>,
        mut marks: Vec<RangeMark>,
    ) -> Self {
        marks.retain(|mark| !mark.is_gap && mark.ts > times.start);
        Self {
            kind,
            range,
            after: times.start,
            last: times.end,
            deletions: marks.into(),
            slice: None,
        }
    }

    fn next_slice(&self, snapshot: &dyn Snapshot) -> Result<(u64, KeyRange)> {
        let bucket = rows::bucket_after(snapshot, self.after)?.unwrap_or(u64::MAX);
        let end = self
            .deletions
            .front()
            .map_or(self.last, |deletion| deletion.ts)
            .min(bucket);
        Ok((end, rows::bounds(end, self.kind, &self.range)))
    }
}

impl Source for History {
    fn read(&mut self, snapshot: &dyn Snapshot, page: &mut Page) -> Result<bool> {
        while self.after < self.last.min(page.until) {
            if page.is_full() {
                return Ok(false);
            }
            let (end, mut rest) = match self.slice.take() {
                Some(slice) => slice,
                None => self.next_slice(snapshot)?,
            };
            let wanted = self.after + 1..=end.min(page.until);
            let is_done = page.scan(snapshot, HISTORY, &mut rest, |row, stored| {
                let (key, stamp) =
                    rows::parse(row).ok_or_else(|| corrupt(row, "malformed history key"))?;
                if !wanted.contains(&stamp) {
                    return Ok(None);
                }
                let put = (!stored.is_empty())
                    .then(|| RawValue::parse(stored))
                    .transpose();
                let (value, expires_ms) = put.map_err(|error| corrupt(&key, error))?.unzip();
                Ok(Some(items::pair(
                    ItemKind::Change,
                    stamp,
                    key,
                    value.map(Bytes::copy_from_slice),
                    expires_ms.flatten(),
                )))
            })?;
            if !is_done {
                self.slice = Some((end, rest));
                return Ok(false);
            }
            while let Some(deletion) = self.deletions.pop_front_if(|deletion| deletion.ts == end) {
                page.push(items::delete_range(end, range_of(&deletion)));
            }
            page.push(marker(ItemKind::Resolved, end));
            self.after = end;
        }
        Ok(true)
    }
}
