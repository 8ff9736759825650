//! `CheckTxnStatus` and `TxnHeartBeat`, the commands on a transaction's primary key.
//!
//! A status response has exactly one of three forms: locked (with the lock), committed (with
//! `commit_ts`) or rolled back (with neither). Any other combination crashes the Rust client.

use super::{Rows, WriteResult, check_start_ts};
use crate::mvcc::errors::{lock_info, primary_mismatch, transaction_not_found};
use crate::mvcc::key_reader::{KeyReader, TxnStatus};
use crate::mvcc::keys;
use crate::planted::{self, Planted};
use crate::request::read_result::ReadError;
use yadkv_engine::Snapshot;
use yadkv_proto::access::MAINTENANCE;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::kvrpcpb::{
    Action, CheckTxnStatusRequest, CheckTxnStatusResponse, TxnHeartBeatRequest,
    TxnHeartBeatResponse,
};
use yadkv_proto::storagepb::{LockKind, LockRecord};
use yadkv_proto::transaction::is_backup_overdue;
use yadkv_proto::ts::Ts;

/// Clients send the largest integer of their language in place of a timestamp. In Java that is the
/// signed one.
const INFINITY: Ts = Ts(i64::MAX as u64);

/// Returns whether a lock's TTL has expired. This uses only timestamps, never the store's clock.
pub(super) fn has_expired(start_ts: Ts, ttl_ms: u64, current_ts: Ts) -> bool {
    current_ts >= INFINITY
        || start_ts.physical_ms().saturating_add(ttl_ms) < current_ts.physical_ms()
}

/// The latest real timestamp in the request.
///
/// `max_ts` is raised to it. A reader that has pushed a pessimistic primary lock reads past the
/// transaction's other locks, and the pushed `min_commit_ts` is lost if that lock expires. `max_ts`
/// then keeps a late async-commit prewrite above the reader.
pub fn latest_timestamp(request: &CheckTxnStatusRequest) -> Ts {
    let caller = Some(Ts(request.caller_start_ts)).filter(|ts| *ts != Ts::MAX);
    let current = Some(Ts(request.current_ts)).filter(|ts| *ts < INFINITY);
    let given = caller.into_iter().chain(current);
    given.fold(Ts(request.lock_ts), Ts::max)
}

pub(super) fn evaluate(
    request: &CheckTxnStatusRequest,
    snapshot: &dyn Snapshot,
) -> Result<WriteResult, ReadError> {
    let start_ts = Ts(request.lock_ts);
    check_start_ts(start_ts)?;
    let key = keys::stored(request.context.as_deref(), &request.primary_key)?;
    let reader = KeyReader::new(snapshot, &key);
    let mut rows = Rows::default();
    let mut response = CheckTxnStatusResponse::default();
    let mut own = reader.lock()?.filter(|lock| Ts(lock.start_ts) == start_ts);
    if let Some(lock) = &own
        && is_stale(request, lock, &reader)?
    {
        rows.unlock(&key);
        own = None;
    }
    let is_secondary = |lock: &LockRecord| lock.primary != request.primary_key;
    match own {
        Some(lock) if is_secondary(&lock) && request.verify_is_primary => {
            response.error = Some(Box::new(primary_mismatch(&request.primary_key, &lock)));
        }
        // The caller has followed a stale pessimistic lock, and would not understand the error. The
        // real primary may be committed.
        Some(lock) if is_secondary(&lock) && lock.kind() != LockKind::Pessimistic => {
            response.error = Some(Box::new(primary_mismatch(&request.primary_key, &lock)));
            let response = StoreResponse::KvCheckTxnStatus(response);
            return Ok(WriteResult::deferring(key, start_ts, response));
        }
        // The secondaries decide an async-commit transaction, which may already be committed.
        Some(lock)
            if lock.async_commit
                && !request.force_sync_commit
                && !planted::is(Planted::AsyncPrimaryRolledBack) =>
        {
            response.lock_ttl = lock.ttl_ms;
            response.lock_info = Some(Box::new(lock_info(&request.primary_key, &lock)));
        }
        Some(lock)
            if request.resolving_pessimistic_lock
                && lock.kind() == LockKind::Pessimistic
                && has_expired(start_ts, lock.ttl_ms, Ts(request.current_ts)) =>
        {
            rows.unlock(&key);
            response.set_action(Action::TtlExpirePessimisticRollback);
        }
        Some(lock) if has_expired(start_ts, lock.ttl_ms, Ts(request.current_ts)) => {
            rows.roll_back(&key, start_ts, true);
            response.set_action(Action::TtlExpireRollback);
        }
        Some(mut lock) => {
            let caller = Ts(request.caller_start_ts);
            let is_below_caller = caller != Ts::MAX && caller >= Ts(lock.min_commit_ts);
            if is_below_caller && lock.min_commit_ts != 0 && !lock.is_unpushable {
                // The transaction is alive. Moving its commit above the reader lets that read on without
                // waiting.
                lock.min_commit_ts = caller.next().max(Ts(request.current_ts)).0;
                rows.lock(&key, &lock);
            } else if is_below_caller && is_of_overdue_backup(request) {
                // This client may be unable to repeat its commit at a later timestamp. It need not, unless
                // it has had its commit timestamp since before the backup began.
                lock.min_commit_ts = caller.next().0;
                rows.lock(&key, &lock);
            }
            if caller == Ts::MAX || (caller != Ts::ZERO && Ts(lock.min_commit_ts) > caller) {
                response.set_action(Action::MinCommitTsPushed);
            }
            response.lock_ttl = lock.ttl_ms;
            response.lock_info = Some(Box::new(lock_info(&request.primary_key, &lock)));
        }
        None => match reader.txn_status(start_ts)? {
            TxnStatus::Committed(commit_ts) => response.commit_version = commit_ts.0,
            TxnStatus::RolledBack => {}
            TxnStatus::Unknown if !request.rollback_if_not_exist => {
                let error = transaction_not_found(&request.primary_key, start_ts);
                response.error = Some(Box::new(error));
            }
            TxnStatus::Unknown if request.resolving_pessimistic_lock => {
                response.set_action(Action::LockNotExistDoNothing);
            }
            TxnStatus::Unknown => {
                // The primary's prewrite may still be on its way. The record rejects it, because the caller
                // is about to roll back the secondaries.
                rows.roll_back(&key, start_ts, false);
                response.set_action(Action::LockNotExistRollback);
            }
        },
    }
    Ok(WriteResult::new(
        rows,
        StoreResponse::KvCheckTxnStatus(response),
    ))
}

fn is_of_overdue_backup(request: &CheckTxnStatusRequest) -> bool {
    let context = request.context.as_deref();
    context.is_some_and(|context| context.request_source == MAINTENANCE)
        && is_backup_overdue(request.caller_start_ts, request.current_ts)
}

/// Returns whether the lock is a pessimistic one that decides nothing: it arrived after its
/// transaction ended, or was taken while another key was the primary.
fn is_stale(
    request: &CheckTxnStatusRequest,
    lock: &LockRecord,
    reader: &KeyReader<'_>,
) -> Result<bool, ReadError> {
    if lock.kind() != LockKind::Pessimistic || planted::is(Planted::StaleLockDecides) {
        return Ok(false);
    }
    let is_superseded = request.verify_is_primary
        && lock.primary != request.primary_key
        && !request.resolving_pessimistic_lock;
    Ok(is_superseded || reader.txn_status(Ts(lock.start_ts))? != TxnStatus::Unknown)
}

/// Evaluates `TxnHeartBeat`, which extends the primary lock's TTL, and can end the pushes of readers.
pub(super) fn heartbeat(
    request: &TxnHeartBeatRequest,
    snapshot: &dyn Snapshot,
) -> Result<WriteResult, ReadError> {
    let start_ts = Ts(request.start_version);
    check_start_ts(start_ts)?;
    let key = keys::stored(request.context.as_deref(), &request.primary_lock)?;
    let mut rows = Rows::default();
    let mut response = TxnHeartBeatResponse::default();
    let lock = KeyReader::new(snapshot, &key).lock()?;
    match lock.filter(|lock| Ts(lock.start_ts) == start_ts) {
        Some(mut lock) => {
            if request.advise_lock_ttl > lock.ttl_ms || request.stops_pushes {
                lock.ttl_ms = lock.ttl_ms.max(request.advise_lock_ttl);
                // The earlier pushes stay in force, because their readers have passed the locks.
                lock.is_unpushable |= request.stops_pushes;
                rows.lock(&key, &lock);
            }
            response.lock_ttl = lock.ttl_ms;
        }
        None => {
            let error = transaction_not_found(&request.primary_lock, start_ts);
            response.error = Some(Box::new(error));
        }
    }
    Ok(WriteResult::new(
        rows,
        StoreResponse::KvTxnHeartBeat(response),
    ))
}
