//! Reads the initial data of a span, in key order.

use super::open::Opened;
use super::page::Page;
use super::{raw, txn};
use crate::feed::items;
use crate::mvcc::format::{Version, split_ts, versioned};
use crate::mvcc::key_reader::KeyReader;
use crate::mvcc::keys::accessible_ranges;
use crate::region::layout::{self, RAW, RAW2, RawValue, WRITE};
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use yadkv_engine::{Direction, Result, Snapshot};
use yadkv_proto::feedpb::{ItemKind, SessionOptions};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;

/// The number of one key's versions that are in memory at a time.
const VERSIONS_MAX: usize = 128;

/// The position in a span's data.
pub(super) enum Rows {
    Raw { kind: DataKind, rest: KeyRange },
    Txn(Versions),
}

impl Rows {
    pub(super) fn new(options: SessionOptions, range: &KeyRange) -> Self {
        let kind = options.kind();
        if !kind.is_txn() {
            let rest = range.clone();
            return Self::Raw { kind, rest };
        }
        Self::Txn(Versions {
            wants_previous: options.previous,
            rest: accessible_ranges(kind == DataKind::TxnV2Data, range).into(),
            keys: VecDeque::new(),
            position: None,
        })
    }

    /// Returns about the memory of the keys that have been read ahead.
    pub(super) fn bytes(&self) -> usize {
        let Self::Txn(versions) = self else { return 0 };
        let key_bytes = versions.keys.front().map_or(0, |pending| pending.key.len());
        versions.keys.len() * (size_of::<PendingKey>() + key_bytes)
    }

    /// Fills a page, and returns whether it was the last.
    pub(super) fn read(&mut self, opened: &Opened, page: &mut Page) -> Result<bool> {
        match self {
            Self::Raw { kind, rest } => read_raw(*kind, rest, opened, page),
            Self::Txn(versions) => versions.read(opened, page),
        }
    }
}

/// Reads the values that have not expired by the region clock.
fn read_raw(kind: DataKind, rest: &mut KeyRange, opened: &Opened, page: &mut Page) -> Result<bool> {
    let family = if kind == DataKind::RawV2Data {
        RAW2
    } else {
        RAW
    };
    page.scan(&*opened.snapshot, family, rest, |page, key, stored| {
        let (value, expires_ms) =
            RawValue::parse(stored).map_err(|error| raw::corrupt(key, error))?;
        // The clock comes from the same snapshot as the rows. A later one could hide a value that was replaced
        // before it expired.
        if layout::is_live(expires_ms, opened.applied.clock_ms) {
            let key = Bytes::copy_from_slice(key);
            let value = Some(Bytes::copy_from_slice(value));
            let row = items::pair(ItemKind::Row, opened.resolved, key, value, expires_ms);
            page.push(opened.span, &row);
        }
        Ok(())
    })
}

struct PendingKey {
    key: Bytes,
    latest: Version,
}

/// Reports each key's value at the resolved timestamp, followed by its later versions.
pub(super) struct Versions {
    wants_previous: bool,
    rest: VecDeque<KeyRange>,
    /// The next keys to report.
    keys: VecDeque<PendingKey>,
    /// The last reported commit of the first key, if it is partly done.
    position: Option<Ts>,
}

impl Versions {
    fn read(&mut self, opened: &Opened, page: &mut Page) -> Result<bool> {
        while !page.is_full() {
            if let Some(pending) = self.keys.pop_front() {
                if self.report(&pending.key, &pending.latest, opened, page)? {
                    self.position = None;
                } else {
                    self.keys.push_front(pending);
                }
            } else if let Some(part) = self.rest.pop_front() {
                self.find_keys(part, &*opened.snapshot, page)?;
            } else {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn find_keys(
        &mut self,
        mut part: KeyRange,
        snapshot: &dyn Snapshot,
        page: &mut Page,
    ) -> Result<()> {
        let is_done = page.scan(snapshot, WRITE, &mut part, |page, key, stored| {
            // Only a key's latest version has no timestamp in its row key, so this finds each key once.
            if split_ts(key).1.is_none() {
                page.spend(size_of::<PendingKey>());
                self.keys.push_back(PendingKey {
                    key: Bytes::copy_from_slice(key),
                    latest: txn::parse(key, stored)?,
                });
            }
            Ok(())
        })?;
        if !is_done {
            self.rest.push_front(part);
        }
        Ok(())
    }

    /// Reports some versions of a key, and returns whether they were the last.
    fn report(
        &mut self,
        key: &Bytes,
        latest: &Version,
        opened: &Opened,
        page: &mut Page,
    ) -> Result<bool> {
        let reader = KeyReader::new(&*opened.snapshot, key);
        let after = self.position.unwrap_or(opened.resolved);
        let mut previous = Some(latest.clone());
        let mut versions = Vec::new();
        if latest.commit.commit_ts > after {
            previous = reader.version_at(after)?;
            versions = versions_after(&*opened.snapshot, key, after, latest)?;
        }
        // A key that continues from an earlier call has sent its row. Another would take the consumer back behind
        // the changes that it has got.
        if self.position.is_none()
            && let Some(base) = &previous
            && base.has_value_at(opened.resolved)
            && let Some(value) = reader.value(base.clone())?
        {
            let ts = base.commit.commit_ts;
            page.push(
                opened.span,
                &items::pair(ItemKind::Row, ts, key.clone(), Some(value), base.expires_ms),
            );
        }
        for version in versions {
            // The client would discard this version and all later ones, and asks for them again with its next
            // subscription.
            if version.commit.commit_ts > page.limits.until {
                return Ok(true);
            }
            self.position = Some(version.commit.commit_ts);
            let previous = previous.replace(version.clone());
            let value = |version| reader.value(version);
            if let Some(item) =
                items::commit(key.clone(), version, previous, self.wants_previous, value)?
            {
                page.push(opened.span, &item);
            }
            if page.is_full() {
                break;
            }
        }
        Ok(self.position.is_none_or(|ts| ts >= latest.commit.commit_ts))
    }
}

/// Returns a key's first versions after `ts`, oldest first.
fn versions_after(
    snapshot: &dyn Snapshot,
    key: &[u8],
    ts: Ts,
    latest: &Version,
) -> Result<Vec<Version>> {
    // Older versions sort later, so the backward scan yields the oldest first, and its exclusive end leaves out the
    // version at `ts`.
    let mut found = Vec::new();
    let start = versioned(key, latest.commit.commit_ts);
    let end = versioned(key, ts);
    snapshot.scan(
        WRITE,
        &start,
        &end,
        Direction::Backward,
        &mut |_, stored| {
            found.push(txn::parse(key, stored));
            if found.len() < VERSIONS_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        },
    )?;
    // The latest version lies outside the scanned range. It is cut off if the scan stopped early, because the
    // caller would otherwise skip the versions in between.
    found
        .into_iter()
        .chain([Ok(latest.clone())])
        .take(VERSIONS_MAX)
        .collect()
}
