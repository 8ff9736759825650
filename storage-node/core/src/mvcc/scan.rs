//! `KvScan` and `KvScanLock`: range reads of MVCC versions and of locks.
//!
//! TiKV's clients take a short page for the end of the region. A scan therefore reads batches of keys
//! until the page is full: sampling, committed deletions and expiry leave keys out.
//!
//! Behind a million such keys, that takes longer than a client waits, and every attempt would start
//! again. With `rows_limit`, the page ends earlier, and names the last key that it covers.

use super::errors::{lock_info, newer_than_read};
use super::format::{self, Content, Version, split_ts, versioned};
use super::key_reader::{KeyReader, client_key, corrupt};
use super::keys;
use super::reader::{Found, KeyResult, LockCheck, MvccReader, ReadOptions, check_lock, pair};
use crate::region::layout::{DEFAULT, LOCK, WRITE};
use crate::request::read_result::{ReadError, ReadResult, ResponseSize, check_awaited};
use bytes::{Bytes, BytesMut};
use prost::Message;
use std::collections::BTreeMap;
use yadkv_engine::{Direction, OrderedReader, PageScan, Step};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{
    KeyError, LockInfo, ScanLockRequest, ScanLockResponse, ScanRequest, ScanResponse,
};
use yadkv_proto::storagepb::LockRecord;
use yadkv_proto::ts::Ts;

/// Rows after which a scan checks whether its client still waits.
const CANCEL_CHECK_ROWS: usize = 4096;
/// Keys that a scan holds in memory beside its page.
const BATCH_MAX: usize = 4096;
/// Maximum keys to preallocate.
const KEYS_EXPECTED_MAX: usize = 256;
/// The number of one key's versions that a scan steps over. It then looks the key up, and seeks past it.
const VERSION_STEPS_MAX: usize = 32;
/// Fewer long values are looked up one by one, which lets Bloom filters skip most files.
const ORDERED_VALUES_MIN: usize = 8;

/// The scan's result for one key.
enum Row {
    Version(Version),
    /// A lock that hides the key's versions, and whether its transaction is known to be committed.
    Lock(Box<LockRecord>, LockCheck),
}

/// The rows of consecutive keys, in scan order.
struct Batch {
    rows: Vec<(Bytes, Row)>,
    /// The last key that it covers, or `None` if it covers its whole range.
    last: Option<Bytes>,
}

impl Batch {
    /// Ends the batch with its `wanted`th row, if it has as many.
    fn limited(mut self, wanted: usize) -> Self {
        if let Some((last, _)) = self.rows.get(wanted - 1) {
            self.last = Some(last.clone());
            self.rows.truncate(wanted);
        }
        self
    }
}

/// The progress of one `KvScan`.
struct Page<'a> {
    request: &'a ScanRequest,
    read: ReadOptions<'a>,
    direction: Direction,
    result: ReadResult<'a>,
    /// Values found so far, including those that sampling has left out.
    values: u64,
    /// What remains of the request's `rows_limit`.
    rows_left: usize,
    /// The client's key at which that limit has ended the page.
    last_key: Option<Bytes>,
}

impl Page<'_> {
    fn remaining(&self) -> usize {
        if self.result.is_full() || self.last_key.is_some() {
            return 0;
        }
        self.request.limit as usize - self.result.pairs.len()
    }

    fn step(&self) -> u32 {
        self.request.sample_step.max(1)
    }

    fn add(&mut self, key: Bytes, found: KeyResult) -> Result<(), ReadError> {
        let Some(mut pair) = pair(key, found) else {
            return Ok(());
        };
        if pair.error.is_none() {
            let is_sampled = self.values.is_multiple_of(self.step().into());
            self.values += 1;
            if !is_sampled {
                return Ok(());
            }
        }
        if self.request.key_only {
            pair.value = Bytes::new();
        }
        self.result.push_pair(pair)
    }
}

impl MvccReader<'_> {
    /// `KvScan`: `start <= key < end` ascending. In reverse, `start` is the exclusive upper bound.
    pub fn scan(&self, request: &ScanRequest) -> Result<ScanResponse, ReadError> {
        let read = ReadOptions::new(request.context.as_deref(), Ts(request.version), false)?;
        let (direction, start, end) = if request.reverse {
            (Direction::Backward, &request.end_key, &request.start_key)
        } else {
            (Direction::Forward, &request.start_key, &request.end_key)
        };
        let range = keys::stored_range(start, end).intersect(self.region.range());
        let mut parts = keys::accessible_ranges(!keys::is_v1(Some(read.context)), &range);
        if request.reverse {
            parts.reverse();
        }
        let mut page = Page {
            request,
            read,
            direction,
            result: ReadResult::new(self.caller).with_bytes_limit(request.bytes_limit),
            values: 0,
            rows_left: match request.rows_limit {
                0 => usize::MAX,
                limit => limit as usize,
            },
            last_key: None,
        };
        for part in parts {
            if let Some(conflict) = self.fill(&mut page, part)? {
                return Ok(ScanResponse {
                    error: Some(Box::new(conflict)),
                    ..Default::default()
                });
            }
        }
        Ok(ScanResponse {
            is_full: page.result.is_full(),
            pairs: page.result.pairs,
            last_key: page.last_key,
            ..Default::default()
        })
    }

    /// Adds the keys of a range until the page is full. Returns the conflict that ends an
    /// `RCCheckTS` scan.
    fn fill(
        &self,
        page: &mut Page<'_>,
        mut range: KeyRange,
    ) -> Result<Option<KeyError>, ReadError> {
        let mut wanted = page.remaining().saturating_mul(page.step() as usize);
        while page.remaining() > 0 && !range.is_empty() {
            wanted = wanted.min(BATCH_MAX);
            let batch = self.batch(&range, page, wanted)?;
            let mut values = self.long_values(&batch.rows, page.request);
            for (key, row) in batch.rows {
                if page.remaining() == 0 {
                    break;
                }
                let user_key = client_key(&key)?;
                match self.found(&key, &user_key, row, page, &mut values)? {
                    Err(error) if error.conflict.is_some() => return Ok(Some(error)),
                    found => page.add(user_key, found)?,
                }
            }
            let Some(last) = batch.last else {
                break;
            };
            // A page that is full has not taken the whole batch, and ends with its last pair instead.
            if page.rows_left == 0 && page.remaining() > 0 {
                page.last_key = Some(client_key(&last)?);
            }
            match page.direction {
                Direction::Forward => range.start = after_versions(&last),
                Direction::Backward => range.end = last,
            }
            wanted *= 2;
        }
        Ok(None)
    }

    /// Returns a reader for the long values of a batch's versions, which lie in the same order as their keys.
    fn long_values(&self, batch: &[(Bytes, Row)], request: &ScanRequest) -> Box<OrderedReader<'_>> {
        let mut long = batch.iter().filter_map(|(key, row)| match row {
            Row::Version(version) if version.content == Content::Long => {
                Some((key, version.commit.start_ts))
            }
            _ => None,
        });
        let count = long.clone().count();
        if !request.key_only
            && count >= ORDERED_VALUES_MIN
            && let Some((first, first_ts)) = long.next()
            && let Some((last, last_ts)) = long.next_back()
        {
            let first = versioned(first, first_ts);
            let last = versioned(last, last_ts);
            return self.snapshot.ordered_reader(DEFAULT, &first, &last, count);
        }
        Box::new(|key| self.snapshot.get(DEFAULT, key))
    }

    fn found(
        &self,
        key: &Bytes,
        user_key: &Bytes,
        row: Row,
        page: &Page<'_>,
        values: &mut OrderedReader<'_>,
    ) -> Result<KeyResult, ReadError> {
        let reader = KeyReader::new(self.snapshot, key);
        let read = page.read;
        Ok(match row {
            Row::Lock(lock, LockCheck::ReadThrough) => Ok(self.lock_value(&reader, *lock, read)?),
            Row::Lock(lock, _) => Err(read.blocked_by(user_key, &lock)),
            Row::Version(version) if version.commit.commit_ts > read.version => {
                Err(newer_than_read(user_key, read.version, version.commit))
            }
            Row::Version(version) if self.has_expired(version.expires_ms, read)? => Ok(None),
            Row::Version(version) => {
                let commit_ts = version.commit.commit_ts;
                let expires_ms = version.expires_ms;
                let value = if page.request.key_only {
                    Some(Bytes::new())
                } else if version.content == Content::Long {
                    Some(reader.long_value_from(version.commit.start_ts, values)?)
                } else {
                    reader.value(version)?
                };
                Ok(value.map(|value| Found {
                    value,
                    commit_ts,
                    expires_ms,
                }))
            }
        })
    }

    /// The first `wanted` keys of a range that have a visible version or a lock that the read
    /// cannot ignore, in scan order.
    fn batch(
        &self,
        range: &KeyRange,
        page: &mut Page<'_>,
        wanted: usize,
    ) -> Result<Batch, ReadError> {
        let direction = page.direction;
        let read = page.read;
        let versions = self.versions(range, page, wanted)?;
        let mut range = range.clone();
        match (&versions.last, direction) {
            (Some(last), Direction::Forward) => range.end = after_versions(last),
            (Some(last), Direction::Backward) => range.start = last.clone(),
            (None, _) => {}
        }
        let mut locks = BTreeMap::new();
        self.each_lock(&range, direction, wanted, |key, user_key, lock| {
            let seen = check_lock(&lock, &user_key, read);
            if !matches!(seen, LockCheck::Ignore) {
                locks.insert(Bytes::copy_from_slice(key), Row::Lock(Box::new(lock), seen));
            }
            Ok(locks.len() < wanted)
        })?;
        for key in self.memory_locks.keys().filter(|key| range.contains(key)) {
            if let Some(lock) = self.memory_lock(key, read.context) {
                locks.insert(
                    key.clone(),
                    Row::Lock(Box::new(lock.clone()), LockCheck::Blocked),
                );
            }
        }
        if locks.is_empty() {
            return Ok(versions);
        }
        // A lock replaces the version of its key.
        let mut rows = BTreeMap::from_iter(versions.rows);
        rows.append(&mut locks);
        let mut rows = Vec::from_iter(rows);
        if direction == Direction::Backward {
            rows.reverse();
        }
        let last = versions.last;
        Ok(Batch { rows, last }.limited(wanted))
    }

    /// The versions that the read sees of the first `wanted` keys that have one, or of fewer once the page has read
    /// its limit of rows.
    fn versions(
        &self,
        range: &KeyRange,
        page: &mut Page<'_>,
        wanted: usize,
    ) -> Result<Batch, ReadError> {
        let direction = page.direction;
        let read = page.read;
        let rows_left = &mut page.rows_left;
        let mut last = None;
        let mut found = Vec::with_capacity(wanted.min(KEYS_EXPECTED_MAX));
        let mut range = range.clone();
        while found.len() < wanted && last.is_none() && !range.is_empty() {
            let mut picker = VersionPicker {
                read,
                key: BytesMut::new(),
                candidate: None,
                steps: 0,
            };
            let page = PageScan {
                family: WRITE,
                start: &range.start,
                end: &range.end,
                direction,
                keys: wanted - found.len(),
                as_of: read.version.0,
                key_of: Some(|stored_key| split_ts(stored_key).0),
            };
            self.each_row(&page, |stored_key, stored| {
                let (key, superseded) = split_ts(stored_key);
                // The page must end between two keys, and cover at least one.
                if *rows_left == 0 && picker.steps > 0 && picker.key[..] != *key {
                    last = Some(Bytes::copy_from_slice(&picker.key));
                    return Ok(Step::Stop);
                }
                *rows_left = rows_left.saturating_sub(1);
                let version =
                    Version::decode(stored).map_err(|error| corrupt(stored_key, &error))?;
                // The latest version hides all others from the reads at or after it.
                let step = match (superseded, &version.content) {
                    (Some(_), _) => Step::Superseded,
                    (None, Content::Deleted) => Step::Deleted(version.commit.commit_ts.0),
                    (None, _) => Step::Live,
                };
                found.extend(picker.take(key, version, direction));
                if found.len() < wanted && picker.steps < VERSION_STEPS_MAX {
                    Ok(step)
                } else {
                    Ok(Step::Stop)
                }
            })?;
            if picker.steps < VERSION_STEPS_MAX {
                found.extend(picker.end());
                break;
            }
            check_awaited(self.caller)?;
            // The version that the read sees may be among those that the scan has not reached.
            picker.candidate = read.version_of(&KeyReader::new(self.snapshot, &picker.key))?;
            found.extend(picker.end());
            if *rows_left == 0 {
                last = Some(Bytes::copy_from_slice(&picker.key));
            }
            match direction {
                Direction::Forward => range.start = after_versions(&picker.key),
                Direction::Backward => range.end = picker.key.freeze(),
            }
        }
        Ok(Batch { rows: found, last }.limited(wanted))
    }

    /// `KvScanLock`: the locks of transactions that began at or before `max_version`.
    pub fn scan_lock(&self, request: &ScanLockRequest) -> Result<ScanLockResponse, ReadError> {
        let range = keys::stored_range(&request.start_key, &request.end_key);
        let range = range.intersect(self.region.range());
        let rights = self.caller.tenant().map(|tenant| &tenant.rights);
        let mut response = ScanLockResponse::default();
        let mut size = ResponseSize::new(self.caller);
        if !range.is_empty() {
            self.each_lock(
                &range,
                Direction::Forward,
                BATCH_MAX,
                |_, user_key, lock| {
                    // A short page ends the region for the client, so the filter comes before the limit.
                    let is_visible = rights.is_none_or(|rights| {
                        rights.may_resolve(&user_key, &lock.primary, lock.async_commit)
                    });
                    if !is_visible {
                        response.is_incomplete = true;
                    } else if lock.start_ts <= request.max_version {
                        size.add(size_of::<LockInfo>() + user_key.len() + lock.encoded_len())?;
                        response.locks.push(lock_info(&user_key, &lock));
                    }
                    Ok(request.limit == 0 || response.locks.len() < request.limit as usize)
                },
            )?;
        }
        // A flag that depended on foreign locks would let the caller find their keys by bisection.
        response.is_incomplete |=
            rights.is_some_and(|rights| rights.shares_region(self.region.range()));
        Ok(response)
    }

    /// Visits the stored key, the client's key and the record of each lock, until the visitor
    /// returns false, which it is likely to do after `keys`.
    fn each_lock(
        &self,
        range: &KeyRange,
        direction: Direction,
        keys: usize,
        mut wants_more: impl FnMut(&[u8], Bytes, LockRecord) -> Result<bool, ReadError>,
    ) -> Result<(), ReadError> {
        let page = PageScan {
            family: LOCK,
            start: &range.start,
            end: &range.end,
            direction,
            keys,
            as_of: 0,
            key_of: None,
        };
        self.each_row(&page, |key, stored| {
            let lock = format::decode_lock(stored).map_err(|error| corrupt(key, &error))?;
            if wants_more(key, client_key(key)?, lock)? {
                Ok(Step::Live)
            } else {
                Ok(Step::Stop)
            }
        })
    }

    /// Visits rows until the visitor stops or fails, or the client stops waiting.
    fn each_row(
        &self,
        page: &PageScan<'_>,
        mut visit: impl FnMut(&[u8], Bytes) -> Result<Step, ReadError>,
    ) -> Result<(), ReadError> {
        let mut failure = None;
        let mut seen = 0;
        self.snapshot.scan_page(page, &mut |key, stored| {
            seen += 1;
            let step = if seen % CANCEL_CHECK_ROWS == 0 && !self.caller.is_waiting() {
                Err(ReadError::Abandoned)
            } else {
                visit(key, Bytes::copy_from_slice(stored))
            };
            step.unwrap_or_else(|error| {
                failure = Some(error);
                Step::Stop
            })
        })?;
        failure.map_or(Ok(()), Err)
    }
}

/// A bound above a stored key and all its versions, and below the next key. No encoded key is a
/// prefix of another.
fn after_versions(key: &[u8]) -> Bytes {
    [key, &[0xFF; 9]].concat().into()
}

/// Picks each key's version for a read. The `write` column family yields a key's versions newest
/// first, or oldest first in reverse.
struct VersionPicker<'a> {
    read: ReadOptions<'a>,
    key: BytesMut,
    /// The best version of the current key so far.
    candidate: Option<Version>,
    /// The number of the current key's versions so far.
    steps: usize,
}

impl VersionPicker<'_> {
    /// Takes the next version. When the key changes, returns the result for the previous key.
    fn take(&mut self, key: &[u8], version: Version, direction: Direction) -> Option<(Bytes, Row)> {
        let before = if self.key[..] == *key {
            None
        } else {
            let before = self.end();
            self.steps = 0;
            self.key.clear();
            self.key.extend_from_slice(key);
            before
        };
        self.steps += 1;
        // `RCCheckTS` must find versions that are too new.
        let counts = version.commit.commit_ts <= self.read.version || self.read.checks_ts();
        if counts && (direction == Direction::Backward || self.candidate.is_none()) {
            self.candidate = Some(version);
        }
        before
    }

    /// The result for the current key, unless the read sees it as absent.
    fn end(&mut self) -> Option<(Bytes, Row)> {
        let version = self.candidate.take()?;
        let matters =
            version.content != Content::Deleted || version.commit.commit_ts > self.read.version;
        matters.then(|| (Bytes::copy_from_slice(&self.key), Row::Version(version)))
    }
}
