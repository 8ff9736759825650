//! A workload that double-checks the cluster's responses, in some seeds and on each client's own
//! keys.
//!
//! After deleting a key, it asks every replica whether the key exists, which exposes a stale leader
//! that evaluates requests. After resolving a transaction in a region, it scans for remaining
//! locks.

use super::ClientTask;
use super::rpc::{TIMEOUT, put, stored};
use bytes::Bytes;
use std::time::Duration;
use yadkv_client::TransactionClient;
use yadkv_proto::kvrpcpb::{
    Mutation, Op, PrewriteRequest, PrewriteResponse, ResolveLockRequest, ResolveLockResponse,
    ScanLockRequest, ScanLockResponse,
};
use yadkv_proto::pdpb::RequestHeader;

/// The number of keys of the transaction that is resolved in one request.
const KEYS: u64 = 5;
const TTL_MS: u64 = 3_000;
/// The timeout and retry interval of a 1PC request.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_millis(100);
const TRIES: u32 = 30;

/// Builds a 1PC prewrite with one mutation.
pub(super) fn one_phase(change: Mutation, start_version: u64) -> PrewriteRequest {
    PrewriteRequest {
        primary_lock: change.key.clone(),
        mutations: vec![change],
        start_version,
        lock_ttl: TTL_MS,
        txn_size: 1,
        try_one_pc: true,
        ..Default::default()
    }
}

impl ClientTask {
    /// Runs random checks until the workload is stopped.
    pub async fn double_check(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let pause = self.random.between(10, 300);
            self.sleep(pause).await;
            // A check that hits a fault is abandoned.
            let _ = if self.random.chance(700) {
                self.check_deletion(&client).await
            } else {
                self.check_region_resolve().await
            };
        }
        self.history.lock().working -= 1;
    }

    /// Checks that no replica, not even a deposed leader, reports a deleted key as existing.
    async fn check_deletion(&self, client: &TransactionClient) -> Option<()> {
        let name = format!("doubt/{}", self.client);
        let header = self.header().await?;
        let key = stored(&name);
        if self.delete(&header, &key).await.is_some() {
            self.check_all_replicas(&header, &key).await;
        }
        // Re-create the key, so that a replica that misses the next deletion still has it.
        let transaction = client.begin().await.ok()?;
        transaction.put(name, "here").ok()?;
        transaction.commit().await.ok()?;
        Some(())
    }

    /// Deletes the key with quick retries, so that it reaches a new leader before the old one has
    /// stepped down.
    async fn delete(&self, header: &Option<RequestHeader>, key: &Bytes) -> Option<()> {
        for _ in 0..TRIES {
            let start_version = self.now(header).await?;
            let deletion = Mutation {
                op: Op::Del as i32,
                key: key.clone(),
                ..Default::default()
            };
            let request = |context| PrewriteRequest {
                context,
                ..one_phase(deletion.clone(), start_version)
            };
            let (region, leader) = self.region(header, key).await?;
            let asked = self.replica(header, (&region, leader), request, SHORT_TIMEOUT);
            if let Some(PrewriteResponse {
                one_pc_commit_ts: 1..,
                ..
            }) = asked.await
            {
                return Some(());
            }
            self.sleep(SHORT_TIMEOUT.as_millis() as u64).await;
        }
        None
    }

    async fn check_all_replicas(&self, header: &Option<RequestHeader>, key: &Bytes) -> Option<()> {
        let start_version = self.now(header).await?;
        let (region, _) = self.region(header, key).await?;
        for peer in region.peers.clone() {
            let request = |context| PrewriteRequest {
                context,
                mutations: vec![Mutation {
                    op: Op::CheckNotExists as i32,
                    key: key.clone(),
                    ..Default::default()
                }],
                primary_lock: key.clone(),
                start_version,
                lock_ttl: TTL_MS,
                txn_size: 1,
                ..Default::default()
            };
            let asked = self.replica(header, (&region, peer), request, TIMEOUT);
            let Some(PrewriteResponse { errors, .. }) = asked.await else {
                continue;
            };
            if errors.iter().any(|error| error.already_exist.is_some()) {
                let store = peer.store_id;
                let name = key.escape_ascii();
                let violation = format!("{name} exists on store {store}, although it was deleted");
                self.scheduler.lock().violated(violation);
            }
        }
        Some(())
    }

    /// Checks that a region-wide `ResolveLock` leaves none of the transaction's locks.
    async fn check_region_resolve(&self) -> Option<()> {
        let header = self.header().await?;
        let start_version = self.now(&header).await?;
        let key = |number: u64| stored(&format!("doubt/{}/{number}", self.client));
        let (first, last) = (key(0), key(KEYS));
        let request = |context| PrewriteRequest {
            context,
            mutations: (0..KEYS).map(|at| put(&key(at), start_version)).collect(),
            primary_lock: first.clone(),
            start_version,
            lock_ttl: TTL_MS,
            txn_size: KEYS,
            ..Default::default()
        };
        let locked: PrewriteResponse = self.store(&header, &first, request).await?;
        if locked.region_error.is_some() || !locked.errors.is_empty() {
            return None;
        }
        // An empty key list means all locks in the region.
        let request = |context| ResolveLockRequest {
            context,
            start_version,
            ..Default::default()
        };
        let ended: ResolveLockResponse = self.store(&header, &first, request).await?;
        if ended.region_error.is_some() || ended.error.is_some() {
            return None;
        }
        let request = |context| ScanLockRequest {
            context,
            max_version: start_version,
            start_key: first.clone(),
            end_key: last.clone(),
            ..Default::default()
        };
        let left: ScanLockResponse = self.store(&header, &first, request).await?;
        let is_left = |lock: &yadkv_proto::kvrpcpb::LockInfo| lock.lock_version == start_version;
        if let Some(lock) = left.locks.iter().find(|lock| is_left(lock)) {
            let key = lock.key.escape_ascii();
            let violation =
                format!("{key} is locked by {start_version}, although all its locks were resolved");
            self.scheduler.lock().violated(violation);
        }
        Some(())
    }
}
