//! A workload that sends what client-go sends and the SDK does not: it changes a transaction's primary and leaves pessimistic locks
//! behind, checks a key that it does not list as a secondary, prewrites after its primary lock was lost, and has a lock request arrive
//! after the commit.
//!
//! Each client has keys of its own. The SDK, the stores' resolvers and the other workloads' scans resolve its locks. A scenario that
//! meets a fault is abandoned, which leaves further locks behind.

use super::ClientTask;
use super::rpc::{put, stored};
use bytes::Bytes;
use futures::future::join;
use yadkv_client::TransactionClient;
use yadkv_proto::kvrpcpb::prewrite_request::PessimisticAction;
use yadkv_proto::kvrpcpb::{
    Action, BatchRollbackRequest, BatchRollbackResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, CommitRequest, CommitResponse, Mutation, Op, PessimisticLockRequest,
    PessimisticLockResponse, PessimisticLockWakeUpMode, PrewriteRequest, PrewriteResponse,
    ResolveLockRequest, ResolveLockResponse,
};
use yadkv_proto::pdpb::RequestHeader;
use yadkv_proto::ts::Ts;

/// The TTL of locks that are abandoned on purpose.
const SHORT_TTL_MS: u64 = 300;
const TTL_MS: u64 = 2000;
/// client-go declines async commit this long after a transaction's start.
const MAX_COMMIT_MS: u64 = 2000;

/// One transaction, driven command by command. Each method returns `None` unless the command succeeded.
struct Transaction<'a> {
    work: &'a ClientTask,
    header: Option<RequestHeader>,
    start_ts: u64,
    ttl_ms: u64,
}

impl ClientTask {
    /// Runs random scenarios until the workload is stopped.
    pub async fn acts_like_client_go(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let pause = self.random.between(50, 500);
            self.sleep(pause).await;
            let (scenario, variant) = (self.random.below(4), self.random.below(4));
            if self
                .overwrite(&client, &["a", "b", "c", "z"])
                .await
                .is_none()
            {
                continue;
            }
            let _ = match scenario {
                0 => self.changes_primary(&client, variant).await,
                1 => self.fails_an_unlisted_check(&client).await,
                2 => self.locks_after_the_commit(&client).await,
                _ => self.prewrites_after_losing_the_primary().await,
            };
        }
        self.history.lock().working -= 1;
    }

    /// Starts a lock wait that only its limit can end, and returns when the wait has ended or the client has given up.
    pub async fn waits_for_an_abandoned_lock(self, hibernated_ms: u64) -> Option<()> {
        let key = self.key("abandoned");
        let holder = self.begin(TTL_MS).await?;
        holder.lock(&key, &key, -1).await?;
        self.sleep(hibernated_ms).await;
        self.begin(TTL_MS).await?.lock(&key, &key, 500).await;
        Some(())
    }

    fn name(&self, suffix: &str) -> String {
        format!("{suffix}/go/{}", self.client)
    }

    fn key(&self, suffix: &str) -> Bytes {
        stored(&self.name(suffix))
    }

    async fn begin(&self, ttl_ms: u64) -> Option<Transaction<'_>> {
        let header = self.header().await?;
        let start_ts = self.now(&header).await?;
        Some(Transaction {
            work: self,
            header,
            start_ts,
            ttl_ms,
        })
    }

    /// Writes keys through the SDK, which resolves the locks on them.
    async fn overwrite(&self, client: &TransactionClient, suffixes: &[&str]) -> Option<()> {
        let transaction = client.begin().await.ok()?;
        for suffix in suffixes {
            transaction.put(self.name(suffix), "sdk").ok()?;
        }
        transaction.commit().await.ok().map(drop)
    }

    /// Returns whether the SDK reads the value that a transaction has put.
    async fn shows(&self, client: &TransactionClient, suffix: &str, start_ts: u64) -> Option<bool> {
        let found = client.begin().await.ok()?.get(self.name(suffix)).await;
        Some(
            found
                .ok()?
                .is_some_and(|value| value == start_ts.to_string()),
        )
    }

    /// The first lock request fails in part and leaves a lock on `b` that names `a`. The transaction commits with the primary `z`.
    async fn changes_primary(&self, client: &TransactionClient, variant: u64) -> Option<()> {
        let (relocks_old_primary, meets_rust_client) = (variant & 1 == 0, variant & 2 == 0);
        let secondary = if relocks_old_primary { "a" } else { "c" };
        let (old_primary, stale, primary) = (self.key("a"), self.key("b"), self.key("z"));
        let transaction = self.begin(SHORT_TTL_MS).await?;
        transaction.lock(&old_primary, &stale, -1).await?;
        transaction
            .commit_primary(&primary, &self.key(secondary))
            .await?;
        self.sleep(SHORT_TTL_MS).await;
        if meets_rust_client {
            transaction.rolled_back_on_a_stale_status(&stale).await;
        }
        self.overwrite(client, &["b"]).await?;
        self.expect_committed(client, secondary, transaction.start_ts)
            .await
    }

    /// A delayed copy of a fair-locking request reaches the primary after its commit, while the secondary is still locked.
    async fn locks_after_the_commit(&self, client: &TransactionClient) -> Option<()> {
        let (primary, secondary) = (self.key("a"), self.key("c"));
        let transaction = self.begin(SHORT_TTL_MS).await?;
        transaction.commit_primary(&primary, &secondary).await?;
        let mut delayed = transaction.lock_request(&primary, &primary, -1);
        delayed.set_wake_up_mode(PessimisticLockWakeUpMode::WakeUpModeForceLock);
        transaction.send_lock(delayed).await;
        self.sleep(SHORT_TTL_MS).await;
        self.expect_committed(client, "c", transaction.start_ts)
            .await
    }

    async fn expect_committed(
        &self,
        client: &TransactionClient,
        suffix: &str,
        start_ts: u64,
    ) -> Option<()> {
        if !self.shows(client, suffix, start_ts).await? {
            let name = self.name(suffix);
            let violation = format!("{name} is old, although transaction {start_ts} committed it");
            self.scheduler.lock().violated(violation);
        }
        Some(())
    }

    /// An async-commit transaction has locked all the keys that it lists when its `CheckNotExists` fails.
    async fn fails_an_unlisted_check(&self, client: &TransactionClient) -> Option<()> {
        let (primary, existing) = (self.key("a"), self.key("b"));
        let transaction = self.begin(TTL_MS).await?;
        let start_ts = transaction.start_ts;
        let prewrite = transaction.asynchronous(&primary, &primary);
        transaction.prewrite(prewrite).await?;
        let fails = async {
            self.sleep(700).await;
            let mut check = transaction.asynchronous(&primary, &existing);
            check.mutations[0].set_op(Op::CheckNotExists);
            let failed = transaction.prewrite(check).await.is_none();
            transaction.roll_back(&primary).await?;
            failed.then_some(self.now(&transaction.header).await?)
        };
        let (shown, failed_at) = join(self.shows(client, "a", start_ts), fails).await;
        // After the TTL a resolver may commit the transaction. That race is the client's own.
        let is_in_time = Ts(failed_at?).physical_ms() <= Ts(start_ts).physical_ms() + TTL_MS;
        if shown? && is_in_time {
            let violation =
                format!("transaction {start_ts} is visible, although its commit failed");
            self.scheduler.lock().violated(violation);
        }
        Some(())
    }

    /// A reader pushes the pessimistic primary lock and reads past the secondary. A writer removes that lock before its prewrite comes.
    async fn prewrites_after_losing_the_primary(&self) -> Option<()> {
        // In a keyspace without other readers, which would raise `max_ts` in the primary's region.
        let primary = Bytes::from(format!("x\0\0\x01t/go/{}", self.client));
        let secondary = self.key("z");
        let transaction = self.begin(TTL_MS).await?;
        transaction.lock(&primary, &primary, -1).await?;
        transaction.lock(&primary, &secondary, -1).await?;
        let early = transaction.pessimistic(transaction.asynchronous(&primary, &secondary));
        let early = transaction.prewrite(early).await?;
        let read_ts = self.now(&transaction.header).await?;
        let pushed = transaction.status(&primary, read_ts, read_ts).await?;
        transaction.status(&primary, 0, u64::MAX).await?;
        let late = PrewriteRequest {
            secondaries: vec![secondary.clone()],
            ..transaction.pessimistic(transaction.asynchronous(&primary, &primary))
        };
        let late = transaction.prewrite(late).await?;
        let commit_ts = match early.min(late) {
            0 => self.now(&transaction.header).await?,
            _ => early.max(late),
        };
        transaction.commit(&primary, commit_ts).await?;
        if pushed == Action::MinCommitTsPushed && commit_ts <= read_ts {
            let violation = format!(
                "transaction {} committed at {commit_ts}, although a reader at {read_ts} had passed its lock",
                transaction.start_ts
            );
            self.scheduler.lock().violated(violation);
        }
        transaction.commit(&secondary, commit_ts).await
    }
}

impl Transaction<'_> {
    async fn lock(&self, primary: &Bytes, key: &Bytes, wait_timeout: i64) -> Option<()> {
        self.send_lock(self.lock_request(primary, key, wait_timeout))
            .await
    }

    fn lock_request(
        &self,
        primary: &Bytes,
        key: &Bytes,
        wait_timeout: i64,
    ) -> PessimisticLockRequest {
        PessimisticLockRequest {
            mutations: vec![Mutation {
                op: Op::PessimisticLock as i32,
                key: key.clone(),
                ..Default::default()
            }],
            primary_lock: primary.clone(),
            start_version: self.start_ts,
            for_update_ts: self.start_ts,
            min_commit_ts: self.start_ts + 1,
            lock_ttl: self.ttl_ms,
            wait_timeout,
            ..Default::default()
        }
    }

    async fn send_lock(&self, lock: PessimisticLockRequest) -> Option<()> {
        let request = |context| PessimisticLockRequest {
            context,
            ..lock.clone()
        };
        let key = &lock.mutations[0].key;
        let done: PessimisticLockResponse = self.work.store(&self.header, key, request).await?;
        (done.region_error.is_none() && done.errors.is_empty()).then_some(())
    }

    /// Locks and prewrites both keys, and commits only the primary.
    async fn commit_primary(&self, primary: &Bytes, secondary: &Bytes) -> Option<()> {
        for key in [primary, secondary] {
            self.lock(primary, key, -1).await?;
            self.prewrite(self.pessimistic(self.two_phase(primary, key)))
                .await?;
        }
        let commit_ts = self.work.now(&self.header).await?;
        self.commit(primary, commit_ts).await
    }

    fn two_phase(&self, primary: &Bytes, key: &Bytes) -> PrewriteRequest {
        PrewriteRequest {
            mutations: vec![put(key, self.start_ts)],
            primary_lock: primary.clone(),
            start_version: self.start_ts,
            min_commit_ts: self.start_ts + 1,
            lock_ttl: self.ttl_ms,
            txn_size: 1,
            ..Default::default()
        }
    }

    fn asynchronous(&self, primary: &Bytes, key: &Bytes) -> PrewriteRequest {
        PrewriteRequest {
            use_async_commit: true,
            max_commit_ts: self.start_ts + MAX_COMMIT_MS * Ts::PER_MS,
            ..self.two_phase(primary, key)
        }
    }

    fn pessimistic(&self, request: PrewriteRequest) -> PrewriteRequest {
        PrewriteRequest {
            for_update_ts: self.start_ts,
            pessimistic_actions: vec![PessimisticAction::DoPessimisticCheck as i32],
            ..request
        }
    }

    /// Returns the `min_commit_ts` of the response, which is 0 for two-phase commit.
    async fn prewrite(&self, prewrite: PrewriteRequest) -> Option<u64> {
        let request = |context| PrewriteRequest {
            context,
            ..prewrite.clone()
        };
        let key = &prewrite.mutations[0].key;
        let done: PrewriteResponse = self.work.store(&self.header, key, request).await?;
        (done.region_error.is_none() && done.errors.is_empty()).then_some(done.min_commit_ts)
    }

    async fn commit(&self, key: &Bytes, commit_version: u64) -> Option<()> {
        let request = |context| CommitRequest {
            context,
            start_version: self.start_ts,
            keys: vec![key.clone()],
            commit_version,
            ..Default::default()
        };
        let done: CommitResponse = self.work.store(&self.header, key, request).await?;
        (done.region_error.is_none() && done.error.is_none()).then_some(())
    }

    /// Succeeds if the store has evaluated the rollback, even if the transaction was committed by then.
    async fn roll_back(&self, key: &Bytes) -> Option<()> {
        let request = |context| BatchRollbackRequest {
            context,
            start_version: self.start_ts,
            keys: vec![key.clone()],
            ..Default::default()
        };
        let done: BatchRollbackResponse = self.work.store(&self.header, key, request).await?;
        done.region_error.is_none().then_some(())
    }

    /// `CheckTxnStatus` as another client sends it: a reader with its timestamp, or (0) a writer that has met a pessimistic lock.
    async fn status(&self, primary: &Bytes, read_ts: u64, current_ts: u64) -> Option<Action> {
        let request = |context| CheckTxnStatusRequest {
            context,
            primary_key: primary.clone(),
            lock_ts: self.start_ts,
            caller_start_ts: read_ts,
            current_ts,
            resolving_pessimistic_lock: read_ts == 0,
            verify_is_primary: true,
            ..Default::default()
        };
        let done: CheckTxnStatusResponse = self.work.store(&self.header, primary, request).await?;
        (done.region_error.is_none() && done.error.is_none()).then(|| done.action())
    }

    /// The Rust client takes the status of an abandoned primary for the transaction's, and rolls back the stale lock's whole region.
    async fn rolled_back_on_a_stale_status(&self, stale: &Bytes) -> Option<ResolveLockResponse> {
        let request = |context| ResolveLockRequest {
            context,
            start_version: self.start_ts,
            ..Default::default()
        };
        self.work.store(&self.header, stale, request).await
    }
}
