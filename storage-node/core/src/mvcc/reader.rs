//! MVCC point reads at a timestamp. [`crate::raftstore::read`] confirms them by lease or ReadIndex.
//!
//! A read checks the in-memory locks, then the stored lock, then the version, and finally loads a
//! long value.
//!
//! If a lock could commit at or below the read timestamp, the read returns the lock for the client
//! to resolve.
//!
//! A read without a timestamp takes the leader's `max_ts` as the time for expiry. That never goes back, and
//! [closing rounds](crate::closed_ts::round) keep it within about a second of PD's clock.

use super::errors::{self, locked, newer_than_read};
use super::format::{Commit, Content, Version, expiry, has_expired, versioned};
use super::key_reader::KeyReader;
use super::keys::{self, check_api};
use crate::planted::{self, Planted};
use crate::region::concurrency_manager::MemoryLocks;
use crate::region::layout::{DEFAULT, WRITE};
use crate::region::view::RegionView;
use crate::request::NO_CONTEXT;
use crate::request::prefetch::PrefetchWindow;
use crate::request::read_result::{Invalid, ReadError, ReadResult};
use crate::request::region_error;
use crate::request::responder::Caller;
use bytes::Bytes;
use yadkv_engine::Snapshot;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{
    BatchGetRequest, BatchGetResponse, Context, GetRequest, GetResponse, IsolationLevel, KeyError,
    KvPair,
};
use yadkv_proto::storagepb::{LockKind, LockRecord};
use yadkv_proto::transaction::is_resolved;
use yadkv_proto::ts::Ts;

/// Returns the timestamp of an MVCC read. Returns `None` for a read of the latest version and for
/// other requests.
pub fn read_ts(request: &StoreRequest) -> Option<Ts> {
    let version = match request {
        StoreRequest::KvGet(get) => get.version,
        StoreRequest::KvBatchGet(get) => get.version,
        StoreRequest::KvScan(scan) => scan.version,
        // A GC client relies on there being no new commit at or below this timestamp.
        StoreRequest::KvScanLock(scan) => scan.max_version,
        _ => return None,
    };
    (version != u64::MAX).then_some(Ts(version))
}

/// Returns an error message if the read is below the GC safe point. Call this after reading the
/// engine.
pub fn safe_point_error(region: &RegionView, request: &StoreRequest) -> Option<String> {
    if planted::is(Planted::ReadBelowSafePoint) {
        return None;
    }
    let ts = match request {
        StoreRequest::KvGet(get) => get.version,
        StoreRequest::KvBatchGet(get) => get.version,
        StoreRequest::KvScan(scan) => scan.version,
        _ => return None,
    };
    let safe_point = region.applied().safe_point();
    (Ts(ts) < safe_point).then(|| errors::below_safe_point(region, Ts(ts), safe_point))
}

/// Evaluates MVCC reads on one region.
pub struct MvccReader<'a> {
    /// The in-memory locks that block the read, collected before the snapshot was taken.
    pub memory_locks: &'a MemoryLocks,
    pub snapshot: &'a dyn Snapshot,
    pub region: &'a RegionView,
    pub caller: &'a dyn Caller,
}

/// The options that all kinds of read share.
#[derive(Clone, Copy)]
pub(super) struct ReadOptions<'a> {
    pub(super) version: Ts,
    pub(super) context: &'a Context,
    pub(super) need_commit_ts: bool,
}

impl<'a> ReadOptions<'a> {
    pub(super) fn new(
        context: Option<&'a Context>,
        version: Ts,
        need_commit_ts: bool,
    ) -> Result<Self, Invalid> {
        let context = context.unwrap_or(&NO_CONTEXT);
        check_api(context)?;
        Ok(Self {
            version,
            context,
            need_commit_ts,
        })
    }

    /// Returns whether the read fails on anything newer than its timestamp.
    pub(super) fn checks_ts(self) -> bool {
        self.context.isolation_level() == IsolationLevel::RcCheckTs
    }

    /// Returns the version that the read sees, or on which it fails.
    pub(super) fn version_of(self, key: &KeyReader<'_>) -> yadkv_engine::Result<Option<Version>> {
        if self.checks_ts() {
            key.latest()
        } else {
            key.version_at(self.version)
        }
    }

    /// The error for a lock that the read cannot pass.
    pub(super) fn blocked_by(self, key: &Bytes, lock: &LockRecord) -> KeyError {
        let uncommitted = Commit {
            start_ts: Ts(lock.start_ts),
            commit_ts: Ts::ZERO,
        };
        if self.checks_ts() {
            newer_than_read(key, self.version, uncommitted)
        } else {
            locked(key, lock)
        }
    }
}

// ANCHOR: sees
/// The effect of a lock on a read.
pub(super) enum LockCheck {
    /// The read ignores the lock.
    Ignore,
    /// The transaction is known to be committed, so the read uses the lock's value.
    ReadThrough,
    /// The lock must be resolved first.
    Blocked,
}

pub(super) fn check_lock(lock: &LockRecord, key: &Bytes, read: ReadOptions<'_>) -> LockCheck {
    let version = read.version;
    let context = read.context;
    let changes = matches!(lock.kind(), LockKind::Put | LockKind::Delete);
    let latest = version == Ts::MAX && lock.primary == key && !lock.async_commit;
    let is_invisible = match context.isolation_level() {
        IsolationLevel::Si => {
            latest || Ts(lock.start_ts) > version || Ts(lock.min_commit_ts) > version
        }
        IsolationLevel::Rc => true,
        IsolationLevel::RcCheckTs => false,
    };
    if !changes || is_invisible || is_resolved(context, lock.start_ts, &lock.primary) {
        return LockCheck::Ignore;
    }
    // A lock has no commit timestamp to return.
    if context.committed_locks.contains(&lock.start_ts) && !read.need_commit_ts {
        LockCheck::ReadThrough
    } else {
        LockCheck::Blocked
    }
}
// ANCHOR_END: sees

/// The value that a read has found.
pub(super) struct Found {
    pub(super) value: Bytes,
    pub(super) commit_ts: Ts,
    pub(super) expires_ms: Option<u64>,
}

/// A key's value, or the error that blocks the read.
pub(super) type KeyResult = Result<Option<Found>, KeyError>;

pub(super) fn response(found: Option<Found>) -> GetResponse {
    match found {
        Some(found) => GetResponse {
            value: found.value,
            commit_ts: found.commit_ts.0,
            expires_ms: found.expires_ms.unwrap_or(0),
            ..Default::default()
        },
        None => GetResponse {
            not_found: true,
            ..Default::default()
        },
    }
}

pub(super) fn check_in_region(region: &RegionView, key: &[u8]) -> Result<(), ReadError> {
    if region.range().contains(key) {
        Ok(())
    } else {
        Err(ReadError::Region(region_error::key_not_in_region(
            key,
            region.region(),
        )))
    }
}

impl MvccReader<'_> {
    /// Returns whether a value has expired for a read.
    pub(super) fn has_expired(
        &self,
        expires_ms: Option<u64>,
        read: ReadOptions<'_>,
    ) -> Result<bool, ReadError> {
        if expires_ms.is_none() || read.version != Ts::MAX {
            return Ok(has_expired(expires_ms, read.version));
        }
        let region = self.region;
        let Some(token) = region.eval_token() else {
            return Err(ReadError::Region(region_error::not_leader(
                region.id(),
                region.leader(),
            )));
        };
        // An earlier leader may have told a client that the value has expired.
        let now = region.concurrency_manager().time_for_expiry(token.term);
        let now =
            now.ok_or_else(|| ReadError::Region(region_error::max_ts_not_synced(region.id())))?;
        Ok(has_expired(expires_ms, now))
    }

    /// Returns the in-memory lock that blocks a read of `key`.
    pub(super) fn memory_lock(&self, key: &Bytes, context: &Context) -> Option<&LockRecord> {
        let lock = self.memory_locks.get(key)?;
        (context.isolation_level() != IsolationLevel::Rc).then_some(lock)
    }

    fn point(&self, user_key: &Bytes, read: ReadOptions<'_>) -> Result<KeyResult, ReadError> {
        let key = keys::stored(Some(read.context), user_key)?;
        check_in_region(self.region, &key)?;
        if let Some(lock) = self.memory_lock(&key, read.context) {
            return Ok(Err(read.blocked_by(user_key, lock)));
        }
        let reader = KeyReader::new(self.snapshot, &key);
        if let Some(lock) = reader.lock()? {
            match check_lock(&lock, user_key, read) {
                LockCheck::Ignore => {}
                LockCheck::ReadThrough => return Ok(Ok(self.lock_value(&reader, lock, read)?)),
                LockCheck::Blocked => return Ok(Err(read.blocked_by(user_key, &lock))),
            }
        }
        let Some(version) = read.version_of(&reader)? else {
            return Ok(Ok(None));
        };
        let commit_ts = version.commit.commit_ts;
        if commit_ts > read.version {
            return Ok(Err(newer_than_read(user_key, read.version, version.commit)));
        }
        let expires_ms = version.expires_ms;
        if self.has_expired(expires_ms, read)? {
            return Ok(Ok(None));
        }
        Ok(Ok(reader.value(version)?.map(|value| Found {
            value,
            commit_ts,
            expires_ms,
        })))
    }

    /// Returns the value that a lock puts.
    pub(super) fn lock_value(
        &self,
        reader: &KeyReader<'_>,
        lock: LockRecord,
        read: ReadOptions<'_>,
    ) -> Result<Option<Found>, ReadError> {
        let expires_ms = expiry(lock.expires_ms);
        if self.has_expired(expires_ms, read)? {
            return Ok(None);
        }
        let value = match (lock.kind(), lock.value) {
            (LockKind::Put, Some(value)) => value,
            (LockKind::Put, None) => reader.long_value(Ts(lock.start_ts))?,
            _ => return Ok(None),
        };
        // The client already knows the commit timestamp.
        Ok(Some(Found {
            value,
            commit_ts: Ts::ZERO,
            expires_ms,
        }))
    }

    /// Evaluates `KvGet`.
    pub fn get(&self, request: &GetRequest) -> Result<GetResponse, ReadError> {
        let context = request.context.as_deref();
        let read = ReadOptions::new(context, Ts(request.version), request.need_commit_ts)?;
        Ok(match self.point(&request.key, read)? {
            Ok(found) => response(found),
            Err(error) => GetResponse {
                error: Some(Box::new(error)),
                ..Default::default()
            },
        })
    }

    /// Starts the reads of the keys' versions, and then those of their long values. It ignores errors, because
    /// the read of each key repeats these steps.
    fn prefetch(&self, user_keys: &[Bytes], read: ReadOptions<'_>) {
        let to_stored = |key| keys::stored(Some(read.context), key);
        let stored = Vec::from_iter(user_keys.iter().flat_map(to_stored));
        for key in &stored {
            self.snapshot.prefetch(WRITE, key);
        }
        for key in &stored {
            if let Ok(Some(version)) = read.version_of(&KeyReader::new(self.snapshot, key))
                && version.content == Content::Long
            {
                self.snapshot
                    .prefetch(DEFAULT, &versioned(key, version.commit.start_ts));
            }
        }
    }

    /// Evaluates `KvBatchGet`. Returns only existing or locked keys, in request order.
    pub fn batch_get(&self, request: &BatchGetRequest) -> Result<BatchGetResponse, ReadError> {
        let context = request.context.as_deref();
        let read = ReadOptions::new(context, Ts(request.version), request.need_commit_ts)?;
        let mut result = ReadResult::new(self.caller);
        let mut window = PrefetchWindow::default();
        for (position, key) in request.keys.iter().enumerate() {
            result.begin_key(position)?;
            self.prefetch(window.advance(self.snapshot, &request.keys, position), read);
            let found = self.point(key, read)?;
            if let Some(pair) = pair(key.clone(), found) {
                result.push_pair(pair)?;
            }
        }
        Ok(BatchGetResponse {
            pairs: result.pairs,
            ..Default::default()
        })
    }
}

pub(super) fn pair(key: Bytes, found: KeyResult) -> Option<KvPair> {
    match found {
        Ok(None) => None,
        Ok(Some(found)) => Some(KvPair {
            key,
            value: found.value,
            commit_ts: found.commit_ts.0,
            expires_ms: found.expires_ms.unwrap_or(0),
            ..KvPair::default()
        }),
        Err(error) => Some(KvPair {
            key,
            error: Some(Box::new(error)),
            ..KvPair::default()
        }),
    }
}

/// Converts a range to stored form. Rejects an empty or reversed one.
pub fn checked_range(start: &Bytes, end: &Bytes) -> Result<KeyRange, Invalid> {
    let range = keys::stored_range(start, end);
    if range.is_empty() {
        Err(Invalid(
            "the range is empty or reversed: start must be below end".into(),
        ))
    } else {
        Ok(range)
    }
}
