//! The lock resolver: looks up the status of the transaction that holds a lock, and removes the lock if that transaction has ended.
//!
//! The status comes from the transaction's primary key. If the transaction is alive, a reader pushes its `min_commit_ts` and reads
//! past the lock, and a writer waits. An async-commit primary lock is handled by [`async_commit`].
//!
//! A pessimistic lock proves nothing about its transaction, because client-go may have chosen another primary since it took the lock.
//! Such a lock is rolled back alone, and the status of the key that it names is never cached.
//!
//! A status applies only to the locks that name the same primary key, because another client can use the same
//! start timestamp. A lock whose primary can never decide it, such as a key that is too long or one that names
//! yet another primary, is rolled back after its TTL. Otherwise it would hold back GC for ever.
//!
//! One request resolves all locks that a transaction of moderate size has in a region. For a huge transaction that would take
//! longer than a call may wait, so the caller resolves only the locks that are in its own way.
//!
//! For example, a reader at 30 meets a lock on `z`, whose transaction started at 10 with the primary `a`:
//!
//! | state of `a` | result |
//! |---|---|
//! | committed at 20 | `z` is committed at 20, and the reader sees it. |
//! | locked within its TTL | The transaction must now commit above 30, and the reader takes the older version. |
//! | locked beyond its TTL | `a` is rolled back first, so that its client can no longer commit. Then `z` is. |
//! | nothing, within the TTL of `z` | The reader waits, because the prewrite of `a` may be in flight. |
//! | nothing, beyond that TTL | `a` gets a rollback record, which stops a late prewrite. Then `z` is rolled back. |

mod async_commit;
mod decide;
mod status_cache;

pub(super) use status_cache::StatusCache;

use super::Shared;
use crate::error::{LOCKED, Result, quote};
use crate::planted::{self, Planted};
use crate::routing::retry::{Effect, RetryBudget};
use async_commit::AsyncStatus;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::key::KEY_BYTES_MAX;
use yadkv_proto::kvrpcpb::{
    Action, ApiVersion, CheckTxnStatusRequest, CheckTxnStatusResponse, Context, KeyError, LockInfo,
    Op, PessimisticRollbackRequest, PessimisticRollbackResponse, ResolveLockRequest,
    ResolveLockResponse,
};
use yadkv_proto::time::ts_elapsed;
use yadkv_proto::transaction::{self, LIFE_MAX, is_backup_overdue};
use yadkv_proto::ts::Ts;

/// The locks of a transaction with at most this many keys are resolved one by one.
const SMALL_TXN_KEYS: u64 = 16;
/// A transaction with more keys is huge. A store resolves this many in 16 Raft entries.
const MODERATE_TXN_KEYS: u64 = 4096;
const KEYSPACE_PREFIX_BYTES: usize = 4;

/// The party on whose behalf a lock is resolved.
#[derive(Clone, Copy)]
pub(super) enum Caller {
    /// A transaction that reads at this timestamp, or writes (0).
    Transaction(u64),
    /// A store, which wants all of the transaction's locks in the region resolved. A TTL of 0 in its lock means that a client has
    /// declared the transaction expired.
    #[cfg_attr(not(feature = "internal"), expect(dead_code))]
    Store,
}

/// The other locks that the caller has met together with the one that it resolves.
#[derive(Clone, Copy)]
pub(super) enum Others<'a> {
    /// The errors of the same responses, which may include that lock.
    Listed(&'a [KeyError]),
    /// The caller may meet any lock of the region next.
    #[cfg_attr(not(feature = "internal"), expect(dead_code))]
    Unknown,
}

impl Others<'_> {
    pub(super) const NONE: Self = Self::Listed(&[]);
}

/// Returns whether resolving this lock also resolves the listed [`Others`] of its transaction in its region.
pub(super) fn resolves_others(lock: &LockInfo) -> bool {
    lock.txn_size > SMALL_TXN_KEYS
}

pub(super) fn is_huge(lock: &LockInfo) -> bool {
    lock.txn_size > MODERATE_TXN_KEYS
}

/// A transaction's status according to its primary key.
enum Status {
    /// The commit timestamp, or 0 if the transaction was rolled back.
    Ended(u64),
    /// The transaction may still be running.
    Alive(Resolution),
    /// The primary lock uses async commit, so the secondary locks decide.
    AsyncCommit(Box<LockInfo>),
}

pub(super) fn has_expired(lock: &LockInfo, now: u64) -> bool {
    let expires_ms = Ts(lock.lock_version)
        .physical_ms()
        .saturating_add(lock.lock_ttl);
    now == u64::MAX || expires_ms < Ts(now).physical_ms()
}

fn is_pessimistic(lock: &LockInfo) -> bool {
    lock.lock_type() == Op::PessimisticLock && !planted::is(Planted::PessimisticLockDecides)
}

/// The result of an attempt to resolve a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resolution {
    Resolved,
    /// The transaction will commit above the reader's timestamp, so the reader may ignore the lock.
    Pushed,
    /// The transaction may still be running, so the caller must wait.
    Alive,
}

impl Shared {
    /// Makes one attempt to resolve a lock.
    pub(super) fn try_resolve<'a>(
        self: &'a Arc<Self>,
        budget: &'a mut RetryBudget,
        lock: &'a LockInfo,
        others: Others<'a>,
        caller: Caller,
    ) -> BoxFuture<'a, Result<Resolution>> {
        Box::pin(async move {
            // Only the status of an ended transaction is cached, and that never changes.
            let commit = match self.statuses.get(lock) {
                Some(commit) => commit,
                None => match self.determine_status(budget, lock, caller).await? {
                    Ok(commit) => commit,
                    Err(resolution) => return Ok(resolution),
                },
            };
            let listed = match others {
                Others::Listed(errors) if is_huge(lock) => Some(errors),
                Others::Listed(_) | Others::Unknown => None,
            };
            let covers_region = resolves_others(lock) && listed.is_none();
            let keys = if covers_region || matches!(caller, Caller::Store) {
                Vec::new()
            } else {
                vec![lock.key.clone()]
            };
            if is_pessimistic(lock) {
                self.roll_back_pessimistic(budget, lock, keys).await?;
                return Ok(Resolution::Resolved);
            }
            self.statuses.insert(lock, commit);
            // It makes no difference to the caller if another resolver removed the lock first.
            let is_accepted = self.resolve_locks(budget, lock, keys, commit).await?;
            if is_accepted && let Some(errors) = listed {
                self.resolve_listed(budget, lock, errors, commit).await?;
            }
            Ok(Resolution::Resolved)
        })
    }

    /// Commits or rolls back the other locks of a lock's transaction among these errors.
    async fn resolve_listed(
        &self,
        budget: &mut RetryBudget,
        lock: &LockInfo,
        errors: &[KeyError],
        commit: u64,
    ) -> Result<()> {
        // The status holds only for prewritten locks that name the same primary key.
        let shares_status = |other: &&LockInfo| {
            other.lock_version == lock.lock_version
                && other.primary_lock == lock.primary_lock
                && other.key != lock.key
                && !is_pessimistic(other)
        };
        let locks = errors.iter().filter_map(|error| error.locked.as_deref());
        let keys = Vec::from_iter(locks.filter(shares_status).map(|other| other.key.clone()));
        if keys.is_empty() {
            return Ok(());
        }
        let router = &self.router;
        let mut step = router.budget(budget.call, Effect::Checked).within(budget);
        let make = |context, keys| resolve_request(context, keys, lock, commit);
        let sent = router.send_all(&mut step, keys, make, &|_, _| {}).await;
        // A store that rejects the status leaves the locks. The caller meets one of them again, and then learns why.
        sent.map_err(|error| step.without_effect(error))?;
        budget.adopt(&step);
        Ok(())
    }

    /// Returns whether the client knows that a lock's transaction has ended, so that resolving it needs no wait.
    pub(super) fn has_ended(&self, lock: &LockInfo) -> bool {
        self.statuses.get(lock).is_some()
    }

    /// Removes a pessimistic lock, or without keys all such locks in its region. Locks that the transaction has taken since stay.
    async fn roll_back_pessimistic(
        &self,
        budget: &mut RetryBudget,
        lock: &LockInfo,
        keys: Vec<Bytes>,
    ) -> Result<()> {
        debug_assert_eq!(
            lock.lock_type(),
            Op::PessimisticLock,
            "a prewritten lock follows its primary"
        );
        let request = |context| PessimisticRollbackRequest {
            context: Some(verified(context, lock, &keys)),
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

    async fn is_still_locked(&self, budget: &mut RetryBudget, lock: &LockInfo) -> Result<bool> {
        let present = self.lock_at(budget, &lock.key).await?;
        Ok(present.is_some_and(|present| present.lock_version == lock.lock_version))
    }

    /// Commits or rolls back the transaction's locks on `keys`, or in the whole region if there are
    /// none.
    ///
    /// Returns false if the store rejects the status and the lock is already gone. A slow resolver
    /// can get a wrong status after GC has removed the primary's records.
    pub(super) async fn resolve_locks(
        &self,
        budget: &mut RetryBudget,
        lock: &LockInfo,
        keys: Vec<Bytes>,
        commit: u64,
    ) -> Result<bool> {
        let make = |context| resolve_request(context, keys.clone(), lock, commit);
        let response: ResolveLockResponse = self.point(budget, &lock.key, make).await?;
        let Some(error) = response.error else {
            return Ok(true);
        };
        match self.is_still_locked(budget, lock).await {
            Ok(false) => Ok(false),
            // If the look-up has failed too, the store's rejection is the more useful error.
            _ => Err(budget.refused(format!("cannot resolve a lock: {error:?}"))),
        }
    }

    /// Returns the commit timestamp (0 if rolled back), or the resolution for a live transaction.
    async fn determine_status(
        self: &Arc<Self>,
        budget: &mut RetryBudget,
        lock: &LockInfo,
        caller: Caller,
    ) -> Result<std::result::Result<u64, Resolution>> {
        // A TTL counts from a timestamp of PD, so this machine's clock must not judge it.
        let mut now = self.tso.timestamp().await?.version();
        if ts_elapsed(lock.lock_version, now) > LIFE_MAX {
            // The transaction has expired regardless of its heartbeats.
            now = u64::MAX;
        }
        let read_ts = match caller {
            Caller::Transaction(read_ts) => read_ts,
            Caller::Store => 0,
        };
        let is_declared_expired = matches!(caller, Caller::Store) && lock.lock_ttl == 0;
        let status = match self.status(budget, lock, read_ts, now, false).await? {
            Status::AsyncCommit(primary) => {
                // An async-commit lock that blocks an overdue backup is older than its snapshot.
                let is_expired = is_declared_expired
                    || (lock.use_async_commit && self.is_overdue(read_ts, now))
                    || has_expired(&primary, now)
                    || planted::is(Planted::AsyncCommitDecidedEarly);
                match self
                    .recover_async_commit(budget, &primary, is_expired)
                    .await?
                {
                    AsyncStatus::Ended(commit) => Status::Ended(commit),
                    // A lock without async commit means that the transaction has fallen back to 2PC.
                    AsyncStatus::Open
                        if self.is_overdue(read_ts, now) && !lock.use_async_commit =>
                    {
                        self.status(budget, lock, read_ts, now, true).await?
                    }
                    AsyncStatus::Open => Status::Alive(Resolution::Alive),
                    AsyncStatus::TwoPhase => self.status(budget, lock, read_ts, now, true).await?,
                }
            }
            status => status,
        };
        Ok(match status {
            Status::Ended(commit) => Ok(commit),
            Status::Alive(resolution) => Err(resolution),
            // With `force_2pc` this status does not occur, and waiting is always safe.
            Status::AsyncCommit(_) => Err(Resolution::Alive),
        })
    }

    /// Sends `CheckTxnStatus` to the primary. `force_2pc` treats an async-commit lock as a 2PC
    /// lock.
    async fn status(
        &self,
        budget: &mut RetryBudget,
        lock: &LockInfo,
        read_ts: u64,
        now: u64,
        force_2pc: bool,
    ) -> Result<Status> {
        let request = |context| CheckTxnStatusRequest {
            context: Some(context),
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            caller_start_ts: read_ts,
            current_ts: now,
            // The primary's prewrite may still be in flight.
            rollback_if_not_exist: has_expired(lock, now),
            force_sync_commit: force_2pc,
            resolving_pessimistic_lock: is_pessimistic(lock),
            // A stale lock can name a key that is a secondary by now. Rolling that back could undo
            // a part of a committed transaction.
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
            return self.status_after_error(budget, lock, read_ts, now, &error);
        }
        Ok(match response.lock_info {
            // Such a transaction can be committed while its primary is still locked.
            Some(primary) if primary.use_async_commit && !force_2pc => Status::AsyncCommit(primary),
            // A push helps only a reader. A writer needs the lock to go.
            Some(_) if action == Action::MinCommitTsPushed && read_ts != 0 => {
                Status::Alive(Resolution::Pushed)
            }
            Some(_) => Status::Alive(Resolution::Alive),
            None => Status::Ended(response.commit_version),
        })
    }

    /// Interprets the error of a `CheckTxnStatus`.
    fn status_after_error(
        &self,
        budget: &RetryBudget,
        lock: &LockInfo,
        read_ts: u64,
        now: u64,
        error: &KeyError,
    ) -> Result<Status> {
        let mismatch = error.primary_mismatch.as_ref();
        if mismatch.is_some() && is_pessimistic(lock) {
            // The transaction has another primary by now, so it has abandoned this lock.
            return Ok(Status::Ended(0));
        }
        // All prewrites of a correct client name the same primary.
        let names_another = mismatch
            .and_then(|mismatch| mismatch.lock_info.as_deref())
            .is_some_and(|other| other.lock_type() != Op::PessimisticLock);
        let is_orphan = (names_another || self.is_impossible(lock, &lock.primary_lock))
            && !planted::is(Planted::OrphanLockKept);
        if is_orphan && has_expired(lock, now) {
            return Ok(Status::Ended(0));
        }
        if !is_orphan && error.txn_not_found.is_none() {
            return Err(budget.refused(format!("cannot check a transaction's status: {error:?}")));
        }
        // The primary has not been prewritten yet, so the transaction cannot commit below the present.
        if self.is_overdue(read_ts, now) {
            return Ok(Status::Alive(Resolution::Pushed));
        }
        Ok(Status::Alive(Resolution::Alive))
    }

    /// Returns whether a lock names a key that no store accepts. TiKV's limit is a setting, so this counts
    /// only after a store has rejected the key.
    fn is_impossible(&self, lock: &LockInfo, key: &[u8]) -> bool {
        let is_v2 =
            self.router.keyspace.api_version() == ApiVersion::V2 || lock.key.starts_with(b"x\0");
        if !is_v2 {
            return key.len() > KEY_BYTES_MAX;
        }
        let lengths = KEYSPACE_PREFIX_BYTES..=KEYSPACE_PREFIX_BYTES + KEY_BYTES_MAX;
        !key.starts_with(b"x") || !lengths.contains(&key.len())
    }

    /// Returns whether this is a backup that has waited long enough. A lock with a long TTL could otherwise
    /// keep the whole cluster from being backed up.
    fn is_overdue(&self, read_ts: u64, now: u64) -> bool {
        self.router.is_maintenance() && is_backup_overdue(read_ts, now)
    }

    /// Tries to resolve a lock, and backs off if its transaction is alive.
    pub(super) fn resolve_or_wait<'a>(
        self: &'a Arc<Self>,
        budget: &'a mut RetryBudget,
        lock: &'a LockInfo,
        others: Others<'a>,
        read_ts: u64,
    ) -> BoxFuture<'a, Result<Resolution>> {
        Box::pin(async move {
            let resolution = self
                .try_resolve(budget, lock, others, Caller::Transaction(read_ts))
                .await?;
            if resolution == Resolution::Alive {
                let text = format!(
                    "{LOCKED} on key {} (start_ts {}, primary key {})",
                    quote(&self.user_key(lock.key.clone())),
                    lock.lock_version,
                    quote(&self.user_key(lock.primary_lock.clone()))
                );
                budget.wait_for_lock(text).await?;
            }
            Ok(resolution)
        })
    }
}

/// Tells the store that the status of a lock's transaction is verified, so that it does not look it up again.
/// A command without keys is limited to the locks with the same primary key.
fn verified(mut context: Box<Context>, lock: &LockInfo, keys: &[Bytes]) -> Box<Context> {
    if keys.is_empty() && !planted::is(Planted::StatusSharedByTimestamp) {
        transaction::mark_resolved(&mut context, transaction::of_lock(lock));
    } else {
        context.resolved_locks.push(lock.lock_version);
    }
    context
}

/// Builds a `ResolveLock` request for the transaction of a lock.
fn resolve_request(
    context: Box<Context>,
    keys: Vec<Bytes>,
    lock: &LockInfo,
    commit_version: u64,
) -> StoreRequest {
    ResolveLockRequest {
        context: Some(verified(context, lock, &keys)),
        start_version: lock.lock_version,
        commit_version,
        keys,
        ..Default::default()
    }
    .into()
}
