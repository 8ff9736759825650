//! Reads the locks and the MVCC versions of transactional keys.

use super::page::{Page, Source};
use crate::feed::items;
use crate::feed::locks::{Lock, LockTable};
use crate::mvcc::format::{Version, split_ts, versioned};
use crate::mvcc::key_reader::{KeyReader, corrupt};
use crate::mvcc::keys::accessible_ranges;
use crate::region::layout::{LOCK, WRITE};
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use yadkv_engine::{Direction, Result, Snapshot};
use yadkv_proto::feedpb::{ItemKind, SessionOptions};
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::DataKind;

/// The number of one key's versions that are in memory at a time.
const VERSIONS_MAX: usize = 128;

/// Loads the locks of a range, until the table is full.
pub(super) fn locks(
    snapshot: &dyn Snapshot,
    kind: DataKind,
    range: &KeyRange,
) -> Result<LockTable> {
    let mut table = LockTable::default();
    for part in accessible_ranges(kind == DataKind::TxnV2Data, range) {
        let mut result = Ok(());
        snapshot.scan(
            LOCK,
            &part.start,
            &part.end,
            Direction::Forward,
            &mut |key, stored| {
                result = Lock::decode(key, Bytes::copy_from_slice(stored))
                    .map(|lock| table.set(&Bytes::copy_from_slice(key), lock));
                match result.is_err() || table.is_full() {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            },
        )?;
        result?;
    }
    Ok(table)
}

fn parse(key: &[u8], stored: &[u8]) -> Result<Version> {
    Version::decode(Bytes::copy_from_slice(stored)).map_err(|error| corrupt(key, &error))
}

/// The versions after a timestamp, by key and then oldest first.
pub(super) struct Versions {
    after: u64,
    /// Starts each key with its value at `after`.
    with_rows: bool,
    wants_previous: bool,
    rest: VecDeque<KeyRange>,
    /// The next keys to report, with their latest versions.
    keys: VecDeque<(Bytes, Version)>,
    /// The last reported commit of the first key, if it is partly done.
    position: Option<u64>,
}

impl Versions {
    pub(super) fn new(
        options: SessionOptions,
        range: &KeyRange,
        after: u64,
        with_rows: bool,
    ) -> Self {
        let rest = accessible_ranges(options.kind() == DataKind::TxnV2Data, range).into();
        Self {
            after,
            with_rows,
            wants_previous: options.previous,
            rest,
            keys: VecDeque::new(),
            position: None,
        }
    }

    fn find_keys(
        &mut self,
        mut part: KeyRange,
        snapshot: &dyn Snapshot,
        page: &mut Page,
    ) -> Result<()> {
        let is_done = page.scan(snapshot, WRITE, &mut part, |key, stored| {
            if split_ts(key).1.is_none() {
                let latest = parse(key, stored)?;
                if self.with_rows || latest.commit.commit_ts > self.after {
                    self.keys.push_back((Bytes::copy_from_slice(key), latest));
                }
            }
            Ok(None)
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
        snapshot: &dyn Snapshot,
        page: &mut Page,
    ) -> Result<bool> {
        let (reader, after) = (
            KeyReader::new(snapshot, key),
            self.position.unwrap_or(self.after),
        );
        let (mut previous, versions) = match latest.commit.commit_ts > after {
            true => (
                reader.version_at(after)?,
                versions_after(snapshot, key, after, latest)?,
            ),
            false => (Some(latest.clone()), Vec::new()),
        };
        if let Some(base) = previous
            .clone()
            .filter(|_| self.with_rows && self.position.is_none())
            && let (ts, value @ Some(_)) = (base.commit.commit_ts, reader.value(base)?)
        {
            page.push(items::pair(ItemKind::Row, ts, key.clone(), value, None));
        }
        for version in versions {
            if version.commit.commit_ts > page.until {
                return Ok(true);
            }
            self.position = Some(version.commit.commit_ts);
            let previous = previous.replace(version.clone());
            if let Some(item) = items::commit(
                key.clone(),
                version,
                previous,
                self.wants_previous,
                |version| reader.value(version),
            )? {
                page.push(item);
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
    ts: u64,
    latest: &Version,
) -> Result<Vec<Version>> {
    let mut found = Vec::new();
    let (start, end) = (versioned(key, latest.commit.commit_ts), versioned(key, ts));
    snapshot.scan(
        WRITE,
        &start,
        &end,
        Direction::Backward,
        &mut |_, stored| {
            found.push(parse(key, stored));
            match found.len() < VERSIONS_MAX {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        },
    )?;
    found
        .into_iter()
        .chain([Ok(latest.clone())])
        .take(VERSIONS_MAX)
        .collect()
}

impl Source for Versions {
    fn read(&mut self, snapshot: &dyn Snapshot, page: &mut Page) -> Result<bool> {
        while !page.is_full() {
            if let Some((key, latest)) = self.keys.pop_front() {
                match self.report(&key, &latest, snapshot, page)? {
                    true => self.position = None,
                    false => self.keys.push_front((key, latest)),
                }
            } else if let Some(part) = self.rest.pop_front() {
                self.find_keys(part, snapshot, page)?;
            } else {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
