//! Escalation: after a conflict, `run` locks the contended keys before it runs the work again.
//!
//! An optimistic retry competes with every newcomer again, so on a hot key it can lose for ever. Pessimistic locks are
//! granted to the oldest waiter instead, and a small transaction whose keys stay the same needs two attempts:
//!
//! | attempt | step |
//! |---|---|
//! | 1 | It starts at 10, reads `a` and `b`, and writes both. Its prewrite meets a commit or a live lock on `b`. |
//! | 2 | It starts at 20, and locks `a` and then `b`. The holders before it commit at 21 and 24. |
//! | | It takes its snapshot at 25, runs the work, and commits. |
//!
//! The snapshot is taken after the last lock, so it has the latest value of each locked key, and is consistent with
//! the keys that are not locked. All escalations lock in key order, so they cannot deadlock with each other.

use super::pessimistic::LockValue;
use super::snapshot::Snapshot;
use super::transaction::Origin;
use super::{Isolation, Shared, Transaction, TransactionError, TransactionResult};
use crate::error::Error;
use crate::planted::{self, Planted};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};

/// Each lock takes a Raft round, and most conflicts come from one key. Of a larger write set, the second attempt
/// therefore locks only the key of the conflict.
const SECOND_ATTEMPT_KEYS_MAX: usize = 16;
/// Later attempts lock the write set and a serializable transaction's read keys, each if it has at most this many.
const KEYS_MAX: usize = 1024;
/// The number of conflicts whose keys are remembered.
const CONFLICTS_MAX: usize = 64;

/// The keys that an escalation may lock. A store's refusal narrows it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    AllKeys,
    WrittenKeys,
    Nothing,
}

/// What the earlier attempts of one call have taught. All keys are wire keys.
pub(super) struct Escalation {
    scope: Scope,
    /// The write set of the last attempt that has reached its commit.
    written: Vec<Bytes>,
    /// The keys that it would have validated.
    read: Vec<Bytes>,
    /// The keys of the conflicts, oldest first. A serializable transaction may only have read them.
    conflicts: VecDeque<Bytes>,
}

impl Escalation {
    pub(super) fn new(is_enabled: bool) -> Self {
        let is_enabled = is_enabled && !planted::is(Planted::NeverEscalates);
        Self {
            scope: if is_enabled {
                Scope::AllKeys
            } else {
                Scope::Nothing
            },
            written: Vec::new(),
            read: Vec::new(),
            conflicts: VecDeque::new(),
        }
    }

    /// Returns whether the next attempt locks keys.
    pub(super) fn is_due(&self) -> bool {
        self.scope != Scope::Nothing && !self.conflicts.is_empty()
    }

    /// Returns whether the next attempt should give way to a live lock, because the one after it can queue.
    pub(super) fn yields(&self) -> bool {
        self.scope != Scope::Nothing && self.conflicts.is_empty()
    }

    /// Remembers the keys of an attempt that is about to commit.
    pub(super) fn on_commit(&mut self, transaction: &Transaction) {
        let inner = &*transaction.inner;
        if self.is_due() {
            self.written = inner.writes.lock().keys_up_to(KEYS_MAX);
            if inner.mode.isolation == Isolation::Serializable {
                self.read = inner.reads.lock().keys_up_to(KEYS_MAX);
            }
        } else if self.yields() {
            self.written = inner.writes.lock().keys_up_to(SECOND_ATTEMPT_KEYS_MAX);
        }
    }

    pub(super) fn on_conflict(&mut self, shared: &Shared, user_key: &[u8]) {
        let key = shared.router.keyspace.wire_key(user_key);
        if !self.conflicts.contains(&key) {
            if self.conflicts.len() == CONFLICTS_MAX {
                self.conflicts.pop_front();
            }
            self.conflicts.push_back(key);
        }
    }

    /// Locks the keys in a new transaction, and then takes its snapshot. Returns false if a lock is refused,
    /// which ends the transaction and narrows the escalation.
    pub(super) async fn prepare(&mut self, transaction: &Transaction) -> TransactionResult<bool> {
        let inner = &*transaction.inner;
        let fetched = Origin::fetch(&inner.shared).await?;
        let origin = *inner.origin.get_or_init(|| fetched);
        let mut keys = BTreeSet::from_iter(self.written.iter().cloned());
        if self.scope == Scope::AllKeys {
            keys.extend(self.read.iter().chain(&self.conflicts).cloned());
        }
        for key in keys {
            match transaction.lock_wire_key(&key, LockValue::Omitted).await {
                Ok(_) => inner.locks.lock().unrequested.insert(key),
                // The principal may only read the key, or its keyspace is full. The work itself may still succeed.
                Err(TransactionError::Client(Error::Refused { .. })) => {
                    self.scope = match self.scope {
                        Scope::AllKeys => Scope::WrittenKeys,
                        Scope::WrittenKeys | Scope::Nothing => Scope::Nothing,
                    };
                    return Ok(false);
                }
                Err(error) => return Err(error),
            };
        }
        let timestamp = if planted::is(Planted::LockedReadsMixSnapshots) {
            origin.timestamp
        } else {
            inner.shared.tso.timestamp().await?
        };
        inner.snapshot.get_or_init(|| {
            Snapshot::new(inner.shared.clone(), timestamp, inner.mode.lock_deadline)
        });
        Ok(true)
    }
}
