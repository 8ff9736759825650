//! A lock resolver that mishandles async-commit transactions in the ways that real clients do. The
//! stores must keep it from breaking atomicity.
//!
//! SurrealDB's client rolls back any primary whose TTL has expired. `gc()` in the Rust client 0.4
//! ignores the primary's `min_commit_ts` when it computes the commit timestamp.
//!
//! The workload resolves the locks of crashed bank clients, and of transactions that it abandons
//! itself.

use super::rpc::{put, stored};
use super::{ClientTask, KEYS};
use bytes::Bytes;
use yadkv_client::TransactionClient;
use yadkv_proto::kvrpcpb::{
    CheckSecondaryLocksRequest, CheckSecondaryLocksResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, CleanupRequest, CleanupResponse, CommitRequest, CommitResponse,
    GetRequest, GetResponse, LockInfo, PrewriteRequest, PrewriteResponse, ResolveLockRequest,
    ScanLockRequest, ScanLockResponse,
};
use yadkv_proto::pdpb::RequestHeader;
use yadkv_proto::ts::Ts;

/// The keys of abandoned transactions. They start in different regions.
const ABANDONED: [&str; 2] = ["left/c", "left/r"];
const ABANDONED_TTL_MS: u64 = 200;

impl ClientTask {
    /// Resolves locks until the workload is stopped.
    pub async fn resolve_locks(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let pause = self.random.between(50, 700);
            self.sleep(pause).await;
            // An attempt that hits a fault is abandoned.
            if self.random.chance(300) {
                let left = ABANDONED.map(stored);
                // Some transactions prewrite so slowly that their TTL expires in between.
                let slow_ms = if self.random.chance(500) {
                    self.random.between(ABANDONED_TTL_MS, 1500)
                } else {
                    0
                };
                let locked = self
                    .prewrite_and_abandon(&left, ABANDONED_TTL_MS, slow_ms)
                    .await;
                let pause = self.random.between(ABANDONED_TTL_MS, 2 * ABANDONED_TTL_MS);
                self.sleep(pause).await;
                let key = self.random.pick(&ABANDONED);
                match locked {
                    // Stores resolve such locks before returning them from a scan, so act like a
                    // resolver that saw the lock earlier.
                    Some((start, _)) if self.random.chance(250) => {
                        let _ = self.roll_back(&left[0], start).await;
                    }
                    _ => {
                        let _ = self.resolve_key(stored(key), true).await;
                    }
                }
                if let Some((start, _)) = locked {
                    self.verify_abandoned(&client, key, start).await;
                }
            }
            let (key, scans) = (self.random.pick(&KEYS), self.random.chance(500));
            let _ = self.resolve_key(stored(key), scans).await;
        }
        self.history.lock().working -= 1;
    }

    /// Checks that a fully prewritten async-commit transaction is committed: the key has its value
    /// or a later one.
    async fn verify_abandoned(&self, client: &TransactionClient, key: &str, start: u64) {
        let transaction = client.begin().await.expect("begin sends no request");
        let Ok(found) = transaction.get(key.to_owned()).await else {
            return;
        };
        let text = found
            .as_ref()
            .and_then(|value| std::str::from_utf8(value).ok());
        let by: Option<u64> = text.and_then(|text| text.parse().ok());
        if by.is_none_or(|by| by < start) {
            let violation = format!(
                "{key} has the value of {by:?}, although transaction {start} had locked all keys"
            );
            self.scheduler.lock().violated(violation);
        }
    }

    /// Prewrites two keys with async commit, `wait_ms` apart, and abandons the transaction. Returns
    /// its `start_ts` and `commit_ts`.
    async fn prewrite_and_abandon(
        &self,
        keys: &[Bytes; 2],
        lock_ttl: u64,
        wait_ms: u64,
    ) -> Option<(u64, u64)> {
        let header = self.header().await?;
        let start_version = self.now(&header).await?;
        // A primary that is prewritten last may have the higher `min_commit_ts`. One that is
        // prewritten first may be found alone.
        let order = if wait_ms > 0 { [0, 1] } else { [1, 0] };
        let mut commit = 0;
        for (number, key) in order.into_iter().map(|at| &keys[at]).enumerate() {
            if number > 0 && wait_ms > 0 {
                self.sleep(wait_ms).await;
            }
            let is_primary = *key == keys[0];
            let request = |context| PrewriteRequest {
                context,
                mutations: vec![put(key, start_version)],
                primary_lock: keys[0].clone(),
                start_version,
                lock_ttl,
                txn_size: keys.len() as u64,
                use_async_commit: true,
                secondaries: keys[1..].iter().filter(|_| is_primary).cloned().collect(),
                ..Default::default()
            };
            let locked: PrewriteResponse = self.store(&header, key, request).await?;
            let is_locked = locked.region_error.is_none() && locked.errors.is_empty();
            // A `min_commit_ts` of 0 means that the store fell back to 2PC.
            if !is_locked || locked.min_commit_ts == 0 {
                return None;
            }
            commit = commit.max(locked.min_commit_ts);
        }
        Some((start_version, commit))
    }

    /// Abandons an async-commit transaction after committing only its secondary key.
    pub async fn commit_in_part(self, keys: [&str; 2]) -> Option<()> {
        let keys = keys.map(stored);
        let (start_version, commit_version) = self.prewrite_and_abandon(&keys, 20_000, 0).await?;
        let request = |context| CommitRequest {
            context,
            start_version,
            keys: vec![keys[1].clone()],
            commit_version,
            ..Default::default()
        };
        let header = self.header().await?;
        let done: CommitResponse = self.store(&header, &keys[1], request).await?;
        (done.region_error.is_none() && done.error.is_none()).then_some(())
    }

    async fn resolve_key(&self, key: Bytes, scans: bool) -> Option<()> {
        let header = self.header().await?;
        let now = self.now(&header).await?;
        let encountered: Vec<LockInfo> = if scans {
            let request = |context| ScanLockRequest {
                context,
                max_version: now,
                end_key: [&key[..], &[0]].concat().into(),
                start_key: key.clone(),
                ..Default::default()
            };
            let found: ScanLockResponse = self.store(&header, &key, request).await?;
            found.locks
        } else {
            let request = |context| GetRequest {
                context,
                key: key.clone(),
                version: now,
                ..Default::default()
            };
            let found: GetResponse = self.store(&header, &key, request).await?;
            found.error?.locked.map(|lock| *lock).into_iter().collect()
        };
        let is_over = |lock: &LockInfo| {
            Ts(lock.lock_version).physical_ms() + lock.lock_ttl < Ts(now).physical_ms()
        };
        for lock in encountered.into_iter().filter(is_over) {
            let commit_version = if scans && lock.use_async_commit {
                self.commit_ts_without_primary(&header, &lock, now).await?
            } else {
                self.roll_back(&lock.primary_lock, lock.lock_version)
                    .await?
            };
            let request = |context| ResolveLockRequest {
                context,
                start_version: lock.lock_version,
                commit_version,
                keys: vec![lock.key.clone()],
                ..Default::default()
            };
            let _: yadkv_proto::kvrpcpb::ResolveLockResponse =
                self.store(&header, &lock.key, request).await?;
        }
        Some(())
    }

    /// Requests the rollback of a primary regardless of its TTL. Returns the `commit_ts`, or 0 if
    /// it is rolled back.
    async fn roll_back(&self, primary: &Bytes, start_version: u64) -> Option<u64> {
        let request = |context| CleanupRequest {
            context,
            key: primary.clone(),
            start_version,
            current_ts: 0,
        };
        let header = self.header().await?;
        let done: CleanupResponse = self.store(&header, primary, request).await?;
        (done.region_error.is_none() && done.error.is_none()).then_some(done.commit_version)
    }

    /// Computes a `commit_ts` from the secondary locks alone, as the Rust client does. 0 means
    /// rolled back.
    async fn commit_ts_without_primary(
        &self,
        header: &Option<RequestHeader>,
        lock: &LockInfo,
        now: u64,
    ) -> Option<u64> {
        let request = |context| CheckTxnStatusRequest {
            context,
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            current_ts: now,
            rollback_if_not_exist: true,
            ..Default::default()
        };
        let status: CheckTxnStatusResponse =
            self.store(header, &lock.primary_lock, request).await?;
        if status.region_error.is_some() || status.error.is_some() {
            return None;
        }
        let Some(primary) = status.lock_info else {
            return Some(status.commit_version);
        };
        let mut latest = 0;
        for key in &primary.secondaries {
            let request = |context| CheckSecondaryLocksRequest {
                context,
                keys: vec![key.clone()],
                start_version: lock.lock_version,
            };
            let found: CheckSecondaryLocksResponse = self.store(header, key, request).await?;
            if found.region_error.is_some() || found.error.is_some() {
                return None;
            }
            match found.locks.first() {
                Some(other) => latest = latest.max(other.min_commit_ts),
                None => return Some(found.commit_ts),
            }
        }
        Some(latest)
    }
}
