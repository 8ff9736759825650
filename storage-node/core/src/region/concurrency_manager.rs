//! Per-region `max_ts` and in-memory lock table, like TiKV's concurrency manager.
//!
//! One-phase commit (1PC) and async commit fetch no commit timestamp from PD. They use at least
//! `max_ts + 1`, so that no earlier read is invalidated. Readers and writers take these steps in
//! order:
//!
//! ```text
//! reader   raise max_ts, check the in-memory locks, read the engine
//! writer   lock in memory, load max_ts, propose and apply, unlock
//! ```
//!
//! If the reader raises `max_ts` before the writer loads it, the commit is above the read.
//! Otherwise the reader finds the in-memory lock or, once that is released, the write in the
//! engine.
//!
//! `max_ts` does not cover reads that earlier leaders or merged regions served. A TSO timestamp
//! requested in the current term and key range is above all of them, so a leader must
//! [`ConcurrencyManager::sync`] with one first.

use crate::planted::{self, Planted};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use yadkv_proto::id::Term;
use yadkv_proto::storagepb::LockRecord;
use yadkv_proto::ts::{AtomicTs, Ts};

/// In-memory locks by stored key. Each commits no earlier than its `min_commit_ts`.
pub type MemoryLocks = BTreeMap<Bytes, LockRecord>;

/// Orders the reads of a region against its 1PC and async-commit prewrites.
#[derive(Default)]
pub struct ConcurrencyManager {
    /// The highest timestamp of any read.
    max_ts: AtomicTs,
    /// The term in which `max_ts` was synced with PD.
    synced_term: AtomicU64,
    /// True once a read without a timestamp has met a value that expires.
    is_read_as_clock: AtomicBool,
    /// The number of in-memory locks. Readers skip the mutex while it is 0.
    count: AtomicUsize,
    locks: Mutex<MemoryLocks>,
}

/// Holds the in-memory locks of a prewrite until it is dropped.
pub struct MemoryLockGuard {
    manager: Arc<ConcurrencyManager>,
    keys: Vec<Bytes>,
    /// The lowest timestamp at which the transaction may commit.
    pub commit_ts: Ts,
}

impl ConcurrencyManager {
    fn table(&self) -> MutexGuard<'_, MemoryLocks> {
        self.locks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether commit timestamps may be derived from `max_ts` in `term`.
    pub fn is_synced(&self, term: Term) -> bool {
        planted::is(Planted::MaxTsNotSynced) || self.synced_term.load(Ordering::SeqCst) == term.0
    }

    /// Syncs `max_ts` with a TSO timestamp that was requested in `term`, under the current key
    /// range.
    pub fn sync(&self, term: Term, ts: Ts) {
        self.max_ts.fetch_max(ts, Ordering::SeqCst);
        // The term comes second, because it permits the use of `max_ts`.
        self.synced_term.fetch_max(term.0, Ordering::SeqCst);
    }

    /// Returns `max_ts` if it is synced. Otherwise the next read without a timestamp has it synced first.
    pub fn time_for_expiry(&self, term: Term) -> Option<Ts> {
        if self.is_synced(term) {
            return Some(self.max_ts.load(Ordering::SeqCst));
        }
        self.is_read_as_clock.store(true, Ordering::SeqCst);
        None
    }

    /// Returns whether reads without a timestamp need a synced `max_ts`. Until then, they do not depend on PD.
    pub fn is_read_as_clock(&self) -> bool {
        self.is_read_as_clock.load(Ordering::SeqCst)
    }

    /// Copies the state of a previous key range. Only an injected bug does this.
    pub(crate) fn inherit(&self, before: &Self) {
        let term = before.synced_term.load(Ordering::SeqCst);
        self.sync(Term(term), before.max_ts.load(Ordering::SeqCst));
    }

    /// Raises `max_ts` and returns whether there are in-memory locks.
    pub fn update_max_ts(&self, ts: Ts) -> bool {
        // Most reads need no update. Skipping the write keeps the cache line shared between CPUs.
        if self.max_ts.load(Ordering::SeqCst) < ts {
            self.max_ts.fetch_max(ts, Ordering::SeqCst);
        }
        self.count.load(Ordering::SeqCst) > 0 && !planted::is(Planted::MemoryLocksIgnored)
    }

    /// Raises `max_ts` and returns the in-memory locks that block a read at `ts`.
    pub fn check_read(&self, ts: Ts) -> MemoryLocks {
        if !self.update_max_ts(ts) {
            return MemoryLocks::new();
        }
        let table = self.table();
        let blocking = table
            .iter()
            .filter(|(_, lock)| Ts(lock.min_commit_ts) <= ts);
        blocking
            .map(|(key, lock)| (key.clone(), lock.clone()))
            .collect()
    }

    /// Raises `max_ts` and returns whether an in-memory lock blocks a read of `key` at `ts`.
    pub fn blocks_key(&self, key: &[u8], ts: Ts) -> bool {
        self.update_max_ts(ts)
            && self
                .table()
                .get(key)
                .is_some_and(|lock| Ts(lock.min_commit_ts) <= ts)
    }

    /// Raises `max_ts` and returns whether no in-memory lock can commit at or below `ts`.
    pub fn is_clear(&self, ts: Ts) -> bool {
        self.clear_up_to(ts) == ts
    }

    /// Raises `max_ts`, and returns the highest timestamp up to `ts` that [is clear](Self::is_clear).
    pub fn clear_up_to(&self, ts: Ts) -> Ts {
        if self.update_max_ts(ts) {
            self.table()
                .values()
                .fold(ts, |ts, lock| ts.min(Ts(lock.min_commit_ts).prev()))
        } else {
            ts
        }
    }

    // ANCHOR: enter
    /// Locks `keys` in memory and raises the lock's `min_commit_ts` above `max_ts` and `start_ts`.
    pub fn lock_keys(self: &Arc<Self>, keys: Vec<Bytes>, mut lock: LockRecord) -> MemoryLockGuard {
        let mut table = self.table();
        // The count rises before `max_ts` is loaded. A reader that comes too late for that load therefore
        // takes the mutex, and finds the locks.
        self.count.fetch_add(keys.len(), Ordering::SeqCst);
        let seen = self.max_ts.load(Ordering::SeqCst).max(Ts(lock.start_ts));
        lock.min_commit_ts = seen.next().max(Ts(lock.min_commit_ts)).0;
        let commit_ts = Ts(lock.min_commit_ts);
        for key in &keys {
            let other = table.insert(key.clone(), lock.clone());
            debug_assert!(other.is_none(), "latches are held");
        }
        drop(table);
        MemoryLockGuard {
            manager: self.clone(),
            keys,
            commit_ts,
        }
    }
    // ANCHOR_END: enter
}

impl MemoryLockGuard {
    pub fn keys(&self) -> &[Bytes] {
        &self.keys
    }
}

impl Drop for MemoryLockGuard {
    fn drop(&mut self) {
        let mut table = self.manager.table();
        for key in &self.keys {
            table.remove(key);
        }
        self.manager
            .count
            .fetch_sub(self.keys.len(), Ordering::SeqCst);
    }
}

impl fmt::Debug for ConcurrencyManager {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let max_ts = &self.max_ts;
        let keys = self.count.load(Ordering::SeqCst);
        write!(
            formatter,
            "ConcurrencyManager(max_ts {max_ts:?}, {keys} locks)"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(start_ts: u64, min_commit_ts: u64) -> LockRecord {
        LockRecord {
            start_ts,
            min_commit_ts,
            ..LockRecord::default()
        }
    }

    #[test]
    fn commit_is_above_earlier_reads_and_blocks_later_ones() {
        let manager = Arc::new(ConcurrencyManager::default());
        let key = Bytes::from("k");
        assert!(!manager.blocks_key(&key, Ts(20)));
        let guard = manager.lock_keys(vec![key.clone()], lock(10, 0));
        assert_eq!(guard.commit_ts, Ts(21));
        assert!(
            !manager.blocks_key(&key, Ts(20))
                && manager.blocks_key(&key, Ts(21))
                && !manager.blocks_key(b"j", Ts(21))
        );
        assert!(manager.check_read(Ts(20)).is_empty() && manager.is_clear(Ts(20)));
        assert_eq!(manager.check_read(Ts(30)).get(&key), Some(&lock(10, 21)));
        assert!(!manager.is_clear(Ts(21)));
        drop(guard);
        assert!(manager.check_read(Ts(30)).is_empty() && manager.is_clear(Ts(30)));
        assert_eq!(
            manager.lock_keys(vec![key.clone()], lock(10, 40)).commit_ts,
            Ts(40)
        );
        assert_eq!(manager.lock_keys(vec![key], lock(50, 40)).commit_ts, Ts(51));
    }

    #[test]
    fn max_ts_is_synced_per_term() {
        let manager = Arc::new(ConcurrencyManager::default());
        assert!(!manager.is_synced(Term(6)));
        manager.sync(Term(6), Ts(100));
        assert!(manager.is_synced(Term(6)) && !manager.is_synced(Term(7)));
        assert_eq!(
            manager.lock_keys(Vec::new(), lock(10, 0)).commit_ts,
            Ts(101)
        );
    }
}
