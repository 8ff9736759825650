//! `BatchRollback` and `Cleanup`. Both leave a rollback record, which rejects a late prewrite.

use super::check_txn_status::has_expired;
use super::{Rows, WriteResult, already_committed, check_start_ts, roll_back_key};
use crate::mvcc::errors::locked;
use crate::mvcc::key_reader::KeyReader;
use crate::mvcc::keys;
use crate::planted::{self, Planted};
use crate::request::read_result::ReadError;
use yadkv_engine::Snapshot;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::kvrpcpb::{
    BatchRollbackRequest, BatchRollbackResponse, CleanupRequest, CleanupResponse,
};
use yadkv_proto::storagepb::{LockKind, LockRecord};
use yadkv_proto::ts::Ts;

/// Evaluates `BatchRollback`, which the transaction's own client sends.
pub(super) fn evaluate(
    request: &BatchRollbackRequest,
    snapshot: &dyn Snapshot,
) -> Result<WriteResult, ReadError> {
    let start_ts = Ts(request.start_version);
    check_start_ts(start_ts)?;
    let mut rows = Rows::default();
    let mut error = None;
    for key in &request.keys {
        let key = keys::stored(request.context.as_deref(), key)?;
        if let Some(commit_ts) = roll_back_key(&mut rows, &key, start_ts, snapshot)? {
            rows = Rows::default();
            error = Some(Box::new(already_committed(start_ts, commit_ts)));
            break;
        }
    }
    let response = StoreResponse::KvBatchRollback(BatchRollbackResponse {
        error,
        ..Default::default()
    });
    Ok(WriteResult::new(rows, response))
}

/// `Cleanup`: the older form of `CheckTxnStatus`, which rolls back an expired primary lock. Without
/// `current_ts`, every lock counts as expired.
///
/// Two kinds of lock may belong to a committed transaction, and are left to the store's lock
/// resolver: an async-commit lock, and a prewrite lock that names another primary
/// ([`crate::txn::commands::resolve_lock`]).
pub(super) fn cleanup(
    request: &CleanupRequest,
    snapshot: &dyn Snapshot,
) -> Result<WriteResult, ReadError> {
    let start_ts = Ts(request.start_version);
    check_start_ts(start_ts)?;
    let key = keys::stored(request.context.as_deref(), &request.key)?;
    let mut rows = Rows::default();
    let mut response = CleanupResponse::default();
    let own = KeyReader::new(snapshot, &key).lock()?;
    let is_alive = |lock: &LockRecord| {
        request.current_ts != 0 && !has_expired(start_ts, lock.ttl_ms, Ts(request.current_ts))
    };
    let may_be_committed = |lock: &LockRecord| {
        (lock.async_commit && !planted::is(Planted::CleanupOfAsyncPrimary))
            || (lock.kind() != LockKind::Pessimistic && lock.primary != request.key)
    };
    match own.filter(|lock| Ts(lock.start_ts) == start_ts) {
        Some(lock) if is_alive(&lock) => {
            response.error = Some(Box::new(locked(&request.key, &lock)));
        }
        Some(lock) if may_be_committed(&lock) => {
            response.error = Some(Box::new(locked(&request.key, &lock)));
            let response = StoreResponse::KvCleanup(response);
            return Ok(WriteResult::deferring(key, start_ts, response));
        }
        _ => {
            response.commit_version = roll_back_key(&mut rows, &key, start_ts, snapshot)?
                .unwrap_or(Ts::ZERO)
                .0
        }
    }
    Ok(WriteResult::new(rows, StoreResponse::KvCleanup(response)))
}
