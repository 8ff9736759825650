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
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use yadkv_proto::id::Term;
use yadkv_proto::storagepb::LockRecord;

/// In-memory locks by stored key. Each commits no earlier than its `min_commit_ts`.
pub type Coming = BTreeMap<Bytes, LockRecord>;

/// Orders the reads of a region against its 1PC and async-commit prewrites.
#[derive(Default)]
pub struct Horizon {
    /// The highest timestamp of any read.
    mark: AtomicU64,
    /// The term in which `max_ts` was synced with PD.
    synced: AtomicU64,
    /// The number of in-memory locks. Readers skip the mutex while it is 0.
    count: AtomicUsize,
    coming: Mutex<Coming>,
}

/// Holds the in-memory locks of a prewrite until it is dropped.
pub struct Entered {
    horizon: Arc<Horizon>,
    keys: Vec<Bytes>,
    /// The lowest timestamp at which the transaction may commit.
    pub commit_ts: u64,
}

impl Horizon {
    fn table(&self) -> MutexGuard<'_, Coming> {
        self.coming.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether commit timestamps may be derived from `max_ts` in `term`.
    pub fn is_synced(&self, term: Term) -> bool {
        planted::is(Planted::MarkNotSynced) || self.synced.load(Ordering::SeqCst) == term.0
    }

    /// Syncs `max_ts` with a TSO timestamp that was requested in `term`, under the current key
    /// range.
    pub fn sync(&self, term: Term, ts: u64) {
        self.mark.fetch_max(ts, Ordering::SeqCst);
        self.synced.fetch_max(term.0, Ordering::SeqCst);
    }

    /// Copies the state of a previous key range. Only an injected bug does this.
    pub(crate) fn keep(&self, before: &Self) {
        let term = before.synced.load(Ordering::SeqCst);
        self.sync(Term(term), before.mark.load(Ordering::SeqCst));
    }

    /// Raises `max_ts` and returns whether there are in-memory locks.
    pub fn raise(&self, ts: u64) -> bool {
        // Most reads need no update. Skipping the write keeps the cache line shared between CPUs.
        if self.mark.load(Ordering::SeqCst) < ts {
            self.mark.fetch_max(ts, Ordering::SeqCst);
        }
        self.count.load(Ordering::SeqCst) > 0 && !planted::is(Planted::ComingUnseen)
    }

    /// Raises `max_ts` and returns the in-memory locks that block a read at `ts`.
    pub fn show(&self, ts: u64) -> Coming {
        if !self.raise(ts) {
            return Coming::new();
        }
        let table = self.table();
        let by_then = table.iter().filter(|(_, lock)| lock.min_commit_ts <= ts);
        by_then
            .map(|(key, lock)| (key.clone(), lock.clone()))
            .collect()
    }

    /// Raises `max_ts` and returns whether an in-memory lock blocks a read of `key` at `ts`.
    pub fn hides(&self, key: &[u8], ts: u64) -> bool {
        self.raise(ts)
            && self
                .table()
                .get(key)
                .is_some_and(|lock| lock.min_commit_ts <= ts)
    }

    /// Raises `max_ts` and returns whether no in-memory lock can commit at or below `ts`.
    pub fn is_clear(&self, ts: u64) -> bool {
        !self.raise(ts) || self.table().values().all(|lock| lock.min_commit_ts > ts)
    }

    // ANCHOR: enter
    /// Locks `keys` in memory and raises the lock's `min_commit_ts` above `max_ts` and `start_ts`.
    pub fn enter(self: &Arc<Self>, keys: Vec<Bytes>, mut lock: LockRecord) -> Entered {
        let mut table = self.table();
        self.count.fetch_add(keys.len(), Ordering::SeqCst);
        let seen = self.mark.load(Ordering::SeqCst).max(lock.start_ts);
        lock.min_commit_ts = seen.saturating_add(1).max(lock.min_commit_ts);
        let commit_ts = lock.min_commit_ts;
        for key in &keys {
            let other = table.insert(key.clone(), lock.clone());
            debug_assert!(other.is_none(), "latches are held");
        }
        drop(table);
        Entered {
            horizon: self.clone(),
            keys,
            commit_ts,
        }
    }
    // ANCHOR_END: enter
}

impl Drop for Entered {
    fn drop(&mut self) {
        let mut table = self.horizon.table();
        for key in &self.keys {
            table.remove(key);
        }
        self.horizon
            .count
            .fetch_sub(self.keys.len(), Ordering::SeqCst);
    }
}

impl fmt::Debug for Horizon {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mark, keys) = (&self.mark, self.count.load(Ordering::SeqCst));
        write!(
            formatter,
            "ConcurrencyManager(max_ts {mark:?}, {keys} locks)"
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
    fn a_commit_is_later_than_what_was_read_and_seen_by_what_comes_after() {
        let horizon = Arc::new(Horizon::default());
        let key = Bytes::from("k");
        assert!(!horizon.hides(&key, 20));
        let entered = horizon.enter(vec![key.clone()], lock(10, 0));
        assert_eq!(entered.commit_ts, 21);
        assert!(!horizon.hides(&key, 20) && horizon.hides(&key, 21) && !horizon.hides(b"j", 21));
        assert!(horizon.show(20).is_empty() && horizon.is_clear(20));
        assert_eq!(horizon.show(30).get(&key), Some(&lock(10, 21)));
        assert!(!horizon.is_clear(21));
        drop(entered);
        assert!(horizon.show(30).is_empty() && horizon.is_clear(30));
        assert_eq!(horizon.enter(vec![key.clone()], lock(10, 40)).commit_ts, 40);
        assert_eq!(horizon.enter(vec![key], lock(50, 40)).commit_ts, 51);
    }

    #[test]
    fn the_mark_counts_for_the_term_in_which_the_time_was_asked_for() {
        let horizon = Arc::new(Horizon::default());
        assert!(!horizon.is_synced(Term(6)));
        horizon.sync(Term(6), 100);
        assert!(horizon.is_synced(Term(6)) && !horizon.is_synced(Term(7)));
        assert_eq!(horizon.enter(Vec::new(), lock(10, 0)).commit_ts, 101);
    }
}
