//! Pessimistic locks, which make a transaction wait for other writers instead of failing at commit.
//!
//! The first locked key becomes the primary, and heartbeats keep its lock alive. A failed or
//! cancelled lock request aborts the transaction and releases its other locks, which may be part of
//! a deadlock.
//!
//! A lock can be lost and taken again without the client's knowledge. Here A, which started at 10, increments `k`:
//!
//! | step | lock on `k` | value |
//! |---|---|---|
//! | A's first request is delayed. Its second one locks `k` and reads 0. | A, `for_update_ts` 10 | 0 |
//! | A's heartbeats are lost. B removes the expired lock, and commits its own increment at 20. | none | 1 |
//! | The delayed request arrives. | A, `for_update_ts` 20 | 1 |
//!
//! A's prewrite would now overwrite B's increment. It therefore names the `for_update_ts` under which it has read each
//! key, and the store refuses any other lock.

use super::buffer::Ending;
use super::change::Change;
use super::commit::{HEARTBEAT_INTERVAL, Pushes, heartbeat, ttl_ms};
use super::lock_resolver::Others;
use super::locks::Locks;
use super::transaction::Inner;
use super::{Isolation, Transaction, TransactionError, TransactionResult};
use crate::error::Error;
use crate::planted::{self, Planted};
use crate::routing::retry::Effect;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::kvrpcpb::{
    Mutation, Op, PessimisticLockRequest, PessimisticLockResponse, PessimisticLockWakeUpMode,
    PessimisticRollbackRequest,
};

const CALL: &str = "transaction lock";
/// The longest time for which a store lets a lock request wait.
const STORE_WAIT_MAX: Duration = Duration::from_secs(1);
/// A store ends a wait only at its next tick, so a shorter one could outlast the attempt.
const STORE_WAIT_MIN: Duration = Duration::from_millis(150);
/// The lock requests that one call has in flight. Each has its own timeout, which must not pass behind all the others.
const LOCKS_AT_ONCE: usize = 256;
pub(super) const NO_WAIT: i64 = -1;

impl Transaction {
    /// Acquires a pessimistic lock on a key and returns its latest value, which all later reads of the key return too.
    /// If the transaction has already read an older value, the call fails with [`TransactionError::Conflict`].
    ///
    /// The call waits while another transaction holds the lock. If it fails or is cancelled, the
    /// transaction is aborted.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// // Concurrent increments wait for each other instead of conflicting.
    /// let transaction = client.transactions().begin().await?;
    /// let count = transaction.get_for_update("visits").await?.map_or(0, |count| count[0]);
    /// transaction.put("visits", vec![count + 1])?;
    /// transaction.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_for_update(&self, key: impl AsRef<[u8]>) -> TransactionResult<Option<Bytes>> {
        let key = self.wire_key(key.as_ref());
        let found = self.acquire_lock(&key).await?;
        Ok(self.own_value(&key)?.unwrap_or(found))
    }

    /// Locks several keys like [`Transaction::get_for_update`], without returning the values. Transactions that lock
    /// overlapping keys can fail with [`TransactionError::Deadlock`] unless they lock them one by one in the same order.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.lock_for_update(["ada", "bob"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lock_for_update(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> TransactionResult<()> {
        let keys = Vec::from_iter(keys.into_iter().map(|key| self.wire_key(key.as_ref())));
        // The primary is locked before the keys that refer to it.
        if let Some((first, others)) = keys.split_first() {
            self.acquire_lock(first).await?;
            for keys in others.chunks(LOCKS_AT_ONCE) {
                try_join_all(keys.iter().map(|key| self.acquire_lock(key))).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn acquire_lock(&self, key: &Bytes) -> TransactionResult<Option<Bytes>> {
        self.inner.locks.lock().unrequested.remove(key);
        let locked = self.lock_wire_key(key, LockValue::Returned).await;
        locked.inspect_err(|error| self.note_failure(error))
    }

    pub(super) async fn lock_wire_key(
        &self,
        key: &Bytes,
        value: LockValue,
    ) -> TransactionResult<Option<Bytes>> {
        drop(self.open_writes(CALL)?);
        let start = self.start_version().await?;
        let (is_first, primary) = {
            let mut locks = self.inner.locks.lock();
            let is_first = locks.primary.is_none();
            (is_first, locks.primary.get_or_insert(key.clone()).clone())
        };
        let mut guard = AbortGuard {
            inner: &self.inner,
            key: Some(key),
            start,
        };
        let found = self.inner.lock(start, key, &primary, value).await;
        // Access control would refuse the key's release too, and with it that of the other locks.
        if matches!(found, Err(TransactionError::Client(Error::Refused { .. }))) {
            guard.key = None;
        }
        let found = found?;
        if value == LockValue::Returned {
            self.inner.keep_locked_value(key, found.clone())?;
        }
        // The lock is acquired and recorded, so the guard must not abort the transaction.
        std::mem::forget(guard);
        if is_first {
            keep_alive(&self.inner, start, primary);
        }
        Ok(found)
    }
}

/// Says whether a lock request asks for the key's value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LockValue {
    Returned,
    Omitted,
}

/// Aborts the transaction if a lock request fails or is cancelled. The key is released too, because
/// the store may have locked it.
struct AbortGuard<'a> {
    inner: &'a Inner,
    /// `None` if the request was refused.
    key: Option<&'a Bytes>,
    start: u64,
}

impl Drop for AbortGuard<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            let mut locks = self.inner.locks.lock();
            locks.keys.entry(key.clone()).or_insert(self.start);
        }
        self.inner.writes.lock().end(Ending::FailedLock);
        self.inner.release_locks();
    }
}

impl Inner {
    /// Makes later reads return a locked key's value, unless the transaction has relied on an older one.
    pub(super) fn keep_locked_value(
        &self,
        key: &Bytes,
        value: Option<Bytes>,
    ) -> TransactionResult<()> {
        let is_guarded = self.writes.lock().changes().get(key) == Some(&Change::LOCK);
        let mut locks = self.locks.lock();
        let is_first = !locks.values.contains_key(key);
        locks.values.entry(key.clone()).or_insert(value);
        if is_first
            && self.is_outdated(&locks, key)
            && (is_guarded || self.reads.lock().has_read(key))
        {
            let key = self.shared.user_key(key.clone());
            return Err(TransactionError::Conflict { key });
        }
        Ok(())
    }

    /// Returns whether the snapshot's value of a locked key has been replaced. A pessimistic lock is granted in spite of
    /// that, and its prewrite checks only the lock, so nothing else would stop a write that rests on the old value.
    pub(super) fn is_outdated(&self, locks: &Locks, key: &Bytes) -> bool {
        if planted::is(Planted::LateLockValidates) || planted::is(Planted::LockedKeyReadsSnapshot) {
            return false;
        }
        self.snapshot
            .get()
            .is_some_and(|snapshot| locks.is_newer(key, snapshot.timestamp().version()))
    }

    async fn lock(
        &self,
        start: u64,
        key: &Bytes,
        primary: &Bytes,
        value: LockValue,
    ) -> TransactionResult<Option<Bytes>> {
        let shared = &self.shared;
        let options = &shared.router.options;
        let min_commit_ts = self.lock_min_commit_ts(start);
        let budget = shared.router.budget(CALL, Effect::Checked);
        let mut budget = budget.with_lock_deadline(self.mode.lock_deadline);
        loop {
            let wait = budget.lock_wait_max().min(STORE_WAIT_MAX);
            // A client whose attempts are always short must still queue, or PD would not see its deadlocks.
            let waits = wait >= STORE_WAIT_MIN.min(options.attempt_timeout / 2);
            let mutation = Mutation {
                op: Op::PessimisticLock as i32,
                key: key.clone(),
                ..Default::default()
            };
            let request = |context| PessimisticLockRequest {
                context: Some(context),
                mutations: vec![mutation.clone()],
                primary_lock: primary.clone(),
                start_version: start,
                lock_ttl: self.ttl_ms(),
                // In force-lock mode, a newer version is reported with the lock instead of as a
                // conflict.
                for_update_ts: start,
                is_first_lock: key == primary,
                return_values: value == LockValue::Returned,
                check_existence: true,
                wait_timeout: if waits {
                    wait.as_millis().max(1) as i64
                } else {
                    NO_WAIT
                },
                min_commit_ts,
                wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock as i32,
                ..Default::default()
            };
            let sent_at = shared.router.runtime.now();
            let sent = shared.point(&mut budget, key, |context| request(context).into());
            let response: PessimisticLockResponse =
                sent.await.map_err(|error| budget.without_effect(error))?;
            // The store has done the waiting. A long backoff would only let younger transactions pass.
            if waits && shared.router.runtime.now().since(sent_at) >= wait {
                budget.reset_backoff(options);
            }
            let is_granted = response.errors.is_empty();
            for error in response.errors {
                let Some(lock) = &error.locked else {
                    return Err(TransactionError::of(CALL, error, key, |key| {
                        shared.user_key(key)
                    }));
                };
                shared
                    .resolve_or_wait(&mut budget, lock, Others::NONE, 0)
                    .await
                    .map_err(|error| budget.without_effect(error))?;
            }
            if let Some(result) = response.results.into_iter().find(|_| is_granted) {
                let since = result.locked_with_conflict_ts.max(start);
                // The first grant counts. A later one differs only if the lock was lost and another
                // transaction has committed in between, which must fail the prewrite.
                let mut locks = self.locks.lock();
                locks.keys.entry(key.clone()).or_insert(since);
                if result.existence {
                    locks.record_value(key, result.expires_ms);
                }
                return Ok(result.existence.then_some(result.value));
            }
        }
    }

    /// A prewrite keeps this bound of a lock, with which readers can push the commit. A serializable transaction decides
    /// only then whether they may.
    pub(super) fn lock_min_commit_ts(&self, start: u64) -> u64 {
        if self.mode.isolation == Isolation::Serializable {
            0
        } else {
            start + 1
        }
    }

    pub(super) fn ttl_ms(&self) -> u64 {
        let began = self.origin.get().map(|origin| origin.began);
        ttl_ms(&self.shared, began.unwrap_or_default())
    }

    /// Releases all pessimistic locks in the background.
    pub(super) fn release_locks(&self) {
        let locks = std::mem::take(&mut *self.locks.lock());
        self.release(locks.keys.into_keys().collect());
    }

    /// Releases the pessimistic locks on some keys in the background.
    pub(super) fn release(&self, keys: Vec<Bytes>) {
        let Some(origin) = self.origin.get().filter(|_| !keys.is_empty()) else {
            return;
        };
        let shared = self.shared.clone();
        let start = origin.timestamp.version();
        let release_locks = async move {
            let call = "transaction unlock";
            let make = |context, keys| {
                PessimisticRollbackRequest {
                    context: Some(context),
                    start_version: start,
                    for_update_ts: u64::MAX,
                    keys,
                }
                .into()
            };
            let router = &shared.router;
            router.send_sharded(call, Effect::Checked, keys, make).await
        };
        self.shared.in_background(release_locks);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if !self.writes.lock().has_ended() {
            self.release_locks();
        }
    }
}

/// Sends heartbeats until the transaction ends.
pub(super) fn keep_alive(inner: &Arc<Inner>, start: u64, primary: Bytes) {
    let shared = inner.shared.clone();
    let inner = Arc::downgrade(inner);
    let runtime = shared.router.runtime.clone();
    let heartbeats = async move {
        loop {
            shared.router.runtime.sleep(HEARTBEAT_INTERVAL).await;
            let open = inner.upgrade();
            let open = open.filter(|inner| !inner.writes.lock().has_ended());
            let Some(ttl_ms) = open.map(|inner| inner.ttl_ms()) else {
                return;
            };
            heartbeat(&shared, &primary, start, ttl_ms, Pushes::Unchanged).await;
        }
    };
    runtime.spawn(heartbeats.boxed());
}
