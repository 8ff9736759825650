//! Constructors for `KeyError`, the per-key errors of transactions.
//!
//! Keys appear in the client's form. Older clients match on the texts "write conflict" and
//! "TxnLockNotFound", so those must not change. See "Transactions" in `proto/README.md`.

use super::format::Commit;
use crate::region::view::RegionView;
use bytes::Bytes;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::deadlock::WaitForEntry;
use yadkv_proto::kvrpcpb::write_conflict::Reason;
use yadkv_proto::kvrpcpb::{
    AlreadyExist, AssertionFailed, CommitTsExpired, Deadlock, KeyError, LockInfo, Mutation, Op,
    PessimisticLockResponse, PrimaryMismatch, TxnLockNotFound, TxnNotFound, WriteConflict,
};
use yadkv_proto::storagepb::{LockKind, LockRecord};
use yadkv_proto::ts::Ts;

/// Returns the wire form of a lock's kind.
pub(super) fn op(lock: &LockRecord) -> Op {
    match lock.kind() {
        LockKind::Put => Op::Put,
        LockKind::Delete => Op::Del,
        LockKind::OnlyLock => Op::Lock,
        LockKind::Pessimistic => Op::PessimisticLock,
    }
}

/// Returns the wire form of a lock.
pub fn lock_info(key: &Bytes, lock: &LockRecord) -> LockInfo {
    LockInfo {
        primary_lock: lock.primary.clone(),
        lock_version: lock.start_ts,
        key: key.clone(),
        lock_ttl: lock.ttl_ms,
        txn_size: lock.txn_size,
        lock_type: op(lock) as i32,
        lock_for_update_ts: lock.for_update_ts,
        use_async_commit: lock.async_commit,
        min_commit_ts: lock.min_commit_ts,
        secondaries: lock.secondaries.clone(),
        ..LockInfo::default()
    }
}

/// The error for a timestamp below the GC safe point. Clients match on the text before the colon.
pub fn below_safe_point(region: &RegionView, start_ts: Ts, safe_point: Ts) -> String {
    const MATCHED: &str = "GC life time is shorter than transaction duration";
    if region.applied().restored_ts() >= safe_point {
        format!(
            "{MATCHED}: a restore or import has replaced the keys at {safe_point}, after start_ts \
             {start_ts}; retry with a later timestamp, which a stale read has once its age has passed"
        )
    } else {
        format!(
            "{MATCHED}: start_ts {start_ts}, GC safe point {safe_point}; retry the transaction, or \
             raise gc.life or set a GC barrier"
        )
    }
}

/// Another transaction has locked the key.
pub fn locked(key: &Bytes, lock: &LockRecord) -> KeyError {
    KeyError {
        locked: Some(Box::new(lock_info(key, lock))),
        ..KeyError::default()
    }
}

/// The key was written since the transaction began, or the transaction was rolled back.
pub fn conflict(
    key: &Bytes,
    primary: &Bytes,
    start_ts: Ts,
    other: Commit,
    reason: Reason,
) -> KeyError {
    KeyError {
        conflict: Some(WriteConflict {
            start_ts: start_ts.0,
            conflict_ts: other.start_ts.0,
            key: key.clone(),
            primary: primary.clone(),
            conflict_commit_ts: other.commit_ts.0,
            reason: reason as i32,
        }),
        retryable: format!(
            "write conflict: transaction {start_ts} began before {} committed at {}; retry the transaction",
            other.start_ts, other.commit_ts
        ),
        ..KeyError::default()
    }
}

/// A read at isolation level `RCCheckTS` has found a newer version, or a lock (`commit_ts` 0). The
/// client repeats it at a new timestamp.
pub fn newer_than_read(key: &Bytes, version: Ts, other: Commit) -> KeyError {
    // A reader has no primary key, but client-go in API V2 fails on one that lies outside its
    // keyspace.
    conflict(key, key, version, other, Reason::RcCheckTs)
}

/// An insert found a value.
pub fn already_exists(key: &Bytes) -> KeyError {
    KeyError {
        already_exist: Some(AlreadyExist { key: key.clone() }),
        ..KeyError::default()
    }
}

/// The key contradicts the mutation's existence assertion.
pub fn assertion_failed(mutation: &Mutation, start_ts: Ts, found: Option<Commit>) -> KeyError {
    KeyError {
        assertion_failed: Some(AssertionFailed {
            start_ts: start_ts.0,
            key: mutation.key.clone(),
            assertion: mutation.assertion,
            existing_start_ts: found.map_or(0, |found| found.start_ts.0),
            existing_commit_ts: found.map_or(0, |found| found.commit_ts.0),
        }),
        ..KeyError::default()
    }
}

/// The commit timestamp is below the lock's `min_commit_ts`.
pub fn commit_ts_expired(key: &Bytes, lock: &LockRecord, commit_ts: Ts) -> KeyError {
    KeyError {
        commit_ts_expired: Some(CommitTsExpired {
            start_ts: lock.start_ts,
            attempted_commit_ts: commit_ts.0,
            key: key.clone(),
            min_commit_ts: lock.min_commit_ts,
        }),
        ..KeyError::default()
    }
}

/// There is no lock to commit: the transaction was rolled back or never prewrote the key.
pub fn lock_not_found(key: &Bytes, start_ts: Ts) -> KeyError {
    KeyError {
        txn_lock_not_found: Some(TxnLockNotFound { key: key.clone() }),
        retryable: format!(
            "TxnLockNotFound: transaction {start_ts} has no lock on the key and was rolled back; retry the transaction"
        ),
        ..KeyError::default()
    }
}

/// The primary key has no lock or record of the transaction. Its prewrite may still arrive.
pub fn transaction_not_found(primary: &Bytes, start_ts: Ts) -> KeyError {
    KeyError {
        txn_not_found: Some(TxnNotFound {
            start_ts: start_ts.0,
            primary_key: primary.clone(),
        }),
        ..KeyError::default()
    }
}

/// The lock on the supposed primary key names another primary.
pub fn primary_mismatch(key: &Bytes, lock: &LockRecord) -> KeyError {
    KeyError {
        primary_mismatch: Some(PrimaryMismatch {
            lock_info: Some(Box::new(lock_info(key, lock))),
        }),
        ..KeyError::default()
    }
}

/// The request is the victim of a deadlock. `chain` starts with the victim's wait and ends with the
/// wait for the victim.
pub fn deadlock(chain: &[WaitForEntry]) -> KeyError {
    let first = chain.first();
    let last = chain.last();
    let key = |wait: Option<&WaitForEntry>| wait.map_or(Bytes::new(), |wait| wait.key.clone());
    KeyError {
        deadlock: Some(Deadlock {
            lock_ts: first.map_or(0, |wait| wait.wait_for_txn),
            lock_key: key(first),
            // If the current statement locked this key, the client retries only that statement.
            deadlock_key_hash: last.map_or(0, |wait| wait.key_hash),
            deadlock_key: key(last),
            wait_chain: chain.to_vec(),
        }),
        ..KeyError::default()
    }
}

/// Wraps an error in a `PessimisticLock` response.
pub fn pessimistic_lock_response(error: KeyError) -> StoreResponse {
    StoreResponse::KvPessimisticLock(PessimisticLockResponse {
        errors: vec![error],
        ..Default::default()
    })
}

/// A non-retryable error: the command is invalid or its transaction has ended.
pub fn abort(reason: impl Into<String>) -> KeyError {
    KeyError {
        abort: reason.into(),
        ..KeyError::default()
    }
}
