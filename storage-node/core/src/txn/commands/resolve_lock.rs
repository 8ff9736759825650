//! `ResolveLock`: commits or rolls back the locks of transactions whose status a lock resolver has
//! looked up.
//!
//! The store does not take every resolver's word, because some clients reach a wrong status in two
//! cases:
//!
//! - The lock uses async commit. The Rust client 0.4 leaves the primary's `min_commit_ts` out of
//!   the commit timestamp, which rolls back a single-key transaction, and it commits a transaction
//!   of which a secondary key was never prewritten.
//! - The lock is a prewritten secondary of a pessimistic transaction, and the resolver wants it
//!   rolled back. client-go changes a transaction's primary when its first lock request fails, and
//!   leaves pessimistic locks that name the old one. Most other clients take the old primary's
//!   status for that of the transaction.
//!
//! For such a lock the store uses the status that the region's own keys prove
//! ([`super::local_status`]). If they prove none, the lock is left to the store's lock resolver and
//! the request waits. A resolver that handles both cases correctly, as the SDK does, says so by
//! listing the transaction in `Context.resolved_locks`.

use super::local_status::local_status;
use super::{DeferredLock, Rows, WriteResult, already_committed, roll_back_key};
use crate::mvcc::errors::lock_not_found;
use crate::mvcc::key_reader::{KeyReader, TxnStatus};
use crate::mvcc::keys;
use crate::planted::{self, Planted};
use crate::request::read_result::{Invalid, ReadError};
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_engine::Snapshot;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{KeyError, ResolveLockRequest, ResolveLockResponse};
use yadkv_proto::storagepb::{LockKind, LockRecord};
use yadkv_proto::transaction::is_resolved;
use yadkv_proto::ts::Ts;

/// The commit timestamp that the request gives for each `start_ts`; 0 means rolled back.
pub(super) fn claimed_statuses(request: &ResolveLockRequest) -> BTreeMap<Ts, Ts> {
    let listed = request
        .txn_infos
        .iter()
        .map(|info| (Ts(info.txn), Ts(info.status)));
    let one = (Ts(request.start_version), Ts(request.commit_version));
    listed
        .chain([one])
        .filter(|(start_ts, _)| *start_ts != Ts::ZERO)
        .collect()
}

/// Evaluates the command for its keys.
pub(super) fn evaluate(
    request: &ResolveLockRequest,
    snapshot: &dyn Snapshot,
    region: &KeyRange,
) -> Result<WriteResult, ReadError> {
    let statuses = claimed_statuses(request);
    if let Some((start_ts, commit_ts)) = statuses
        .iter()
        .find(|(start, end)| **end != Ts::ZERO && end <= start)
    {
        return Err(Invalid(format!(
            "a transaction that began at {start_ts} cannot have been committed at {commit_ts}"
        ))
        .into());
    }
    let mut rows = Rows::default();
    let mut deferred = Vec::new();
    let mut proven = BTreeMap::new();
    for user_key in &request.keys {
        let key = keys::stored(request.context.as_deref(), user_key)?;
        let reader = KeyReader::new(snapshot, &key);
        let claimed = |lock: LockRecord| Some((*statuses.get(&Ts(lock.start_ts))?, lock));
        let Some((claimed, lock)) = reader.lock()?.and_then(claimed) else {
            match without_lock(request, user_key, &key, snapshot, &mut rows)? {
                Some(error) => return Ok(WriteResult::unchanged(response(Some(error)))),
                None => continue,
            }
        };
        let start_ts = Ts(lock.start_ts);
        // The proof comes from a primary key, and holds only for the locks that name it.
        let transaction = (start_ts, lock.primary.clone());
        let status = if !needs_proof(request, user_key, &lock, claimed) {
            Some(claimed)
        } else if let Some(status) = proven.get(&transaction) {
            *status
        } else {
            let status = local_status(&lock, snapshot, region)?;
            *proven.entry(transaction).or_insert(status)
        };
        match status {
            None => deferred.push(DeferredLock { key, start_ts }),
            // A rollback record on an abandoned primary would tell other resolvers that the
            // transaction is rolled back.
            Some(_) if lock.kind() == LockKind::Pessimistic => rows.unlock(&key),
            Some(Ts::ZERO) => rows.roll_back(&key, start_ts, true),
            Some(commit_ts) => rows.commit(&key, &reader, lock, commit_ts)?,
        }
    }
    Ok(WriteResult {
        deferred,
        ..WriteResult::new(rows, response(None))
    })
}

fn response(error: Option<KeyError>) -> StoreResponse {
    StoreResponse::KvResolveLock(ResolveLockResponse {
        error: error.map(Box::new),
        ..Default::default()
    })
}

/// Returns whether the claimed status may come from one of the client bugs in the module
/// documentation.
fn needs_proof(request: &ResolveLockRequest, key: &Bytes, lock: &LockRecord, claimed: Ts) -> bool {
    let context = request.context.as_deref();
    if context.is_some_and(|context| is_resolved(context, lock.start_ts, &lock.primary))
        || planted::is(Planted::ResolverTrusted)
    {
        return false;
    }
    let is_prewritten_secondary = lock.kind() != LockKind::Pessimistic && lock.primary != key;
    lock.async_commit || (claimed == Ts::ZERO && lock.for_update_ts != 0 && is_prewritten_secondary)
}

/// Handles a key that the transaction has not locked. Returns an error if the key's history
/// contradicts the request.
fn without_lock(
    request: &ResolveLockRequest,
    user_key: &Bytes,
    key: &Bytes,
    snapshot: &dyn Snapshot,
    rows: &mut Rows,
) -> Result<Option<KeyError>, ReadError> {
    Ok(
        match (Ts(request.start_version), Ts(request.commit_version)) {
            // The request is about whichever locks its transactions still have.
            (Ts::ZERO, _) => None,
            (start_ts, Ts::ZERO) => {
                let commit_ts = roll_back_key(rows, key, start_ts, snapshot)?;
                commit_ts.map(|commit_ts| already_committed(start_ts, commit_ts))
            }
            (start_ts, _) => {
                let rolled_back =
                    KeyReader::new(snapshot, key).txn_status(start_ts)? == TxnStatus::RolledBack;
                rolled_back.then(|| lock_not_found(user_key, start_ts))
            }
        },
    )
}
