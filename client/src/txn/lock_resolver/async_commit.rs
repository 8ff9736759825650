//! Async-commit recovery: decides a transaction whose primary lock uses async commit.
//!
//! Once the primary's TTL is over, `CheckSecondaryLocks` decides. If all secondary keys are locked, the transaction is committed at
//! the greatest `min_commit_ts`. Otherwise the missing key gets a rollback record, and the transaction is rolled back.
//!
//! Before that, a complete set of locks proves nothing: client-go also checks keys that it does not list as secondaries, and reports a
//! failure if such a check fails. Only a secondary key that is already committed or rolled back decides early.
//!
//! The primary is resolved first and the other keys in the background, so that the next resolver finds the status at once.
//!
//! For example, the expired primary `a` has a `min_commit_ts` of 15, and lists `m` and `z`:
//!
//! | `m` | `z` | decision |
//! |---|---|---|
//! | locked with 18 | locked with 16 | It is committed at 18, which its client may have reported. |
//! | committed at 18 | locked with 16 | It is committed at 18. |
//! | locked with 18 | nothing | It is rolled back. Its client cannot have reported a success. |
//! | locked with 18 | locked without async commit | The primary decides, as in 2PC. |

use super::resolve_request;
#[cfg(feature = "internal")]
use super::{Caller, Others, Resolution};
use crate::error::{Error, Result};
use crate::routing::retry::{Effect, RetryBudget};
use crate::txn::Shared;
#[cfg(feature = "internal")]
use crate::txn::TransactionClient;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use yadkv_proto::kvrpcpb::{
    CheckSecondaryLocksRequest, CheckSecondaryLocksResponse, LockInfo, MvccGetByKeyRequest,
    MvccGetByKeyResponse, Op, ScanLockRequest, ScanLockResponse,
};

const CALL: &str = "transaction settlement";
/// Secondary keys that a waiting caller reads in each attempt. If the transaction has ended only at others, it waits for the TTL.
const PROBES_MAX: usize = 256;

pub(super) enum AsyncStatus {
    /// The commit timestamp, or 0 if the transaction was rolled back.
    Ended(u64),
    /// The client may still prewrite keys.
    Open,
    /// A prewrite fell back to 2PC, so the primary alone decides.
    TwoPhase,
}

impl Shared {
    /// Determines the status of an async-commit transaction, and resolves its locks if it has
    /// ended.
    pub(super) async fn recover_async_commit(
        self: &Arc<Self>,
        budget: &mut RetryBudget,
        primary: &LockInfo,
        is_expired: bool,
    ) -> Result<AsyncStatus> {
        debug_assert!(
            primary.use_async_commit,
            "only async commit lets the secondaries decide"
        );
        // The check rolls back a key that is not locked yet, which would abort a live transaction.
        let status = if is_expired {
            self.check_secondaries(budget, primary).await?
        } else if !budget.has_waited() {
            // A live client usually finishes within the first backoff.
            AsyncStatus::Open
        } else {
            self.probe_secondaries(budget, primary).await?
        };
        let AsyncStatus::Ended(commit) = status else {
            return Ok(status);
        };
        let first = vec![primary.key.clone()];
        if !self.resolve_locks(budget, primary, first, commit).await? {
            // Another resolver finished first with a different status, which the next attempt
            // reads.
            return Ok(AsyncStatus::Open);
        }
        let shared = self.clone();
        let primary = primary.clone();
        let others = self.possible_secondaries(&primary);
        let end_others = async move {
            let make = |context, keys| resolve_request(context, keys, &primary, commit);
            let sent = shared
                .router
                .send_sharded(CALL, Effect::Checked, others, make);
            // A later resolver finds the status of any remaining lock at the primary.
            let _ = sent.await;
        };
        self.router.runtime.spawn(end_others.boxed());
        Ok(AsyncStatus::Ended(commit))
    }

    /// Returns the secondary keys that can have a lock.
    fn possible_secondaries(&self, primary: &LockInfo) -> Vec<Bytes> {
        let keys = primary.secondaries.iter();
        keys.filter(|key| !self.is_impossible(primary, key))
            .cloned()
            .collect()
    }

    /// Looks for a secondary key at which the transaction has ended, and changes nothing.
    async fn probe_secondaries(
        &self,
        budget: &RetryBudget,
        primary: &LockInfo,
    ) -> Result<AsyncStatus> {
        let start = primary.lock_version;
        let mut keys = self.possible_secondaries(primary);
        keys.truncate(PROBES_MAX);
        let probes = stream::iter(keys).map(async |key: Bytes| {
            let mut budget = budget.clone();
            match self.lock_at(&mut budget, &key).await? {
                Some(lock) if lock.lock_version == start => Ok(None),
                _ => self.ended_at(&mut budget, &key, start).await,
            }
        });
        let probes: Vec<Option<u64>> = probes
            .buffered(self.router.options.concurrency.max(1))
            .try_collect()
            .await?;
        let ended = probes.into_iter().flatten().next();
        Ok(ended.map_or(AsyncStatus::Open, AsyncStatus::Ended))
    }

    /// Returns the lock on a key, if any.
    pub(super) async fn lock_at(
        &self,
        budget: &mut RetryBudget,
        key: &Bytes,
    ) -> Result<Option<LockInfo>> {
        let request = |context| ScanLockRequest {
            context: Some(context),
            max_version: u64::MAX,
            end_key: [&key[..], &[0]].concat().into(),
            start_key: key.clone(),
            limit: 1,
        };
        let sent = self.point(budget, key, |context| request(context).into());
        let response: ScanLockResponse = sent.await?;
        Ok(response.locks.into_iter().next())
    }

    /// Returns the transaction's commit timestamp at a key, 0 for a rollback record, or `None` if
    /// there is neither.
    async fn ended_at(
        &self,
        budget: &mut RetryBudget,
        key: &Bytes,
        start: u64,
    ) -> Result<Option<u64>> {
        let request = |context| MvccGetByKeyRequest {
            context: Some(context),
            key: key.clone(),
        };
        let sent = self.point(budget, key, |context| request(context).into());
        let response: MvccGetByKeyResponse = sent.await?;
        if !response.error.is_empty() {
            return Err(budget.refused(response.error));
        }
        let writes = response.info.map_or(Vec::new(), |info| info.writes);
        let record = writes.into_iter().find(|write| write.start_ts == start);
        Ok(record.map(|record| match record.r#type() {
            Op::Rollback => 0,
            _ => record.commit_ts,
        }))
    }

    /// Decides by `CheckSecondaryLocks`, after which a key that is not locked can never be.
    async fn check_secondaries(
        &self,
        whole: &RetryBudget,
        primary: &LockInfo,
    ) -> Result<AsyncStatus> {
        let all = primary.secondaries.clone();
        let error = match self.check_keys(whole, primary, all).await {
            Err(error @ Error::Refused { .. }) => error,
            result => return result,
        };
        let possible = self.possible_secondaries(primary);
        if possible.len() == primary.secondaries.len() {
            return Err(error);
        }
        // One key can never be locked, so the set of locks can never be complete.
        Ok(AsyncStatus::Ended(0))
    }

    async fn check_keys(
        &self,
        whole: &RetryBudget,
        primary: &LockInfo,
        keys: Vec<Bytes>,
    ) -> Result<AsyncStatus> {
        let make = |context, keys| {
            CheckSecondaryLocksRequest {
                context: Some(context),
                keys,
                start_version: primary.lock_version,
            }
            .into()
        };
        let mut budget = self.router.budget(CALL, Effect::Checked).within(whole);
        let sent = self
            .router
            .send_all(&mut budget, keys, make, &|_, _| {})
            .await;
        let mut locks = Vec::new();
        let mut ended = None;
        for (keys, answer) in sent.map_err(|error| budget.without_effect(error))? {
            let response: CheckSecondaryLocksResponse = crate::routing::expect(&budget, answer)?;
            if let Some(error) = response.error {
                return Err(budget.refused(format!("cannot check the secondary locks: {error:?}")));
            }
            // A key without its lock is committed or rolled back. One commit record proves the
            // commit, so it outranks a 0.
            if response.locks.len() < keys.len() {
                ended = ended.max(Some(response.commit_ts));
            }
            locks.extend(response.locks);
        }
        let times = locks.iter().map(|lock| lock.min_commit_ts);
        Ok(match ended {
            Some(commit) => AsyncStatus::Ended(commit),
            None if locks.iter().any(|lock| !lock.use_async_commit) => AsyncStatus::TwoPhase,
            None => AsyncStatus::Ended(times.fold(primary.min_commit_ts, u64::max)),
        })
    }
}

#[cfg(feature = "internal")]
impl TransactionClient {
    /// Makes one attempt to resolve a lock for a store, whose other clients may not know how. A live transaction is left alone.
    pub async fn settle(&self, lock: LockInfo) -> Result<()> {
        let mut budget = self.shared.router.budget(CALL, Effect::Checked);
        let attempt = self
            .shared
            .try_resolve(&mut budget, &lock, Others::Unknown, Caller::Store);
        attempt.await.map(drop)
    }

    /// Makes one attempt to resolve a lock for a store's client that may not do so itself. `read_ts` is 0 for a
    /// writer. Returns whether the transaction is alive but will commit above `read_ts`.
    pub async fn resolve_or_push(&self, lock: &LockInfo, read_ts: u64) -> Result<bool> {
        let mut budget = self.shared.router.budget(CALL, Effect::Checked);
        let attempt = self.shared.try_resolve(
            &mut budget,
            lock,
            Others::Unknown,
            Caller::Transaction(read_ts),
        );
        Ok(attempt.await? == Resolution::Pushed)
    }

    /// Removes a lock that is in the way of a fence, if necessary after waiting until its transaction has ended.
    pub(crate) async fn wait_for_lock(&self, lock: &LockInfo) -> Result<()> {
        let mut budget = self.shared.router.budget(CALL, Effect::Read);
        // Its transaction cannot prewrite behind the fence. The prewrite also checks that the lock has lasted, so
        // removing it is safe at any time.
        if lock.lock_type() == Op::PessimisticLock {
            let keys = vec![lock.key.clone()];
            return self
                .shared
                .roll_back_pessimistic(&mut budget, lock, keys)
                .await;
        }
        while self
            .shared
            .resolve_or_wait(&mut budget, lock, Others::Unknown, 0)
            .await?
            != Resolution::Resolved
        {}
        Ok(())
    }
}
