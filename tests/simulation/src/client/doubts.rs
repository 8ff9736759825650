//! A client that doubts what it is told: it asks every replica whether a key exists that it has deleted, and looks for locks that
//! a region says it has ended.
//!
//! *Place*: [`crate::run`] starts them in some seeds. Their keys are their own.
//!
//! *Next stop*: [`super::foreign`].

use super::foreign::{TIMEOUT, put, stored};
use super::work::Work;
use bytes::Bytes;
use std::time::Duration;
use yadkv_client::TransactionClient;
use yadkv_proto::kvrpcpb::{
    Mutation, Op, PrewriteRequest, PrewriteResponse, ResolveLockRequest, ResolveLockResponse,
    ScanLockRequest, ScanLockResponse,
};
use yadkv_proto::pdpb::RequestHeader;

/// Keys of a transaction that is ended at once.
const KEYS: u64 = 5;
const TTL_MS: u64 = 3_000;
/// How long a deletion is waited for, and how often it is tried.
pub(super) const SOON: Duration = Duration::from_millis(100);
const TRIES: u32 = 30;

/// A transaction of one change, to be committed by one call.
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

impl Work {
    /// One doubt after the other until the history says stop.
    pub async fn doubts(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let pause = self.random.between(10, 300);
            self.sleep(pause).await;
            // What does not succeed is left to the next one.
            let _ = match self.random.chance(700) {
                true => self.deletes(&client).await,
                false => self.ends_all().await,
            };
        }
        self.history.lock().working -= 1;
    }

    /// A key that was deleted exists nowhere, whoever takes itself for the leader.
    async fn deletes(&self, client: &TransactionClient) -> Option<()> {
        let name = format!("doubt/{}", self.client);
        let header = self.header().await?;
        let key = stored(&name);
        if self.delete(&header, &key).await.is_some() {
            self.ask_all(&header, &key).await;
        }
        // It is there until the next time, also for whoever hears nothing of what comes then.
        let transaction = client.begin().await.ok()?;
        transaction.put(name, "here").ok()?;
        transaction.commit().await.ok()?;
        Some(())
    }

    /// Deletes it at whoever leads, as soon as somebody does: whoever led before may not know it yet.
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
            let asked = self.replica(header, (&region, leader), request, SOON);
            if let Some(PrewriteResponse {
                one_pc_commit_ts: 1..,
                ..
            }) = asked.await
            {
                return Some(());
            }
            self.sleep(SOON.as_millis() as u64).await;
        }
        None
    }

    async fn ask_all(&self, header: &Option<RequestHeader>, key: &Bytes) -> Option<()> {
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
                let law = format!("{name} exists on store {store}, although it was deleted");
                self.scheduler.lock().violated(law);
            }
        }
        Some(())
    }

    /// A region that has ended a transaction has none of its locks.
    async fn ends_all(&self) -> Option<()> {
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
        // No keys: all of them.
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
            let law =
                format!("{key} is locked by {start_version}, although all its locks were ended");
            self.scheduler.lock().violated(law);
        }
        Some(())
    }
}
