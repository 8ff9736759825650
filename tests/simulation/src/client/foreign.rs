//! A client that ends what others have left, and does not know transactions that their locks commit: published ones do so.
//!
//! *Place*: [`crate::run`] starts it beside the transfers, whose clients die now and then. What it does wrongly must harm nobody.
//!
//! *Source*: SurrealDB's client rolls back whatever primary has outlived its time; `gc()` of the Rust client 0.4 leaves the primary's
//! own time out when it computes that of the commit.
//!
//! *Next stop*: `storage-node/core/src/txn/met.rs`.

use super::work::{KEYS, Work};
use crate::calls::{Question, call};
use crate::scheduler::{Answer, Machine};
use crate::store::companion::MEMBERS;
use bytes::Bytes;
use std::time::Duration;
use yadkv_client::TransactionClient;
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::{
    ApiVersion, CheckSecondaryLocksRequest, CheckSecondaryLocksResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, CleanupRequest, CleanupResponse, CommitRequest, CommitResponse,
    Context, GetRequest, GetResponse, LockInfo, Mutation, Op, PrewriteRequest, PrewriteResponse,
    ResolveLockRequest, ScanLockRequest, ScanLockResponse,
};
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::pdpb::{
    GetMembersRequest, GetMembersResponse, GetMinTsRequest, GetMinTsResponse, GetRegionRequest,
    GetRegionResponse, GetStoreRequest, GetStoreResponse, RequestHeader,
};

pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
const LOGICAL_BITS: u32 = 18;
/// Keys of transactions whose client dies at once; in two regions at first.
const LEFT: [&str; 2] = ["left/c", "left/r"];
const LEFT_TTL_MS: u64 = 200;

/// A key of the keyspace DEFAULT, as published clients send it.
pub(super) fn stored(key: &str) -> Bytes {
    Bytes::from([b"x\0\0\0", key.as_bytes()].concat())
}

/// Has a key say which transaction wrote it.
pub(super) fn put(key: &Bytes, start_version: u64) -> Mutation {
    Mutation {
        op: Op::Put as i32,
        key: key.clone(),
        value: Bytes::from(start_version.to_string()),
        ..Default::default()
    }
}

impl Work {
    /// Cleans up until the history says stop.
    pub async fn cleans(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let pause = self.random.between(50, 700);
            self.sleep(pause).await;
            // What does not succeed is left to the next one.
            if self.random.chance(300) {
                let left = LEFT.map(stored);
                // Some are so slow that others take them for gone.
                let slow_ms = match self.random.chance(500) {
                    true => self.random.between(LEFT_TTL_MS, 1500),
                    false => 0,
                };
                let locked = self.leave(&left, LEFT_TTL_MS, slow_ms).await;
                let pause = self.random.between(LEFT_TTL_MS, 2 * LEFT_TTL_MS);
                self.sleep(pause).await;
                let key = self.random.pick(&LEFT);
                match locked {
                    // Stores settle such locks before they show them: one that was seen earlier is ended without a second look.
                    Some((start, _)) if self.random.chance(250) => {
                        let _ = self.roll_back(&left[0], start).await;
                    }
                    _ => {
                        let _ = self.clean(stored(key), true).await;
                    }
                }
                if let Some((start, _)) = locked {
                    self.find_left(&client, key, start).await;
                }
            }
            let (key, scans) = (self.random.pick(&KEYS), self.random.chance(500));
            let _ = self.clean(stored(key), scans).await;
        }
        self.history.lock().working -= 1;
    }

    /// A transaction that has locked all its keys is committed: they hold what it wrote, or something later.
    async fn find_left(&self, client: &TransactionClient, key: &str, start: u64) {
        let transaction = client.begin().await.expect("nobody is asked yet");
        let Ok(found) = transaction.get(key.to_owned()).await else {
            return;
        };
        let text = found
            .as_ref()
            .and_then(|value| std::str::from_utf8(value).ok());
        let by: Option<u64> = text.and_then(|text| text.parse().ok());
        if by.is_none_or(|by| by < start) {
            let law =
                format!("{key} is by {by:?}, although transaction {start} had locked all keys");
            self.scheduler.lock().violated(law);
        }
    }

    /// Locks keys that nobody else writes, which commits them, and forgets them. Waits so long between the two. When the transaction
    /// began, and was committed.
    async fn leave(&self, keys: &[Bytes; 2], lock_ttl: u64, wait_ms: u64) -> Option<(u64, u64)> {
        let header = self.header().await?;
        let start_version = self.now(&header).await?;
        // The primary's lock comes last, and may name a later time than the other one; or first, and is met alone.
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
            // None is named by a store that wants two phases.
            if !is_locked || locked.min_commit_ts == 0 {
                return None;
            }
            commit = commit.max(locked.min_commit_ts);
        }
        Some((start_version, commit))
    }

    /// Dies when the second key of a transaction is committed, and the first one is not.
    pub async fn commit_in_part(self, keys: [&str; 2]) -> Option<()> {
        let keys = keys.map(stored);
        let (start_version, commit_version) = self.leave(&keys, 20_000, 0).await?;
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

    pub(super) async fn now(&self, header: &Option<RequestHeader>) -> Option<u64> {
        let header = header.clone();
        let now: GetMinTsResponse = self.pd(GetMinTsRequest { header }).await?;
        let now = now.timestamp?;
        Some((now.physical as u64) << LOGICAL_BITS | now.logical as u64)
    }

    async fn clean(&self, key: Bytes, scans: bool) -> Option<()> {
        let header = self.header().await?;
        let now = self.now(&header).await?;
        let met: Vec<LockInfo> = match scans {
            true => {
                let request = |context| ScanLockRequest {
                    context,
                    max_version: now,
                    end_key: [&key[..], &[0]].concat().into(),
                    start_key: key.clone(),
                    ..Default::default()
                };
                let found: ScanLockResponse = self.store(&header, &key, request).await?;
                found.locks
            }
            false => {
                let request = |context| GetRequest {
                    context,
                    key: key.clone(),
                    version: now,
                    ..Default::default()
                };
                let found: GetResponse = self.store(&header, &key, request).await?;
                found.error?.locked.map(|lock| *lock).into_iter().collect()
            }
        };
        let is_over = |lock: &LockInfo| {
            (lock.lock_version >> LOGICAL_BITS) + lock.lock_ttl < now >> LOGICAL_BITS
        };
        for lock in met.into_iter().filter(is_over) {
            let commit_version = match scans && lock.use_async_commit {
                true => self.misjudge(&header, &lock, now).await?,
                false => {
                    self.roll_back(&lock.primary_lock, lock.lock_version)
                        .await?
                }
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

    /// Asks that a primary be rolled back, however young it is. When its transaction was committed; 0: never.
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

    /// When a transaction was committed, by the locks of all keys but the primary; 0: never.
    async fn misjudge(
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

    pub(super) async fn header(&self) -> Option<Option<RequestHeader>> {
        let members: GetMembersResponse = self.pd(GetMembersRequest::default()).await?;
        let cluster_id = members.header?.cluster_id;
        Some(Some(RequestHeader {
            cluster_id,
            ..Default::default()
        }))
    }

    async fn pd<T: TryFrom<PdResponse>>(&self, request: impl Into<PdRequest>) -> Option<T> {
        let (request, machine) = (request.into(), Machine::Client(self.client));
        for member in 0..MEMBERS {
            let question = Question::Pd(request.clone());
            let asked = call(
                &self.scheduler,
                machine,
                Machine::Pd(member),
                question,
                TIMEOUT,
            );
            if let Answer::Pd(answer) = asked.await {
                return T::try_from(*answer).ok();
            }
        }
        None
    }

    /// Asks the leader of a key, as the placement driver knows it.
    pub(super) async fn store<T: TryFrom<StoreResponse>, R: Into<StoreRequest>>(
        &self,
        header: &Option<RequestHeader>,
        key: &Bytes,
        request: impl Fn(Option<Box<Context>>) -> R,
    ) -> Option<T> {
        let (region, leader) = self.region(header, key).await?;
        self.replica(header, (&region, leader), request, TIMEOUT)
            .await
    }

    /// The region of a key and who leads it, as the placement driver knows them.
    pub(super) async fn region(
        &self,
        header: &Option<RequestHeader>,
        key: &Bytes,
    ) -> Option<(Region, Peer)> {
        let found: GetRegionResponse = self
            .pd(GetRegionRequest {
                header: header.clone(),
                region_key: codec::encode(key),
                ..Default::default()
            })
            .await?;
        Some((found.region?, found.leader?))
    }

    /// Asks a replica, whoever leads.
    pub(super) async fn replica<T: TryFrom<StoreResponse>, R: Into<StoreRequest>>(
        &self,
        header: &Option<RequestHeader>,
        (region, peer): (&Region, Peer),
        request: impl Fn(Option<Box<Context>>) -> R,
        patience: Duration,
    ) -> Option<T> {
        let found: GetStoreResponse = self
            .pd(GetStoreRequest {
                header: header.clone(),
                store_id: peer.store_id,
            })
            .await?;
        let to = Machine::at(&found.store?.address)?;
        let mut context = Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: Some(peer),
            ..Default::default()
        };
        context.set_api_version(ApiVersion::V2);
        let question = Question::Store(request(Some(Box::new(context))).into());
        let asked = call(
            &self.scheduler,
            Machine::Client(self.client),
            to,
            question,
            patience,
        );
        match asked.await {
            Answer::Store(answer) => T::try_from(*answer).ok(),
            _ => None,
        }
    }
}
