//! Reads at a timestamp: what was committed by then, whatever has come since.
//!
//! *Place*: [`crate::read`] calls it, under the lease or through ReadIndex like every read.
//!
//! *Life of a read of one key*: what is being committed ([`super::horizon`]) → its lock → the newest state, or the one of that time → a long value. The order
//! counts where each is looked up by itself: a lock goes in the same batch in which its state comes, so whoever finds no lock
//! finds the state.
//!
//! *Invariants*: a lock that may belong to the past of the read is told instead of a value: its owner decides.
//!
//! *Next stop*: [`super::judge`].

use super::errors::{self, locked, newer_than_read};
use super::history::{History, damaged};
use super::horizon::Coming;
use super::keys::{self, check_api};
use super::record::{self, Commit, Content, State};
use crate::answer::{Answer, Invalid, ReadError};
use crate::layout::{DEFAULT, LOCK, WRITE};
use crate::planted::{self, Planted};
use crate::refusal;
use crate::request::NO_CONTEXT;
use crate::respond::Caller;
use crate::view::RegionView;
use bytes::Bytes;
use yadkv_engine::{Cached, Error, Family, Snapshot};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{
    BatchGetRequest, BatchGetResponse, Context, GetRequest, GetResponse, IsolationLevel, KeyError,
    KvPair,
};
use yadkv_proto::storagepb::{LockKind, LockRecord};

/// When a read looks; none if it wants the latest state, or is no read of the past.
pub fn reads_at(request: &StoreRequest) -> Option<u64> {
    let version = match request {
        StoreRequest::KvGet(get) => get.version,
        StoreRequest::KvBatchGet(get) => get.version,
        StoreRequest::KvScan(scan) => scan.version,
        // Whoever cleans up wants nothing to be committed there any more.
        StoreRequest::KvScanLock(scan) => scan.max_version,
        _ => return None,
    };
    (version != u64::MAX).then_some(version)
}

/// Why a read has missed what it looked for: some of it may be gone. To be asked after the engine was looked at.
pub fn is_past(region: &RegionView, request: &StoreRequest) -> Option<String> {
    if planted::is(Planted::ReadBelowSafePoint) {
        return None;
    }
    let ts = match request {
        StoreRequest::KvGet(get) => get.version,
        StoreRequest::KvBatchGet(get) => get.version,
        StoreRequest::KvScan(scan) => scan.version,
        _ => return None,
    };
    let safe_point = region.safe_point();
    (ts < safe_point).then(|| errors::too_old(ts, safe_point))
}

/// What a read is evaluated on.
pub struct View<'a> {
    /// What was being committed by then, before the engine was looked at.
    pub coming: &'a Coming,
    /// An unchanging state of the engine.
    pub snapshot: &'a dyn Snapshot,
    /// The region that is read.
    pub region: &'a RegionView,
    /// Who waits for the answer.
    pub caller: &'a dyn Caller,
}

/// The options that all kinds of read share.
#[derive(Clone, Copy)]
pub(super) struct ReadOptions<'a> {
    pub(super) version: u64,
    pub(super) context: &'a Context,
    pub(super) need_commit_ts: bool,
}

impl<'a> ReadOptions<'a> {
    pub(super) fn new(
        context: Option<&'a Context>,
        version: u64,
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

    /// Whether the read fails on anything newer than its timestamp.
    pub(super) fn checks_ts(self) -> bool {
        self.context.isolation_level() == IsolationLevel::RcCheckTs
    }

    /// The error for a lock that the read cannot pass.
    pub(super) fn blocked_by(self, key: &Bytes, lock: &LockRecord) -> KeyError {
        let uncommitted = Commit {
            start_ts: lock.start_ts,
            commit_ts: 0,
        };
        match self.checks_ts() {
            true => newer_than_read(key, self.version, uncommitted),
            false => locked(key, lock),
        }
    }
}

// ANCHOR: sees
/// What a read makes of a lock.
pub(super) enum Sees {
    /// Nothing: it looks behind it.
    Past,
    /// What the lock puts: its transaction is known to be committed.
    Through,
    /// It cannot tell yet.
    Locked,
}

pub(super) fn sees(lock: &LockRecord, key: &Bytes, read: ReadOptions<'_>) -> Sees {
    let (version, context) = (read.version, read.context);
    let changes = matches!(lock.kind(), LockKind::Put | LockKind::Delete);
    let latest = version == u64::MAX && lock.primary == key && !lock.async_commit;
    let is_invisible = match context.isolation_level() {
        IsolationLevel::Si => latest || lock.start_ts > version || lock.min_commit_ts > version,
        IsolationLevel::Rc => true,
        IsolationLevel::RcCheckTs => false,
    };
    if !changes || is_invisible || context.resolved_locks.contains(&lock.start_ts) {
        return Sees::Past;
    }
    // A lock has no commit timestamp to return.
    match context.committed_locks.contains(&lock.start_ts) && !read.need_commit_ts {
        true => Sees::Through,
        false => Sees::Locked,
    }
}
// ANCHOR_END: sees

/// The value of a key, when it was committed, or why nobody can tell.
pub(super) type Found = Result<Option<(Bytes, u64)>, KeyError>;

/// A point read that may not touch the disk; `None` if the disk must be asked, or there is a lock. `look` finds what is known of
/// a key now: what is written between two looks must not be missed.
pub fn get_cached(
    look: impl Fn(Family, &[u8]) -> Result<Cached, Error>,
    region: &RegionView,
    request: &GetRequest,
) -> Result<Option<GetResponse>, ReadError> {
    let context = request.context.as_deref().unwrap_or(&NO_CONTEXT);
    check_api(context)?;
    let key = keys::stored(Some(context), &request.key)?;
    inside(region, &key)?;
    let is_hidden = |ts| region.horizon().hides(&key, ts);
    if planted::is(Planted::MarkRaisedLate)
        || (request.version != u64::MAX && is_hidden(request.version))
    {
        return Ok(None);
    }
    let early = match planted::is(Planted::StateBeforeLock) {
        true => Some(look(WRITE, &key)?),
        false => None,
    };
    if look(LOCK, &key)? != Cached::Missing {
        return Ok(None);
    }
    let state = match early.map_or_else(|| look(WRITE, &key), Ok)? {
        Cached::Unknown => return Ok(None),
        Cached::Missing => return Ok(Some(response(None))),
        Cached::Found(stored) => State::decode(stored).map_err(|error| damaged(&key, &error))?,
    };
    if state.commit.commit_ts > request.version {
        return Ok(None);
    }
    let value = match state.content {
        Content::Short(value) => value,
        Content::Deleted => return Ok(Some(response(None))),
        Content::Long => {
            match look(DEFAULT, &record::versioned(&key, state.commit.start_ts))? {
                Cached::Found(stored) => match record::Trace::decode(stored) {
                    Ok(record::Trace::Value(value)) => value,
                    // Whoever reads it from the disk says what is wrong.
                    _ => return Ok(None),
                },
                _ => return Ok(None),
            }
        }
    };
    Ok(Some(response(Some((value, state.commit.commit_ts)))))
}

fn response(found: Option<(Bytes, u64)>) -> GetResponse {
    match found {
        Some((value, commit_ts)) => GetResponse {
            value,
            commit_ts,
            ..Default::default()
        },
        None => GetResponse {
            not_found: true,
            ..Default::default()
        },
    }
}

pub(super) fn inside(region: &RegionView, key: &[u8]) -> Result<(), ReadError> {
    match region.range().contains(key) {
        true => Ok(()),
        false => Err(ReadError::Region(refusal::key_not_in_region(
            key,
            region.region(),
        ))),
    }
}

impl View<'_> {
    /// Who is committing a key by then. In a moment it is applied.
    pub(super) fn comes(&self, key: &Bytes, context: &Context) -> Option<&LockRecord> {
        let lock = self.coming.get(key)?;
        (context.isolation_level() != IsolationLevel::Rc).then_some(lock)
    }

    fn point(&self, shown: &Bytes, read: ReadOptions<'_>) -> Result<Found, ReadError> {
        let key = keys::stored(Some(read.context), shown)?;
        inside(self.region, &key)?;
        if let Some(lock) = self.comes(&key, read.context) {
            return Ok(Err(read.blocked_by(shown, lock)));
        }
        let history = History::new(self.snapshot, &key);
        if let Some(lock) = history.lock()? {
            match sees(&lock, shown, read) {
                Sees::Past => {}
                Sees::Through => return Ok(Ok(self.through(&history, lock)?)),
                Sees::Locked => return Ok(Err(read.blocked_by(shown, &lock))),
            }
        }
        let state = match read.checks_ts() {
            true => history.newest()?,
            false => history.state_at(read.version)?,
        };
        let Some(state) = state else {
            return Ok(Ok(None));
        };
        let commit_ts = state.commit.commit_ts;
        if commit_ts > read.version {
            return Ok(Err(newer_than_read(shown, read.version, state.commit)));
        }
        Ok(Ok(history.value(state)?.map(|value| (value, commit_ts))))
    }

    /// What a lock puts.
    pub(super) fn through(
        &self,
        history: &History<'_>,
        lock: LockRecord,
    ) -> Result<Option<(Bytes, u64)>, ReadError> {
        let value = match (lock.kind(), lock.value) {
            (LockKind::Put, Some(value)) => value,
            (LockKind::Put, None) => history.long_value(lock.start_ts)?,
            _ => return Ok(None),
        };
        // The caller knows when it was committed.
        Ok(Some((value, 0)))
    }

    /// KvGet.
    pub fn get(&self, request: &GetRequest) -> Result<GetResponse, ReadError> {
        let context = request.context.as_deref();
        let read = ReadOptions::new(context, request.version, request.need_commit_ts)?;
        Ok(match self.point(&request.key, read)? {
            Ok(found) => response(found),
            Err(error) => GetResponse {
                error: Some(Box::new(error)),
                ..Default::default()
            },
        })
    }

    /// KvBatchGet: existing keys only, and those that are locked, in request order.
    pub fn batch_get(&self, request: &BatchGetRequest) -> Result<BatchGetResponse, ReadError> {
        let context = request.context.as_deref();
        let read = ReadOptions::new(context, request.version, request.need_commit_ts)?;
        let mut answer = Answer::new(self.caller);
        for key in &request.keys {
            let found = self.point(key, read)?;
            if let Some(pair) = pair(key.clone(), found) {
                answer.push_pair(pair)?;
            }
        }
        Ok(BatchGetResponse {
            pairs: answer.pairs,
            ..Default::default()
        })
    }
}

pub(super) fn pair(key: Bytes, found: Found) -> Option<KvPair> {
    match found {
        Ok(None) => None,
        Ok(Some((value, commit_ts))) => Some(KvPair {
            key,
            value,
            commit_ts,
            ..KvPair::default()
        }),
        Err(error) => Some(KvPair {
            key,
            error: Some(Box::new(error)),
            ..KvPair::default()
        }),
    }
}

/// Refuses a range that is empty or reversed.
pub fn checked_range(start: &Bytes, end: &Bytes) -> Result<KeyRange, Invalid> {
    let range = keys::stored_range(start, end);
    match range.is_empty() {
        true => Err(Invalid(
            "the range is empty or reversed: start must be below end".into(),
        )),
        false => Ok(range),
    }
}
