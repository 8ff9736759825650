//! Keys that a transaction locks before its end: nobody else changes them meanwhile, so it need not begin again.
//!
//! *Life of such a lock*: taken, with the newest value of the key, or waited for → a sign of life every second → at the end the key
//! is changed, or stays as it is.
//!
//! *Invariants*: the first key that was locked is the transaction's primary. A lock that cannot be had, or is waited for no longer,
//! ends the transaction, and gives its others back: those who wait for them may be the reason.
//!
//! *Next stop*: [`super::commit`](super).

use super::commit::{BEAT, beat, ttl_ms};
use super::transaction::{Inner, ended};
use super::{Transaction, TransactionError, TransactionResult, harmless};
use crate::routing::budget::Effect;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::try_join_all;
use std::sync::Arc;
use yadkv_proto::kvrpcpb::{
    Mutation, Op, PessimisticLockRequest, PessimisticLockResponse, PessimisticLockWakeUpMode,
    PessimisticRollbackRequest,
};

const CALL: &str = "transaction lock";

impl Transaction {
    /// The newest value of a key, which nobody else can change until the transaction has ended. Waits as long as others hold it
    /// so. That may be newer than what [`Transaction::get`] finds.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// // However many count at the same time, each does it once.
    /// let transaction = client.transactions().begin().await?;
    /// let count = transaction.get_for_update("visits").await?.map_or(0, |count| count[0]);
    /// transaction.put("visits", vec![count + 1])?;
    /// transaction.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_for_update(&self, key: impl Into<Bytes>) -> TransactionResult<Option<Bytes>> {
        let key = key.into();
        let found = self.hold(&key).await?;
        Ok(match self.own(&key) {
            Some(change) => change.value().cloned(),
            None => found,
        })
    }

    /// Locks keys likewise, without a look at them. Those who lock several do so in the same order, or begin again at times.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.lock_for_update(["ada", "bob"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lock_for_update(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> TransactionResult<()> {
        let keys: Vec<Bytes> = keys.into_iter().map(Into::into).collect();
        // The first one is the primary of the others.
        if let Some((first, others)) = keys.split_first() {
            self.hold(first).await?;
            try_join_all(others.iter().map(|key| self.hold(key))).await?;
        }
        Ok(())
    }

    async fn hold(&self, key: &Bytes) -> TransactionResult<Option<Bytes>> {
        if self.0.writes.lock().has_ended() {
            return Err(ended(CALL));
        }
        let start = self.start().await?.version();
        let key = self.0.shared.router.keyspace.command(key);
        let (is_first, primary) = {
            let mut locks = self.0.locks.lock();
            let is_first = locks.primary.is_none();
            (is_first, locks.primary.get_or_insert(key.clone()).clone())
        };
        let asking = Asking {
            inner: &self.0,
            key: &key,
            start,
        };
        let found = self.0.lock(start, &key, &primary).await?;
        // It has the key, and knows it.
        std::mem::forget(asking);
        if is_first {
            keep_alive(&self.0, start, primary);
        }
        Ok(found)
    }
}

/// A lock that was asked for. Dropped, it was refused, or its caller has lost patience: either way nobody knows who has the key.
struct Asking<'a> {
    inner: &'a Inner,
    key: &'a Bytes,
    start: u64,
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let mut locks = self.inner.locks.lock();
        locks.keys.entry(self.key.clone()).or_insert(self.start);
        drop(locks);
        self.inner.writes.lock().end();
        self.inner.give_back();
    }
}

impl Inner {
    async fn lock(
        &self,
        start: u64,
        key: &Bytes,
        primary: &Bytes,
    ) -> TransactionResult<Option<Bytes>> {
        let shared = &self.shared;
        let mut budget = shared.router.budget(CALL, Effect::Checked);
        loop {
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
                // Whatever has changed since is told with the lock.
                for_update_ts: start,
                is_first_lock: key == primary,
                return_values: true,
                min_commit_ts: start + 1,
                wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock as i32,
                ..Default::default()
            };
            let sent = shared.point(&mut budget, key, |context| request(context).into());
            let response: PessimisticLockResponse = sent.await.map_err(harmless)?;
            let is_granted = response.errors.is_empty();
            for error in response.errors {
                let Some(lock) = &error.locked else {
                    return Err(TransactionError::of(CALL, error, key, |key| {
                        shared.shown(key)
                    }));
                };
                shared.pass(&mut budget, lock, 0).await.map_err(harmless)?;
            }
            if let Some(result) = response.results.into_iter().find(|_| is_granted) {
                let since = result.locked_with_conflict_ts.max(start);
                self.locks.lock().keys.insert(key.clone(), since);
                return Ok(result.existence.then_some(result.value));
            }
        }
    }

    fn ttl_ms(&self) -> u64 {
        let began = self.view.get().map(|view| view.began);
        ttl_ms(&self.shared, began.unwrap_or_default())
    }

    /// Gives all locks back, in the background.
    fn give_back(&self) {
        let locks = std::mem::take(&mut *self.locks.lock());
        let Some(view) = self.view.get().filter(|_| !locks.keys.is_empty()) else {
            return;
        };
        let (shared, start) = (self.shared.clone(), view.snapshot.timestamp().version());
        let keys: Vec<Bytes> = locks.keys.into_keys().collect();
        let give_back = async move {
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
        self.shared.in_background(give_back);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if !self.writes.lock().has_ended() {
            self.give_back();
        }
    }
}

/// Says that the transaction lives, until it ends.
fn keep_alive(inner: &Arc<Inner>, start: u64, primary: Bytes) {
    let (shared, inner) = (inner.shared.clone(), Arc::downgrade(inner));
    let runtime = shared.router.runtime.clone();
    let beats = async move {
        loop {
            shared.router.runtime.sleep(BEAT).await;
            let open = inner.upgrade();
            let open = open.filter(|inner| !inner.writes.lock().has_ended());
            let Some(ttl_ms) = open.map(|inner| inner.ttl_ms()) else {
                return;
            };
            beat(&shared, &primary, start, ttl_ms).await;
        }
    };
    runtime.spawn(beats.boxed());
}
