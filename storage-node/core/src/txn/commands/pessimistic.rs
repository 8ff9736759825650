//! `PessimisticLock` and `PessimisticRollback`.
//!
//! A pessimistic lock reserves a key before its mutation is known, and does not block readers. A
//! prewrite converts it into an ordinary lock, or a pessimistic rollback releases it. If the client
//! dies, a lock resolver checks the primary.
//!
//! A commit or rollback record takes precedence over a pessimistic lock of the same transaction,
//! which can only come from a delayed request.
//!
//! A request waits at most [`WAIT_MAX`] for another transaction's lock; then the client retries. PD
//! breaks deadlocks.

use super::{Rows, WriteResult, check_named_keys, check_start_ts};
use crate::mvcc::errors::{abort, already_exists, conflict, locked};
use crate::mvcc::key_reader::{KeyReader, TxnStatus};
use crate::mvcc::keys;
use crate::planted::{self, Planted};
use crate::region::layout::FORMAT;
use crate::request::read_result::{Invalid, ReadError, ResponseSize};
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
use yadkv_proto::ts::Ts;

/// The maximum lock wait. It is below the clients' RPC timeouts.
pub const WAIT_MAX: Duration = Duration::from_secs(1);

/// Returns the lock wait timeout, or `None` if the request must not wait.
pub fn wait_timeout(request: &PessimisticLockRequest) -> Option<Duration> {
    match u64::try_from(request.wait_timeout) {
        Ok(0) => Some(WAIT_MAX),
        Ok(wait_ms) => Some(Duration::from_millis(wait_ms).min(WAIT_MAX)),
        Err(_) => None,
    }
}

/// Validates the request and returns its stored keys.
pub(super) fn keys(request: &PessimisticLockRequest) -> Result<Vec<Bytes>, Invalid> {
    check_start_ts(Ts(request.start_version))?;
    let rejected = |reason: &str| Err(Invalid(reason.into()));
    if request.for_update_ts < request.start_version {
        return rejected("for_update_ts must not be below start_ts");
    }
    check_named_keys(request.context.as_deref(), &request.primary_lock, &[])?;
    if is_force_lock(request) && request.mutations.len() != 1 {
        return rejected("WakeUpModeForceLock requires exactly one key");
    }
    if request.lock_only_if_exists && !request.return_values {
        return rejected("lock_only_if_exists needs return_values");
    }
    let is_lock = |mutation: &Mutation| mutation.op == Op::PessimisticLock as i32;
    if !request.mutations.iter().all(is_lock) {
        return rejected("every mutation must have op PessimisticLock");
    }
    super::unique_keys(request.context.as_deref(), &request.mutations)
}

/// Returns whether the key is locked despite a commit above `for_update_ts`. The response then
/// carries the latest value.
fn is_force_lock(request: &PessimisticLockRequest) -> bool {
    request.wake_up_mode == PessimisticLockWakeUpMode::WakeUpModeForceLock as i32
}

/// Returns whether the response reveals a key's value or existence.
pub fn reads_keys(request: &PessimisticLockRequest) -> bool {
    let asserts = |mutation: &Mutation| mutation.assertion != Assertion::None as i32;
    request.return_values || request.check_existence || request.mutations.iter().any(asserts)
}

pub(super) fn evaluate(
    request: &PessimisticLockRequest,
    snapshot: &dyn Snapshot,
    mut size: ResponseSize<'_>,
) -> Result<WriteResult, ReadError> {
    let mut rows = Rows::default();
    let mut response = PessimisticLockResponse::default();
    for mutation in &request.mutations {
        let key = keys::stored(request.context.as_deref(), &mutation.key)?;
        let granted = match lock(request, mutation, &KeyReader::new(snapshot, &key))? {
            Ok(granted) => granted,
            Err(error) => return Ok(WriteResult::unchanged(failure(request, error))),
        };
        if let Some(lock) = &granted.lock {
            rows.lock(&key, lock);
        }
        if request.return_values {
            size.add(granted.value.as_ref().map_or(0, Bytes::len))?;
        }
        granted.add_to_response(request, &mut response);
    }
    Ok(WriteResult::new(
        rows,
        StoreResponse::KvPessimisticLock(response),
    ))
}

/// The response to a request that locks nothing.
///
/// In force-lock mode, client-go requires a `Failed` result beside a `locked` error.
fn failure(request: &PessimisticLockRequest, error: KeyError) -> StoreResponse {
    let has_result = is_force_lock(request) && error.locked.is_some();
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

/// The result for one key.
struct Granted {
    /// The lock to write, unless the existing one suffices.
    lock: Option<LockRecord>,
    /// The latest value.
    value: Option<Bytes>,
    expires_ms: u64,
    /// The timestamp of a conflicting commit above `for_update_ts`.
    conflict_ts: Option<Ts>,
}

impl Granted {
    fn add_to_response(
        self,
        request: &PessimisticLockRequest,
        response: &mut PessimisticLockResponse,
    ) {
        let existence = self.value.is_some();
        if is_force_lock(request) {
            let kind = match self.conflict_ts {
                Some(_) => PessimisticLockKeyResultType::LockResultLockedWithConflict,
                None => PessimisticLockKeyResultType::LockResultNormal,
            };
            response.results.push(PessimisticLockKeyResult {
                r#type: kind as i32,
                value: self.value.unwrap_or_default(),
                existence,
                expires_ms: self.expires_ms,
                locked_with_conflict_ts: self.conflict_ts.unwrap_or(Ts::ZERO).0,
                ..Default::default()
            });
            return;
        }
        if request.return_values || request.check_existence {
            response.not_founds.push(!existence);
        }
        if request.return_values {
            // The list stays empty unless a value expires.
            if self.expires_ms != 0 {
                response.expires_ms.resize(response.values.len(), 0);
                response.expires_ms.push(self.expires_ms);
            }
            response.values.push(self.value.unwrap_or_default());
        }
    }
}

fn lock(
    request: &PessimisticLockRequest,
    mutation: &Mutation,
    reader: &KeyReader<'_>,
) -> Result<Result<Granted, KeyError>, ReadError> {
    let start_ts = Ts(request.start_version);
    let held = reader.lock()?;
    let own = held.as_ref().filter(|lock| Ts(lock.start_ts) == start_ts);
    if own.is_some_and(|lock| lock.kind() != LockKind::Pessimistic) {
        return Ok(Err(abort(format!(
            "LockTypeNotMatch: transaction {start_ts} has already prewritten the key"
        ))));
    }
    match reader.txn_status(start_ts)? {
        TxnStatus::Unknown => {}
        _ if planted::is(Planted::StaleLockDecides) => {}
        TxnStatus::RolledBack | TxnStatus::Committed(_) => {
            return Ok(Err(abort(format!(
                "PessimisticLockRolledBack: transaction {start_ts} has ended; retry the transaction"
            ))));
        }
    }
    if let (Some(held), None) = (&held, own) {
        return Ok(Err(locked(&mutation.key, held)));
    }
    let latest = reader.latest()?;
    let last = latest.as_ref().map(|latest| latest.last_commit());
    let later = last.filter(|last| last.commit_ts > Ts(request.for_update_ts));
    let now = later.map_or(Ts(request.for_update_ts), |last| last.commit_ts);
    let latest = latest.filter(|latest| latest.has_value_at(now));
    let expires_ms = latest
        .as_ref()
        .and_then(|latest| latest.expires_ms)
        .unwrap_or(0);
    let exists = latest.is_some();
    let must_not_exist = exists && mutation.assertion == Assertion::NotExist as i32;
    let wanted = exists || !request.lock_only_if_exists || own.is_some();
    // Only a lock that is really taken may be reported as taken in spite of a conflict.
    if let Some(last) = later.filter(|_| must_not_exist || !wanted || !is_force_lock(request)) {
        let reason = Reason::PessimisticRetry;
        let error = conflict(&mutation.key, &request.primary_lock, start_ts, last, reason);
        return Ok(Err(error));
    }
    if must_not_exist {
        return Ok(Err(already_exists(&mutation.key)));
    }
    // A retry gets the same result as the first attempt.
    let locked_at = own.map_or(0, |lock| lock.for_update_ts);
    let conflict_ts = later.map_or(0, |last| last.commit_ts.0).max(locked_at);
    let conflict_ts = (conflict_ts > request.for_update_ts).then_some(conflict_ts);
    let value = match latest.filter(|_| request.return_values || conflict_ts.is_some()) {
        Some(latest) => reader.value(latest)?,
        None => exists.then(Bytes::new),
    };
    let for_update_ts = conflict_ts.unwrap_or(request.for_update_ts);
    let is_newer = own.is_none_or(|lock| lock.for_update_ts < for_update_ts);
    let lock = (wanted && is_newer).then(|| LockRecord {
        format: FORMAT,
        kind: LockKind::Pessimistic as i32,
        primary: request.primary_lock.clone(),
        start_ts: start_ts.0,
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
        expires_ms,
        conflict_ts: conflict_ts.map(Ts),
    }))
}

/// Returns the lock's TTL, extended by the wait timeout because the client computed it before the
/// wait.
fn ttl_ms(request: &PessimisticLockRequest) -> u64 {
    let waited = wait_timeout(request).map_or(0, |wait| wait.as_millis() as u64);
    request.lock_ttl.saturating_add(waited)
}

/// Evaluates `PessimisticRollback`. A lock that a later statement has reacquired stays.
pub(super) fn roll_back(
    request: &PessimisticRollbackRequest,
    snapshot: &dyn Snapshot,
) -> Result<WriteResult, ReadError> {
    let mut rows = Rows::default();
    for key in &request.keys {
        let key = keys::stored(request.context.as_deref(), key)?;
        let lock = KeyReader::new(snapshot, &key).lock()?;
        if lock.is_some_and(|lock| is_released_by(request, &lock)) {
            rows.unlock(&key);
        }
    }
    Ok(WriteResult::new(
        rows,
        StoreResponse::KvPessimisticRollback(PessimisticRollbackResponse::default()),
    ))
}

/// Returns whether the request releases `lock`.
pub(super) fn is_released_by(request: &PessimisticRollbackRequest, lock: &LockRecord) -> bool {
    lock.start_ts == request.start_version
        && lock.kind() == LockKind::Pessimistic
        && lock.for_update_ts <= request.for_update_ts
}
