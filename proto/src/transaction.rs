//! The rules about transactions that the SDK, the stores and PD must agree on.
//!
//! A transaction is identified by its start timestamp **and** its primary key. Every client can guess
//! another's timestamp and use it for locks of its own, so what is learned from one primary key says nothing
//! about a lock that names another.

use crate::extensionpb::Transaction;
use crate::kvrpcpb::{Context, LockInfo};
use crate::time::ts_elapsed;
use bytes::Bytes;
use std::time::Duration;

/// The age at which a transaction with locks has expired whatever its TTL is, because it holds back GC.
pub const LIFE_MAX: Duration = Duration::from_secs(3600);

/// The age of its snapshot from which a backup passes a lock that would block other readers.
const BACKUP_PATIENCE: Duration = Duration::from_secs(15);

/// Returns whether a backup that reads at `read_ts` no longer waits for locks.
pub fn is_backup_overdue(read_ts: u64, now: u64) -> bool {
    read_ts != 0 && ts_elapsed(read_ts, now) >= BACKUP_PATIENCE
}

/// Returns the transaction of a lock.
pub fn of_lock(lock: &LockInfo) -> Transaction {
    Transaction {
        start_ts: lock.lock_version,
        // A slice would keep the whole response in memory.
        primary: Bytes::copy_from_slice(&lock.primary_lock),
    }
}

/// Lets a read ignore the locks of a transaction, or tells the store that its status has been verified.
pub fn mark_resolved(context: &mut Context, transaction: Transaction) {
    context.resolved_locks.push(transaction.start_ts);
    context.transactions.push(transaction);
}

/// Returns whether a request that names `start_ts` means the locks with this primary key. TiKV's clients
/// cannot name one, and mean all of them.
pub fn is_meant(context: &Context, start_ts: u64, primary: &[u8]) -> bool {
    let listed = context.transactions.iter();
    let mut named = listed.filter(|one| one.start_ts == start_ts).peekable();
    named.peek().is_none() || named.any(|one| one.primary == primary)
}

/// Returns whether a lock is among the `resolved_locks` of a request.
pub fn is_resolved(context: &Context, start_ts: u64, primary: &[u8]) -> bool {
    context.resolved_locks.contains(&start_ts) && is_meant(context, start_ts, primary)
}
