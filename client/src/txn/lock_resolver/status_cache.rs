//! The outcomes of the transactions that a client has resolved.

use crate::planted::{self, Planted};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use yadkv_proto::kvrpcpb::LockInfo;

/// The number of cached transactions. A smaller cache asks the same primary again for each of its locks.
const TRANSACTIONS_MAX: usize = 4096;
/// A transaction with a longer primary key is not cached, which bounds the cache's memory.
const PRIMARY_BYTES_MAX: usize = 1024;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    start_ts: u64,
    /// With its keyspace prefix, because a store's resolver serves all keyspaces.
    primary: Bytes,
}

impl Key {
    fn of(lock: &LockInfo) -> Self {
        let primary = if planted::is(Planted::StatusSharedByTimestamp) {
            Bytes::new()
        } else {
            // A slice would keep the whole response in memory.
            Bytes::copy_from_slice(&lock.primary_lock)
        };
        Self {
            start_ts: lock.lock_version,
            primary,
        }
    }
}

/// The commit timestamps of ended transactions, in which 0 means rolled back.
#[derive(Default)]
pub(in crate::txn) struct StatusCache(Mutex<BTreeMap<Key, u64>>);

impl StatusCache {
    pub(super) fn get(&self, lock: &LockInfo) -> Option<u64> {
        self.0.lock().get(&Key::of(lock)).copied()
    }

    pub(super) fn insert(&self, lock: &LockInfo, commit_ts: u64) {
        if lock.primary_lock.len() > PRIMARY_BYTES_MAX {
            return;
        }
        let mut statuses = self.0.lock();
        statuses.insert(Key::of(lock), commit_ts);
        if statuses.len() > TRANSACTIONS_MAX {
            // The oldest transaction is the least likely to be encountered again.
            statuses.pop_first();
        }
    }
}
