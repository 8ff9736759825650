//! Pessimistic locks: a key is held before it is known what becomes of it. Nobody who reads minds them.
//!
//! *Life of such a lock*: taken, with the newest value if that is wanted → its prewrite turns it into one that changes the key, or
//! it is given back → gone. A client that dies leaves it; whoever meets it asks the primary.
//!
//! *Invariants*: what the transaction has left at a key outranks its pessimistic lock there: that one came late.
//!
//! *Limits*: a command waits for a lock of others for [`WAIT_MAX`]; then its client comes again. Of those that wait for each other
//! the placement driver ends one.
//!
//! *Next stop*: [`super::prewrite`].

use super::{Rows, Verdict, check_start};
use crate::answer::{Invalid, ReadError};
use crate::layout::FORMAT;
use crate::planted::{self, Planted};
use crate::txn::errors::{abort, already_exists, conflict, locked};
use crate::txn::history::{Fate, History};
use crate::txn::keys;
use crate::txn::record::Content;
use bytes::Bytes;
use std::time::Duration;
use yadkv_engine::Snapshot;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::kvrpcpb::write_conflict::Reason;
use yadkv_proto::kvrpcpb::{
    Assertion, KeyError, Mutation, Op, PessimisticLockKeyResult, PessimisticLockKeyResultType,
    PessimisticLockRequest, PessimisticLockResponse, PessimisticLockWakeUpMode,
    PessimisticRollbackRequest, PessimisticRollbackResponse,
};
use yadkv_proto::storagepb::{LockKind, LockRecord};

/// Longest wait for a lock of others: less than the time after which clients give a call up.
pub const WAIT_MAX: Duration = Duration::from_secs(1);

/// How long a command may wait, if it may.
pub fn waits(request: &PessimisticLockRequest) -> Option<Duration> {
    match u64::try_from(request.wait_timeout) {
        Ok(0) => Some(WAIT_MAX),
        Ok(wait_ms) => Some(Duration::from_millis(wait_ms).min(WAIT_MAX)),
        Err(_) => None,
    }
}

/// The keys, each once.
pub(super) fn keys(request: &PessimisticLockRequest) -> Result<Vec<Bytes>, Invalid> {
    check_start(request.start_version)?;
    let refused = |reason: &str| Err(Invalid(reason.into()));
    if request.for_update_ts < request.start_version {
        return refused(
            "for_update_ts is the time of the statement: it cannot be before the transaction's beginning",
        );
    }
    if request.primary_lock.is_empty() {
        return refused("a transaction needs a primary key");
    }
    if in_any_case(request) && request.mutations.len() != 1 {
        return refused("a lock that is taken in spite of a conflict is one of a single key");
    }
    if request.lock_only_if_exists && !request.return_values {
        return refused("lock_only_if_exists needs return_values");
    }
    let is_lock = |mutation: &Mutation| mutation.op == Op::PessimisticLock as i32;
    if !request.mutations.iter().all(is_lock) {
        return refused("a pessimistic lock says op PessimisticLock");
    }
    super::each_once(request.context.as_deref(), &request.mutations)
}

/// Whether the lock is taken although the key has changed since the statement's time: the answer tells what it is now.
fn in_any_case(request: &PessimisticLockRequest) -> bool {
    request.wake_up_mode == PessimisticLockWakeUpMode::WakeUpModeForceLock as i32
}

/// Whether the command tells what a key was.
pub fn looks(request: &PessimisticLockRequest) -> bool {
    let asserts = |mutation: &Mutation| mutation.assertion != Assertion::None as i32;
    request.return_values || request.check_existence || request.mutations.iter().any(asserts)
}

/// Judges the command.
pub(super) fn judge(
    request: &PessimisticLockRequest,
    snapshot: &dyn Snapshot,
) -> Result<Verdict, ReadError> {
    let (mut rows, mut response) = (Rows::default(), PessimisticLockResponse::default());
    for mutation in &request.mutations {
        let key = keys::stored(request.context.as_deref(), &mutation.key)?;
        let granted = match lock(request, mutation, &History::new(snapshot, &key))? {
            Ok(granted) => granted,
            Err(error) => return Ok(Verdict::unchanged(failure(request, error))),
        };
        if let Some(lock) = &granted.lock {
            rows.lock(&key, lock);
        }
        granted.tell(request, &mut response);
    }
    Ok(Verdict::new(
        rows,
        StoreResponse::KvPessimisticLock(response),
    ))
}

/// The response to a request that locks nothing.
///
/// In force-lock mode, client-go requires a `Failed` result beside a `locked` error. The SDK of release 0.1 would take any result for
/// a granted lock. It leaves `wait_timeout` at 0, which client-go never does.
fn failure(request: &PessimisticLockRequest, error: KeyError) -> StoreResponse {
    let has_result = in_any_case(request) && error.locked.is_some() && request.wait_timeout != 0;
    let failed = has_result.then(|| PessimisticLockKeyResult {
        r#type: PessimisticLockKeyResultType::LockResultFailed as i32,
        ..Default::default()
    });
    StoreResponse::KvPessimisticLock(PessimisticLockResponse {
        errors: vec![error],
        results: failed.into_iter().collect(),
        ..Default::default()
    })
}

/// What one key gets.
struct Granted {
    /// Its lock, if it needs another one than it has.
    lock: Option<LockRecord>,
    /// Its newest value.
    value: Option<Bytes>,
    /// It has changed since the statement's time: then.
    changed: Option<u64>,
}

impl Granted {
    fn tell(self, request: &PessimisticLockRequest, response: &mut PessimisticLockResponse) {
        let existence = self.value.is_some();
        if in_any_case(request) {
            let kind = match self.changed {
                Some(_) => PessimisticLockKeyResultType::LockResultLockedWithConflict,
                None => PessimisticLockKeyResultType::LockResultNormal,
            };
            response.results.push(PessimisticLockKeyResult {
                r#type: kind as i32,
                value: self.value.unwrap_or_default(),
                existence,
                locked_with_conflict_ts: self.changed.unwrap_or(0),
                ..Default::default()
            });
            return;
        }
        if request.return_values || request.check_existence {
            response.not_founds.push(!existence);
        }
        if request.return_values {
            response.values.push(self.value.unwrap_or_default());
        }
    }
}

fn lock(
    request: &PessimisticLockRequest,
    mutation: &Mutation,
    history: &History<'_>,
) -> Result<Result<Granted, KeyError>, ReadError> {
    let start_ts = request.start_version;
    let held = history.lock()?;
    let own = held.as_ref().filter(|lock| lock.start_ts == start_ts);
    if own.is_some_and(|lock| lock.kind() != LockKind::Pessimistic) {
        return Ok(Err(abort(format!(
            "LockTypeNotMatch: transaction {start_ts} is being committed already"
        ))));
    }
    match history.fate(start_ts)? {
        Fate::Unknown => {}
        _ if planted::is(Planted::StaleLockDecides) => {}
        Fate::RolledBack | Fate::Committed(_) => {
            return Ok(Err(abort(format!(
                "PessimisticLockRolledBack: transaction {start_ts} has ended: begin again"
            ))));
        }
    }
    if let (Some(held), None) = (&held, own) {
        return Ok(Err(locked(&mutation.key, held)));
    }
    let newest = history.newest()?;
    let last = newest.as_ref().map(|newest| newest.last());
    let later = last.filter(|last| last.commit_ts > request.for_update_ts);
    let newest = newest.filter(|newest| newest.content != Content::Deleted);
    let exists = newest.is_some();
    let must_not_exist = exists && mutation.assertion == Assertion::NotExist as i32;
    let wanted = exists || !request.lock_only_if_exists || own.is_some();
    // Only a lock that is really taken may be reported as taken in spite of a conflict.
    if let Some(last) = later.filter(|_| must_not_exist || !wanted || !in_any_case(request)) {
        let reason = Reason::PessimisticRetry;
        let error = conflict(&mutation.key, &request.primary_lock, start_ts, last, reason);
        return Ok(Err(error));
    }
    if must_not_exist {
        return Ok(Err(already_exists(&mutation.key)));
    }
    // A repeated command is told what the first one was.
    let locked_at = own.map_or(0, |lock| lock.for_update_ts);
    let changed = later.map_or(0, |last| last.commit_ts).max(locked_at);
    let changed = (changed > request.for_update_ts).then_some(changed);
    let value = match newest.filter(|_| request.return_values || changed.is_some()) {
        Some(newest) => history.value(newest)?,
        None => exists.then(Bytes::new),
    };
    let for_update_ts = changed.unwrap_or(request.for_update_ts);
    let is_newer = own.is_none_or(|lock| lock.for_update_ts < for_update_ts);
    let lock = (wanted && is_newer).then(|| LockRecord {
        format: FORMAT,
        kind: LockKind::Pessimistic as i32,
        primary: request.primary_lock.clone(),
        start_ts,
        ttl_ms: ttl_ms(request).max(own.map_or(1, |lock| lock.ttl_ms)),
        min_commit_ts: request
            .min_commit_ts
            .max(own.map_or(0, |lock| lock.min_commit_ts)),
        for_update_ts,
        ..LockRecord::default()
    });
    Ok(Ok(Granted {
        lock,
        value,
        changed,
    }))
}

/// How long the lock stands: its client has counted from when it asked, and may have waited since.
fn ttl_ms(request: &PessimisticLockRequest) -> u64 {
    let waited = waits(request).map_or(0, |wait| wait.as_millis() as u64);
    request.lock_ttl.saturating_add(waited)
}

/// Judges that locks are given back: those that later statements have taken again stay.
pub(super) fn roll_back(
    request: &PessimisticRollbackRequest,
    snapshot: &dyn Snapshot,
) -> Result<Verdict, ReadError> {
    let mut rows = Rows::default();
    for key in &request.keys {
        let key = keys::stored(request.context.as_deref(), key)?;
        let lock = History::new(snapshot, &key).lock()?;
        if lock.is_some_and(|lock| is_given_back(request, &lock)) {
            rows.unlock(&key);
        }
    }
    Ok(Verdict::new(
        rows,
        StoreResponse::KvPessimisticRollback(PessimisticRollbackResponse::default()),
    ))
}

/// Whether a lock is among those.
pub(super) fn is_given_back(request: &PessimisticRollbackRequest, lock: &LockRecord) -> bool {
    lock.start_ts == request.start_version
        && lock.kind() == LockKind::Pessimistic
        && lock.for_update_ts <= request.for_update_ts
}
