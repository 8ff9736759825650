//! The lock resolver: looks up the status of the transaction that holds a lock, and removes the lock if that transaction has ended.
//!
//! The status comes from the transaction's primary key. If the transaction is alive, a reader pushes its `min_commit_ts` and reads
//! past the lock, and a writer waits. An async-commit primary lock is handled by [`super::settle`].
//!
//! A pessimistic lock proves nothing about its transaction, because client-go may have chosen another primary since it took the lock.
//! Such a lock is rolled back alone, and the status of the key that it names is never cached.

use super::Shared;
use super::settle::Settled;
use crate::error::Result;
use crate::planted::{self, Planted};
use crate::routing::budget::{Budget, Trouble, Wait};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::kvrpcpb::{
    Action, CheckTxnStatusRequest, CheckTxnStatusResponse, Context, LockInfo, Op,
    PessimisticRollbackRequest, PessimisticRollbackResponse, ResolveLockRequest,
    ResolveLockResponse,
};

/// Transactions whose status is cached. A smaller cache asks the same primary again for each of its locks.
const FATES_MAX: usize = 4096;
/// A transaction with more keys has all its locks in a region resolved by one request.
pub(super) const SMALL: u64 = 16;
const LOGICAL_BITS: u32 = 18;
/// A transaction with locks lives an hour at most, because it holds back GC.
const LIFE_MAX_MS: u64 = 3_600_000;

/// Commit timestamps of ended transactions by `start_ts`; 0 means rolled back.
#[derive(Default)]
pub(super) struct Fates(Mutex<BTreeMap<u64, u64>>);

impl Fates {
    fn note(&self, start: u64, commit: u64) {
        let mut fates = self.0.lock();
        fates.insert(start, commit);
        if fates.len() > FATES_MAX {
            // The oldest transaction is the least likely to be encountered again.
            fates.pop_first();
        }
    }
}

/// The party on whose behalf a lock is resolved.
#[derive(Clone, Copy)]
pub(super) enum Caller {
    /// A transaction that reads at this timestamp, or writes (0).
    Transaction(u64),
    /// A store, which wants all of the transaction's locks in the region resolved. A TTL of 0 in its lock means that a client has
    /// declared the transaction expired.
    Store,
}

/// A transaction's status according to its primary key.
enum Status {
    /// The commit timestamp, or 0 if the transaction was rolled back.
    Ended(u64),
    /// The transaction may still be running.
    Lives(Met),
    /// The primary lock uses async commit, so the secondary locks decide.
    ByLocks(Box<LockInfo>),
}

fn is_over(lock: &LockInfo, now: u64) -> bool {
    now == u64::MAX
        || (lock.lock_version >> LOGICAL_BITS).saturating_add(lock.lock_ttl) < now >> LOGICAL_BITS
}

fn is_pessimistic(lock: &LockInfo) -> bool {
    lock.lock_type() == Op::PessimisticLock && !planted::is(Planted::PessimisticLockDecides)
}

/// The result of an attempt to resolve a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Met {
    Gone,
    /// The transaction will commit above the reader's timestamp, so the reader may ignore the lock.
    Later,
    /// The transaction may still be running, so the caller must wait.
    Lives,
}

impl Shared {
    /// Makes one attempt to resolve a lock.
    pub(super) async fn meet(
        self: &Arc<Self>,
        budget: &mut Budget,
        lock: &LockInfo,
        caller: Caller,
    ) -> Result<Met> {
        let known = self.fates.0.lock().get(&lock.lock_version).copied();
        let commit = match known {
            Some(commit) => commit,
            None => match self.ask(budget, lock, caller).await? {
                Ok(commit) => commit,
                Err(met) => return Ok(met),
            },
        };
        let keys = match lock.txn_size > SMALL || matches!(caller, Caller::Store) {
            true => Vec::new(),
            false => vec![lock.key.clone()],
        };
        if is_pessimistic(lock) {
            self.roll_back_pessimistic(budget, lock, keys).await?;
        } else {
            self.fates.note(lock.lock_version, commit);
            // It makes no difference if another resolver removed the lock first.
            self.end(budget, lock, keys, commit).await?;
        }
        Ok(Met::Gone)
    }

    /// Removes a pessimistic lock, or without keys all such locks in its region. Locks that the transaction has taken since stay.
    async fn roll_back_pessimistic(
        &self,
        budget: &mut Budget,
        lock: &LockInfo,
        keys: Vec<Bytes>,
    ) -> Result<()> {
        let request = |context| PessimisticRollbackRequest {
            context: Some(context),
            start_version: lock.lock_version,
            for_update_ts: lock.lock_for_update_ts,
            keys: keys.clone(),
        };
        let sent = self.point(budget, &lock.key, |context| request(context).into());
        let response: PessimisticRollbackResponse = sent.await?;
        match response.errors.first() {
            Some(error) => Err(budget.refused(format!("a lock cannot be rolled back: {error:?}"))),
            None => Ok(()),
        }
    }

    async fn holds(&self, budget: &mut Budget, lock: &LockInfo) -> Result<bool> {
        let present = self.lock_at(budget, &lock.key).await?;
        Ok(present.is_some_and(|present| present.lock_version == lock.lock_version))
    }

    /// Commits or rolls back the transaction's locks on `keys`, or in the whole region if there are
    /// none.
    ///
    /// Returns false if the store rejects the status and the lock is already gone. A slow resolver
    /// can get a wrong status after GC has removed the primary's records.
    pub(super) async fn end(
        &self,
        budget: &mut Budget,
        lock: &LockInfo,
        keys: Vec<Bytes>,
        commit: u64,
    ) -> Result<bool> {
        let make = |context| resolving(context, keys.clone(), lock.lock_version, commit);
        let response: ResolveLockResponse = self.point(budget, &lock.key, make).await?;
        let Some(error) = response.error else {
            return Ok(true);
        };
        match self.holds(budget, lock).await {
            Ok(false) => Ok(false),
            _ => Err(budget.refused(format!("cannot resolve a lock: {error:?}"))),
        }
    }

    /// Returns the commit timestamp (0 if rolled back), or the resolution for a live transaction.
    async fn ask(
        self: &Arc<Self>,
        budget: &mut Budget,
        lock: &LockInfo,
        caller: Caller,
    ) -> Result<std::result::Result<u64, Met>> {
        let mut now = self.tso.timestamp().await?.version();
        if (now - lock.lock_version.min(now)) >> LOGICAL_BITS > LIFE_MAX_MS {
            // The transaction has expired regardless of its heartbeats.
            now = u64::MAX;
        }
        let (reads, is_declared_expired) = match caller {
            Caller::Transaction(reads) => (reads, false),
            Caller::Store => (0, lock.lock_ttl == 0),
        };
        let status = match self.status(budget, lock, (reads, now), false).await? {
            Status::ByLocks(primary) => {
                let has_expired = is_declared_expired
                    || is_over(&primary, now)
                    || planted::is(Planted::AsyncCommitDecidedEarly);
                match self.settle(budget, &primary, has_expired).await? {
                    Settled::Ended(commit) => Status::Ended(commit),
                    Settled::Open => Status::Lives(Met::Lives),
                    Settled::InTwo => self.status(budget, lock, (reads, now), true).await?,
                }
            }
            status => status,
        };
        Ok(match status {
            Status::Ended(commit) => Ok(commit),
            Status::Lives(met) => Err(met),
            Status::ByLocks(_) => Err(Met::Lives),
        })
    }

    /// Sends `CheckTxnStatus` to the primary. `force_2pc` treats an async-commit lock as a 2PC
    /// lock.
    async fn status(
        &self,
        budget: &mut Budget,
        lock: &LockInfo,
        (reads, now): (u64, u64),
        in_two: bool,
    ) -> Result<Status> {
        let request = |context| CheckTxnStatusRequest {
            context: Some(context),
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            caller_start_ts: reads,
            current_ts: now,
            // The primary's prewrite may still be in flight.
            rollback_if_not_exist: is_over(lock, now),
            force_sync_commit: in_two,
            resolving_pessimistic_lock: is_pessimistic(lock),
            verify_is_primary: true,
            ..Default::default()
        };
        let response: CheckTxnStatusResponse = self
            .point(budget, &lock.primary_lock, |context| {
                request(context).into()
            })
            .await?;
        let action = response.action();
        if let Some(error) = response.error {
            return match error.txn_not_found {
                Some(_) => Ok(Status::Lives(Met::Lives)),
                // The transaction has another primary by now, so it has abandoned this lock.
                None if error.primary_mismatch.is_some() && is_pessimistic(lock) => {
                    Ok(Status::Ended(0))
                }
                None => {
                    Err(budget.refused(format!("cannot check a transaction's status: {error:?}")))
                }
            };
        }
        Ok(match response.lock_info {
            Some(primary) if primary.use_async_commit && !in_two => Status::ByLocks(primary),
            Some(_) if action == Action::MinCommitTsPushed && reads != 0 => {
                Status::Lives(Met::Later)
            }
            Some(_) => Status::Lives(Met::Lives),
            None => Status::Ended(response.commit_version),
        })
    }

    /// Tries to resolve a lock, and backs off if its transaction is alive.
    pub(super) async fn pass(
        self: &Arc<Self>,
        budget: &mut Budget,
        lock: &LockInfo,
        reads: u64,
    ) -> Result<Met> {
        let met = self.meet(budget, lock, Caller::Transaction(reads)).await?;
        if met == Met::Lives {
            let text = format!(
                "transaction {} of another client holds key {:?}",
                lock.lock_version,
                self.shown(lock.key.clone())
            );
            budget.pause(Trouble::not_done(Wait::Grow, text)).await?;
        }
        Ok(met)
    }
}

/// Builds a `ResolveLock` request.
pub(super) fn resolving(
    mut context: Box<Context>,
    keys: Vec<Bytes>,
    start_version: u64,
    commit_version: u64,
) -> StoreRequest {
    // Tells the store that the status is verified, so that it does not look it up again.
    context.resolved_locks = vec![start_version];
    ResolveLockRequest {
        context: Some(context),
        start_version,
        commit_version,
        keys,
        ..Default::default()
    }
    .into()
}
