//! A locking scan that skips locked keys, for queues with several consumers.
//!
//! The client reads a window of keys without waiting for locks, leaves out those that the store lists as locked, and asks for
//! the others one by one without waiting. Only the lock decides, so the list may be outdated.
//!
//! Consumers that start together all ask for the same first key, and would then all ask for the second. Each lock takes a
//! Raft round, so one that has lost a race continues at a random key of its window.

use super::lock_resolver::{Caller, Others, Resolution, has_expired};
use super::pessimistic::{NO_WAIT, keep_alive};
use super::{Transaction, TransactionError, TransactionResult};
use crate::cursor::{Cursor, PAGE_BYTES, PAGE_ROWS};
use crate::key::Prefix;
use crate::planted::{self, Planted};
use crate::raw::Pair;
use crate::routing::retry::Effect;
use crate::routing::{Target, expect};
use bytes::Bytes;
use std::collections::BTreeSet;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{
    IsolationLevel, Mutation, Op, PessimisticLockRequest, PessimisticLockResponse, ScanLockRequest,
    ScanLockResponse, ScanRequest, ScanResponse,
};

const CALL: &str = "transaction scan_skip_locked";
/// The number of keys that are read at a time, and among which consumers spread out.
const WINDOW_KEYS: usize = 64;
/// The number of locks that are listed for a window. A key whose lock is not listed costs a request.
const LOCKS_MAX: u32 = 1024;

impl Transaction {
    /// Locks and returns up to `limit` pairs with a prefix, in key order, and skips the keys that other transactions have locked.
    ///
    /// It prefers the first keys, but consumers that ask at the same moment spread out over the next 64. It also skips keys
    /// that have changed since this transaction's snapshot, and does not find those that this transaction has created.
    /// A key that it has locked already is returned again, until it deletes the key. Skipped keys cause no conflict.
    /// The locks of a dead consumer end after about 3 s.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// for job in transaction.scan_skip_locked("jobs/", 1).await? {
    ///     println!("working on {:?}", job.value);
    ///     transaction.delete(job.key)?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn scan_skip_locked(
        &self,
        prefix: impl Prefix,
        limit: usize,
    ) -> TransactionResult<Vec<Pair>> {
        let range = prefix.range();
        drop(prefix);
        self.lock_first_keys(&range, limit)
            .await
            .inspect_err(|error| self.note_failure(error))
    }

    async fn lock_first_keys(
        &self,
        range: &KeyRange,
        limit: usize,
    ) -> TransactionResult<Vec<Pair>> {
        drop(self.open_writes(CALL)?);
        let shared = &self.inner.shared;
        let mut cursor = Cursor::new(shared.router.keyspace.wire_range(range), false);
        let mut pairs = Vec::new();
        while pairs.len() < limit && !cursor.is_done() {
            let mut keys = self.next_window(&mut cursor).await?;
            let mut has_lost_race = false;
            while pairs.len() < limit && !keys.is_empty() {
                let position = if has_lost_race {
                    shared.router.runtime.random() as usize % keys.len()
                } else {
                    0
                };
                let key = keys.remove(position);
                if !self.try_lock(&key).await? {
                    has_lost_race = true;
                } else if let Some(value) = self.own_value(&key)?.flatten() {
                    pairs.push(Pair {
                        key: shared.user_key(key),
                        value,
                    });
                }
            }
        }
        pairs.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(pairs)
    }

    /// Returns the next wire keys that are worth a lock request.
    async fn next_window(&self, cursor: &mut Cursor) -> TransactionResult<Vec<Bytes>> {
        let shared = &self.inner.shared;
        let router = &shared.router;
        let version = self.start().await?.version();
        let mut budget = router.budget(CALL, Effect::Read);
        let target = cursor.target(&router.keyspace);
        let sent = router.send(&mut budget, &target, |mut context, route| {
            context.set_isolation_level(IsolationLevel::Rc);
            let (start_key, end_key) = cursor.bounds(&router.keyspace, route);
            ScanRequest {
                context: Some(context),
                start_key,
                end_key,
                limit: WINDOW_KEYS as u32,
                bytes_limit: PAGE_BYTES,
                rows_limit: PAGE_ROWS,
                version,
                key_only: true,
                ..Default::default()
            }
            .into()
        });
        let (route, response) = sent.await?;
        let response: ScanResponse = expect(&budget, response)?;
        let of_pair = response.pairs.iter().find_map(|pair| pair.error.clone());
        if let Some(error) = response.error.or(of_pair) {
            return Err(TransactionError::of(CALL, *error, &Bytes::new(), |key| {
                shared.user_key(key)
            }));
        }
        let limit = if response.is_full {
            response.pairs.len()
        } else {
            WINDOW_KEYS
        };
        let covered = cursor.advance(
            &router.keyspace,
            &response.pairs,
            limit,
            response.last_key.as_ref(),
            &route,
        );
        let mut keys = BTreeSet::from_iter(response.pairs.into_iter().map(|pair| pair.key));

        let target = Target::At(router.keyspace.routing_key(&covered.start));
        let sent = router.send(&mut budget, &target, |context, _| {
            ScanLockRequest {
                context: Some(context),
                max_version: u64::MAX,
                start_key: covered.start.clone(),
                end_key: covered.end.clone(),
                limit: LOCKS_MAX,
            }
            .into()
        });
        let (_, response) = sent.await?;
        let response: ScanLockResponse = expect(&budget, response)?;
        let start = self.start_version().await?;
        for lock in response
            .locks
            .into_iter()
            .filter(|lock| lock.lock_version != start)
        {
            if !has_expired(&lock, version) {
                keys.remove(&lock.key);
            } else if lock.lock_type() != Op::PessimisticLock {
                // Nobody else may ever resolve the lock of a dead producer, whose key the scan lacks. A pessimistic lock
                // has no value, so it matters only on a key that the scan has found.
                keys.insert(lock.key);
            }
        }
        Ok(keys.into_iter().collect())
    }

    /// Locks a key if it exists, is free, and is unchanged since the snapshot. Returns whether the transaction holds it.
    ///
    /// A request that gets no response may leave a lock, which expires.
    async fn try_lock(&self, key: &Bytes) -> TransactionResult<bool> {
        let inner = &self.inner;
        let shared = &inner.shared;
        if planted::is(Planted::SkippingScanLocksNothing) {
            let value = self.unvalidated().get(shared.user_key(key.clone())).await?;
            inner.locks.lock().values.insert(key.clone(), value);
            return Ok(true);
        }
        // It may be newer than the snapshot, or an escalation may have locked it without its value.
        if inner.locks.lock().keys.contains_key(key) {
            self.acquire_lock(key).await?;
            return Ok(true);
        }
        let start = self.start_version().await?;
        let version = self.start().await?.version();
        let primary = inner.locks.lock().primary.clone().unwrap_or(key.clone());
        let request = |context| PessimisticLockRequest {
            context: Some(context),
            mutations: vec![Mutation {
                op: Op::PessimisticLock as i32,
                key: key.clone(),
                ..Default::default()
            }],
            primary_lock: primary.clone(),
            start_version: start,
            lock_ttl: inner.ttl_ms(),
            for_update_ts: version,
            is_first_lock: *key == primary,
            return_values: true,
            lock_only_if_exists: true,
            wait_timeout: NO_WAIT,
            min_commit_ts: inner.lock_min_commit_ts(start),
            ..Default::default()
        };
        let mut budget = shared.router.budget(CALL, Effect::Checked);
        let mut expires_ms = 0;
        let value = loop {
            let sent = shared.point(&mut budget, key, |context| request(context).into());
            let mut response: PessimisticLockResponse =
                sent.await.map_err(|error| budget.without_effect(error))?;
            let Some(error) = response.errors.pop() else {
                expires_ms = response.expires_ms.pop().unwrap_or(0);
                break response
                    .values
                    .pop()
                    .filter(|_| response.not_founds != [true]);
            };
            match &error.locked {
                Some(lock) if has_expired(lock, version) => {
                    let resolution = shared
                        .try_resolve(&mut budget, lock, Others::NONE, Caller::Transaction(0))
                        .await;
                    if resolution.map_err(|error| budget.without_effect(error))?
                        != Resolution::Resolved
                    {
                        break None;
                    }
                }
                Some(_) => break None,
                None if error.conflict.is_some() => break None,
                None => {
                    return Err(TransactionError::of(CALL, error, key, |key| {
                        shared.user_key(key)
                    }));
                }
            }
        };
        if value.is_none() {
            return Ok(false);
        }
        let mut locks = inner.locks.lock();
        locks.keys.insert(key.clone(), version);
        locks.record_value(key, expires_ms);
        if locks.primary.is_none() {
            locks.primary = Some(key.clone());
            keep_alive(inner, start, key.clone());
        }
        drop(locks);
        inner.keep_locked_value(key, value)?;
        Ok(true)
    }
}
