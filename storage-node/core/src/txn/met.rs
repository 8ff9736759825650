//! The locks of one region that wait for the store's own lock resolver.
//!
//! A lock is queued in two cases: a response has reported an async-commit lock, which some clients
//! never resolve, or a command has deferred a lock that the client would resolve wrongly
//! ([`crate::txn::commands::resolve_lock`]). The server polls the queue and makes one attempt for
//! each lock. A lock that survives the attempt is queued again when the next response reports it.
//!
//! At most [`QUEUED_MAX`] transactions are queued; further ones are ignored.

use super::errors::lock_info;
use super::history::{History, shown};
use super::keys;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use yadkv_engine::{Engine, Error};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::key_error;
use yadkv_proto::kvrpcpb::{Context, LockInfo};
use yadkv_proto::storagepb::LockRecord;
use yadkv_proto::time::Moment;

const MET_MAX: usize = 256;
/// The delay before a reported lock is due. Its own client usually commits it meanwhile.
const PATIENCE: Duration = Duration::from_millis(300);

/// A lock that a client wants resolved, and that cannot safely be resolved as the client says.
#[derive(Clone, Debug, PartialEq)]
pub struct Deferred {
    /// The stored key.
    pub key: Bytes,
    /// The lock's transaction.
    pub start_ts: u64,
}

/// A lock for the store's lock resolver.
#[derive(Clone, Debug, PartialEq)]
pub struct Unsettled {
    /// The lock without its secondaries. Its TTL is 0 if a client has declared it expired.
    pub lock: LockInfo,
    /// True if the key lies in an API V2 keyspace.
    pub v2: bool,
}

impl Unsettled {
    /// Describes the lock on a stored key.
    pub(super) fn new(key: &[u8], lock: &LockRecord) -> Result<Self, Error> {
        let mut lock = lock_info(&shown(key)?, lock);
        lock.secondaries.clear();
        let v2 = keys::is_in_keyspace(key);
        Ok(Self { lock, v2 })
    }
}

struct Seen {
    /// The stored key.
    key: Bytes,
    /// True if a command waits for the lock to be resolved.
    is_deferred: bool,
    /// The time of the first poll that saw the entry.
    since: Option<Moment>,
}

/// The queued locks of a region, one per transaction.
#[derive(Default)]
pub struct Met {
    /// Lets pollers skip the mutex while the queue is empty.
    any: AtomicBool,
    seen: Mutex<BTreeMap<u64, Seen>>,
}

impl Met {
    fn seen(&self) -> MutexGuard<'_, BTreeMap<u64, Seen>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the queue may be non-empty.
    pub fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Notes the locks that an answer tells of, if they may have committed their transaction.
    pub fn note_all(&self, context: Option<&Context>, answer: &StoreResponse) {
        let note = |lock: &LockInfo| {
            if lock.use_async_commit
                && let Ok(key) = keys::stored(context, &lock.key)
            {
                self.note(key, lock.lock_version, false);
            }
        };
        if let StoreResponse::KvCheckTxnStatus(answer) = answer {
            answer.lock_info.iter().for_each(|lock| note(lock));
        }
        key_error::visit(answer, &mut |error| {
            error.locked.iter().for_each(|lock| note(lock));
        });
    }

    /// Queues locks that are due at the next poll, whatever their TTL.
    pub fn note_deferred(&self, locks: &[Deferred]) {
        for lock in locks {
            self.note(lock.key.clone(), lock.start_ts, true);
        }
    }

    fn note(&self, key: Bytes, start_ts: u64, is_deferred: bool) {
        let mut seen = self.seen();
        let is_wanted = match seen.get(&start_ts) {
            Some(queued) => is_deferred && !queued.is_deferred,
            None => seen.len() < MET_MAX,
        };
        if is_wanted {
            let queued = Seen {
                key,
                is_deferred,
                since: None,
            };
            seen.insert(start_ts, queued);
            self.any.store(true, Ordering::Relaxed);
        }
    }

    /// Takes the due locks out of the queue, and returns those that still exist.
    pub fn left(&self, now: Moment, engine: &dyn Engine) -> Result<Vec<Unsettled>, Error> {
        if !self.any() {
            return Ok(Vec::new());
        }
        let mut seen = self.seen();
        let is_due = |_: &u64, one: &mut Seen| {
            let since = *one.since.get_or_insert(now);
            one.is_deferred || since.after(PATIENCE) <= now
        };
        let due: Vec<_> = seen.extract_if(.., is_due).collect();
        self.any.store(!seen.is_empty(), Ordering::Relaxed);
        drop(seen);
        let mut left = Vec::new();
        if !due.is_empty() {
            let snapshot = engine.snapshot();
            for (start_ts, one) in due {
                let stored = History::new(&*snapshot, &one.key).lock()?;
                if let Some(mut lock) = stored.filter(|lock| lock.start_ts == start_ts) {
                    if one.is_deferred {
                        lock.ttl_ms = 0;
                    }
                    left.push(Unsettled::new(&one.key, &lock)?);
                }
            }
        }
        Ok(left)
    }
}

impl fmt::Debug for Met {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ResolverQueue({})", self.seen().len())
    }
}
