//! The locks of one region that wait for the store's own lock resolver.
//!
//! A lock is queued in two cases: a response has reported an async-commit lock, which some clients
//! never resolve, or a command has deferred a lock that the client would resolve wrongly
//! ([`crate::txn::commands::resolve_lock`]). The server polls the queue and makes one attempt for
//! each lock. A lock that survives the attempt is queued again when the next response reports it.
//!
//! At most [`QUEUED_MAX`] transactions are queued; further ones are ignored.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

const QUEUED_MAX: usize = 256;
/// The delay before a reported lock is due. Its own client usually commits it meanwhile.
const GRACE_PERIOD: Duration = Duration::from_millis(300);

/// A lock that a client wants resolved, and that cannot safely be resolved as the client says.
#[derive(Clone, Debug, PartialEq)]
pub struct DeferredLock {
    /// The stored key.
    pub key: Bytes,
    /// The lock's transaction.
    pub start_ts: Ts,
}

pub(crate) struct QueuedLock {
    /// The stored key.
    pub(crate) key: Bytes,
    /// True if a command waits for the lock to be resolved.
    pub(crate) is_deferred: bool,
    /// The time of the first poll that saw the entry.
    since: Option<Moment>,
}

/// The queued locks of a region, one per transaction.
#[derive(Default)]
pub struct ResolverQueue {
    /// Lets pollers skip the mutex while the queue is empty.
    has_locks: AtomicBool,
    locks: Mutex<BTreeMap<Ts, QueuedLock>>,
}

impl ResolverQueue {
    fn locks(&self) -> MutexGuard<'_, BTreeMap<Ts, QueuedLock>> {
        self.locks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the queue may be non-empty.
    pub fn has_locks(&self) -> bool {
        self.has_locks.load(Ordering::Relaxed)
    }

    /// Queues a lock that is due after [`GRACE_PERIOD`].
    pub(crate) fn push_reported(&self, key: Bytes, start_ts: Ts) {
        self.push(key, start_ts, false);
    }

    /// Queues locks that are due at the next poll, whatever their TTL.
    pub fn push_deferred(&self, locks: &[DeferredLock]) {
        for lock in locks {
            self.push(lock.key.clone(), lock.start_ts, true);
        }
    }

    fn push(&self, key: Bytes, start_ts: Ts, is_deferred: bool) {
        let mut locks = self.locks();
        let is_wanted = match locks.get(&start_ts) {
            Some(queued) => is_deferred && !queued.is_deferred,
            None => locks.len() < QUEUED_MAX,
        };
        if is_wanted {
            let queued = QueuedLock {
                key,
                is_deferred,
                since: None,
            };
            locks.insert(start_ts, queued);
            self.has_locks.store(true, Ordering::Relaxed);
        }
    }

    /// Removes the due entries and returns each with its `start_ts`.
    pub(crate) fn take_due(&self, now: Moment) -> Vec<(Ts, QueuedLock)> {
        if !self.has_locks() {
            return Vec::new();
        }
        let mut locks = self.locks();
        let is_due = |_: &Ts, one: &mut QueuedLock| {
            let since = *one.since.get_or_insert(now);
            one.is_deferred || since.after(GRACE_PERIOD) <= now
        };
        let due: Vec<_> = locks.extract_if(.., is_due).collect();
        self.has_locks.store(!locks.is_empty(), Ordering::Relaxed);
        due
    }
}

impl fmt::Debug for ResolverQueue {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ResolverQueue({})", self.locks().len())
    }
}
