//! The commit protocols.
//!
//! | protocol | used for | commit point |
//! |---|---|---|
//! | one-phase commit (1PC) | few keys in one region | the only prewrite |
//! | async commit | few keys in several regions | the last prewrite, at the greatest `min_commit_ts` |
//! | two-phase commit (2PC) | many keys, or as a fallback | the commit of the primary key |
//!
//! Heartbeats extend the primary lock's TTL until the outcome is decided. A background task then
//! commits or rolls back the remaining locks.
//!
//! If the response to a request that can commit the transaction is lost, the result is
//! [`TransactionError::Undetermined`] and nothing is rolled back. A write conflict is final even if
//! an earlier attempt is still in flight, because that attempt will encounter the same conflict.
//!
//! The deadlock detector does not see a prewrite that backs off. A transaction that holds locks
//! therefore limits its own waits ([`Committer::lock_wait_limit`]).
//!
//! # Example
//!
//! A transaction that started at 10 writes its primary `a` and, in another region, `z`. The last column
//! is what a [lock resolver](super::lock_resolver) does if the client dies after the step.
//!
//! | protocol | step | once the TTL is over |
//! |---|---|---|
//! | 2PC | Lock `a`, and then `z`. | It rolls back both, because `a` is not committed. |
//! | | Get 20 from PD, and commit `a`. The call returns. | It commits `z` at 20. |
//! | async commit | Lock `a`, which lists `z`. The store answers 15. | It rolls back both, because `z` has no lock. |
//! | | Lock `z`, whose region was read at 17. The store answers 18, and the call returns. | It commits both at 18. |
//!
//! The prewrites of an async commit run concurrently. Its timestamp is the greatest answer, so the reader
//! at 17 was right not to see the new `z`.

use super::change::Change;
use super::lock_resolver::{Resolution, SMALL_TXN_KEYS};
use super::transaction::{Inner, Locks, Transaction, ended};
use super::{Shared, TransactionError, TransactionResult, without_effect};
use crate::error::Error;
use crate::planted::{self, Planted};
use crate::routing::expect;
use crate::routing::retry::{Effect, RetryBudget};
use crate::tso::Timestamp;
use bytes::Bytes;
use futures::future::{Either, select};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::kvrpcpb::prewrite_request::{ForUpdateTsConstraint, PessimisticAction};
use yadkv_proto::kvrpcpb::{
    BatchRollbackRequest, CommitRequest, CommitResponse, Context, KeyError, LockInfo, Mutation, Op,
    PrewriteRequest, PrewriteResponse, TxnHeartBeatRequest, TxnHeartBeatResponse,
};
use yadkv_proto::time::Moment;

/// The lock TTL after the last heartbeat. A shorter one aborts slow clients, and a longer one lets
/// dead clients block others for longer.
const LOCK_TTL: Duration = Duration::from_secs(3);
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The key limit of 1PC and async commit, whose primary lock lists all secondary keys.
const KEYS_MAX: usize = 256;
/// The limit on the total size of those keys.
const KEYS_BYTES_MAX: usize = 8 << 10;

/// The longest wait of a prewrite that may be part of a deadlock with pessimistic locks.
const WAIT_WITH_LOCKS_MAX: Duration = Duration::from_secs(1);

const PREWRITE: &str = "transaction prewrite";
const COMMIT: &str = "transaction commit";

/// The state of one commit.
#[derive(Clone)]
struct Committer {
    shared: Arc<Shared>,
    start: u64,
    primary: Bytes,
    size: u64,
    began: Moment,
    /// The `for_update_ts` of each key that has a pessimistic lock.
    held: Arc<BTreeMap<Bytes, u64>>,
}

impl Transaction {
    /// Atomically commits the transaction's writes and returns the commit timestamp.
    ///
    /// The call returns as soon as the outcome is decided, and a background task removes the
    /// remaining locks. Before the process exits, wait for it with
    /// [`TransactionClient::wait_for_background`](super::TransactionClient::wait_for_background).
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// let transaction = client.transactions().begin().await?;
    /// transaction.put("a", "1")?;
    /// let done = transaction.commit().await?;
    /// assert_eq!(client.transactions().snapshot(done).get("a").await?.as_deref(), Some(&b"1"[..]));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn commit(self) -> TransactionResult<Timestamp> {
        let Inner {
            shared,
            view,
            writes,
            locks,
        } = &*self.0;
        let mut changes = {
            let mut writes = writes.lock();
            if writes.has_ended() {
                return Err(ended(COMMIT));
            }
            writes.end()
        };
        let Locks { primary, keys } = locks.lock().clone();
        // A key that was only locked is prewritten too. That checks that its lock has lasted, and
        // lets the commit remove it.
        for key in keys.keys() {
            changes.entry(key.clone()).or_insert(Change::Lock);
        }
        let mut mutations: Vec<Mutation> = changes
            .into_iter()
            .map(|(key, change)| mutation(key, change))
            .collect();
        if mutations.is_empty() {
            return self.start().await;
        }
        // Pessimistic locks already name a primary, at which resolvers look for the outcome.
        let is_primary = |one: &Mutation| primary.as_ref() == Some(&one.key);
        let first = mutations.iter().position(is_primary).unwrap_or(0);
        mutations.swap(0, first);
        // A transaction that has read nothing gets its start timestamp only now.
        let (start, began) = match view.get() {
            Some(view) => (view.snapshot.timestamp(), view.began),
            None => (shared.tso.timestamp().await?, shared.router.runtime.now()),
        };
        let committer = Committer {
            shared: shared.clone(),
            start: start.version(),
            primary: mutations[0].key.clone(),
            size: mutations.len() as u64,
            began,
            held: Arc::new(keys),
        };
        let keys: Vec<Bytes> = mutations.iter().map(|one| one.key.clone()).collect();
        let ended = committer
            .with_heartbeats(committer.run(mutations, view.get().is_some()))
            .await;
        match &ended {
            // 1PC leaves no locks. An undetermined transaction may be committed, and a rollback of
            // its remaining locks would then tear it apart.
            Ok(Committed::OnePhase(_)) | Err(TransactionError::Undetermined { .. }) => {}
            Ok(Committed::Async(commit)) => committer.finish_locks(keys, Some(*commit)),
            // The first key is the primary, which is already committed.
            Ok(Committed::TwoPhase(commit)) => {
                committer.finish_locks(keys[1..].to_vec(), Some(*commit))
            }
            // The error is returned below. A prewrite without a response may have locked its keys,
            // so all are rolled back.
            Err(_) => committer.finish_locks(keys, None),
        }
        match ended? {
            Committed::OnePhase(commit)
            | Committed::Async(commit)
            | Committed::TwoPhase(commit) => Ok(commit),
        }
    }
}

fn mutation(key: Bytes, change: Change) -> Mutation {
    let op = match change {
        Change::Put(_) => Op::Put,
        Change::Insert(_) => Op::Insert,
        Change::Delete => Op::Del,
        Change::Lock => Op::Lock,
    };
    Mutation {
        op: op as i32,
        key,
        value: change.value().cloned().unwrap_or_default(),
        ..Default::default()
    }
}

enum Committed {
    OnePhase(Timestamp),
    /// All keys are still locked.
    Async(Timestamp),
    /// The secondary keys are still locked.
    TwoPhase(Timestamp),
}

/// The result of an attempt at 1PC.
enum OnePhase {
    Committed(Committed),
    /// The keys do not fit one request.
    DoesNotFit,
    /// The store has locked all keys, but has fallen back to 2PC.
    Prewritten,
}

/// The prewrite fields that enable async commit and 1PC.
struct AsyncCommit {
    /// Orders this transaction after all that were committed before the call to `commit`.
    min_commit_ts: u64,
    secondaries: Vec<Bytes>,
}

impl Committer {
    async fn run(&self, mutations: Vec<Mutation>, has_read: bool) -> TransactionResult<Committed> {
        debug_assert_eq!(mutations[0].key, self.primary, "the primary comes first");
        let keys_bytes: usize = mutations.iter().map(|one| one.key.len()).sum();
        if mutations.len() > KEYS_MAX || keys_bytes > KEYS_BYTES_MAX {
            return self
                .commit_two_phase(mutations)
                .await
                .map(Committed::TwoPhase);
        }
        // No commit timestamp comes from PD here, so this bound must be above every commit that has
        // returned before. Without a read, the start timestamp is that recent itself.
        let min_commit_ts = if has_read {
            self.shared.tso.timestamp().await?.version()
        } else {
            self.start + 1
        };
        let secondaries = mutations[1..].iter().map(|one| one.key.clone()).collect();
        let async_commit = AsyncCommit {
            min_commit_ts,
            secondaries,
        };
        let mut budget = self.shared.router.budget(COMMIT, Effect::Checked);
        let ended = match self
            .try_one_phase(&mut budget, &mutations, &async_commit)
            .await
        {
            Ok(OnePhase::DoesNotFit) => {
                self.try_async_commit(&mut budget, mutations, &async_commit)
                    .await
            }
            Ok(OnePhase::Committed(committed)) => Ok(Some(committed)),
            Ok(OnePhase::Prewritten) => Ok(None),
            Err(error) => Err(error),
        };
        match ended {
            Ok(Some(ended)) => Ok(ended),
            // All keys are locked, but a store has fallen back to 2PC, so nothing is committed yet.
            Ok(None) => self.commit_primary().await.map(Committed::TwoPhase),
            // A prewrite whose response was lost may still commit the transaction.
            Err(TransactionError::Client(Error::Unavailable { last, .. }))
                if budget.may_have_executed() =>
            {
                Err(TransactionError::Undetermined { last })
            }
            // An earlier prewrite may have committed, and GC may have removed the evidence.
            Err(TransactionError::TooOld { reason }) if budget.may_have_executed() => {
                Err(TransactionError::Undetermined { last: reason })
            }
            Err(error) => Err(error),
        }
    }

    /// Prewrites all keys in one request, and asks the store to commit them at once.
    async fn try_one_phase(
        &self,
        budget: &mut RetryBudget,
        mutations: &[Mutation],
        async_commit: &AsyncCommit,
    ) -> TransactionResult<OnePhase> {
        let router = &self.shared.router;
        let mut others = router.budget(PREWRITE, Effect::Checked);
        loop {
            let make = |context, mutations| {
                PrewriteRequest {
                    try_one_pc: true,
                    ..self.prewrite_request(context, mutations, Some(async_commit))
                }
                .into()
            };
            let sent = router.send_together(budget, mutations, make);
            let Some(answer) = sent.await.map_err(without_effect)? else {
                return Ok(OnePhase::DoesNotFit);
            };
            let response: PrewriteResponse = expect(budget, answer)?;
            if response.errors.is_empty() {
                if response.one_pc_commit_ts != 0 {
                    let commit = Timestamp::from_version(response.one_pc_commit_ts);
                    return Ok(OnePhase::Committed(Committed::OnePhase(commit)));
                }
                // The store has written async-commit locks instead. This request had all keys, so
                // the set of locks is complete.
                if response.min_commit_ts != 0 {
                    let commit = Timestamp::from_version(response.min_commit_ts);
                    return Ok(OnePhase::Committed(Committed::Async(commit)));
                }
                return Ok(OnePhase::Prewritten);
            }
            self.handle_key_errors(budget, &mut others, response.errors, true)
                .await?;
        }
    }

    /// Prewrites all keys with async commit. Returns `None` if a store fell back to 2PC.
    async fn try_async_commit(
        &self,
        budget: &mut RetryBudget,
        mutations: Vec<Mutation>,
        async_commit: &AsyncCommit,
    ) -> TransactionResult<Option<Committed>> {
        let times = self.prewrite(budget, mutations, Some(async_commit)).await?;
        // A resolver applies the same rule to the locks, so both reach the same timestamp.
        let committed = !times.contains(&0);
        let commit = times.into_iter().max().filter(|_| committed);
        Ok(commit.map(|commit| Committed::Async(Timestamp::from_version(commit))))
    }

    /// Returns how long a prewrite may wait for a live lock before it reports a conflict.
    ///
    /// Only two waits are unlimited, and neither can form a cycle: that of an optimistic 1PC, which holds no lock, and that
    /// for an older transaction's prewrite. client-go also reports a conflict for a younger transaction's lock.
    fn lock_wait_limit(&self, lock: &LockInfo, is_one_phase: bool) -> Duration {
        if !self.held.is_empty() {
            WAIT_WITH_LOCKS_MAX
        } else if is_one_phase {
            Duration::MAX
        } else if lock.lock_type() == Op::PessimisticLock {
            WAIT_WITH_LOCKS_MAX
        } else if lock.lock_version > self.start {
            Duration::ZERO
        } else {
            Duration::MAX
        }
    }

    /// Resolves or waits for the locks that blocked a prewrite, and returns any other key error.
    async fn handle_key_errors(
        &self,
        prewrites: &RetryBudget,
        budget: &mut RetryBudget,
        errors: Vec<KeyError>,
        is_one_phase: bool,
    ) -> TransactionResult<()> {
        let mut dealt_with = BTreeSet::new();
        for error in errors {
            let Some(lock) = &error.locked else {
                let user_key = |key| self.shared.user_key(key);
                return Err(TransactionError::of(
                    PREWRITE,
                    error,
                    &self.primary,
                    user_key,
                ));
            };
            if dealt_with.contains(&lock.lock_version) {
                continue;
            }
            let resolution = self
                .shared
                .resolve_or_wait(budget, lock, 0)
                .await
                .map_err(without_effect)?;
            // An earlier prewrite without a response could still commit the transaction, which a conflict would deny.
            if resolution == Resolution::Alive
                && !prewrites.may_have_executed()
                && budget.elapsed() >= self.lock_wait_limit(lock, is_one_phase)
            {
                let key = self.shared.user_key(lock.key.clone());
                return Err(TransactionError::Conflict { key });
            }
            // The errors come from one region, where a large transaction is resolved all at once. A
            // live transaction needs only one backoff.
            if resolution != Resolution::Resolved || lock.txn_size > SMALL_TXN_KEYS {
                dealt_with.insert(lock.lock_version);
            }
        }
        Ok(())
    }

    fn prewrite_request(
        &self,
        context: Box<Context>,
        mutations: Vec<Mutation>,
        async_commit: Option<&AsyncCommit>,
    ) -> PrewriteRequest {
        let check = |one: &Mutation| {
            if self.held.contains_key(&one.key) {
                PessimisticAction::DoPessimisticCheck as i32
            } else {
                PessimisticAction::DoConstraintCheck as i32
            }
        };
        let has_primary = mutations.iter().any(|one| one.key == self.primary);
        PrewriteRequest {
            context: Some(context),
            primary_lock: self.primary.clone(),
            start_version: self.start,
            lock_ttl: ttl_ms(&self.shared, self.began),
            txn_size: self.size,
            for_update_ts: self.held.values().max().copied().unwrap_or(0),
            pessimistic_actions: if self.held.is_empty() {
                Vec::new()
            } else {
                mutations.iter().map(check).collect()
            },
            for_update_ts_constraints: self.constraints(&mutations),
            // A non-zero value lets readers push the commit timestamp above their snapshot.
            min_commit_ts: async_commit
                .map_or(self.start + 1, |async_commit| async_commit.min_commit_ts),
            use_async_commit: async_commit.is_some(),
            // A resolver gets from any lock to the primary, and from there to all others.
            secondaries: match async_commit.filter(|_| has_primary) {
                Some(async_commit) => async_commit.secondaries.clone(),
                None => Vec::new(),
            },
            // A non-zero value tells the store that this client can fall back to 2PC.
            max_commit_ts: u64::MAX,
            mutations,
            ..Default::default()
        }
    }

    /// Names the pessimistic lock that each key must still have. [`super::pessimistic`] shows the update that
    /// could be lost otherwise.
    fn constraints(&self, mutations: &[Mutation]) -> Vec<ForUpdateTsConstraint> {
        let mut constraints = Vec::new();
        if planted::is(Planted::RelockAccepted) {
            return constraints;
        }
        for (index, mutation) in (0..).zip(mutations) {
            if let Some(for_update_ts) = self.held.get(&mutation.key) {
                constraints.push(ForUpdateTsConstraint {
                    index,
                    expected_for_update_ts: *for_update_ts,
                });
            }
        }
        constraints
    }

    // ANCHOR: end
    /// Prewrites all keys and commits the primary.
    async fn commit_two_phase(&self, mut mutations: Vec<Mutation>) -> TransactionResult<Timestamp> {
        let mut budget = self.shared.router.budget(PREWRITE, Effect::Checked);
        // The primary goes first, because a lock resolver that finds an expired secondary lock and
        // no primary lock rolls the transaction back.
        let secondaries = mutations.split_off(1);
        self.prewrite(&mut budget, mutations, None).await?;
        self.prewrite(&mut budget, secondaries, None).await?;
        self.commit_primary().await
    }
    // ANCHOR_END: end

    /// Prewrites the mutations and returns the `min_commit_ts` of each response.
    async fn prewrite(
        &self,
        budget: &mut RetryBudget,
        mut mutations: Vec<Mutation>,
        async_commit: Option<&AsyncCommit>,
    ) -> TransactionResult<Vec<u64>> {
        let router = &self.shared.router;
        let mut others = router.budget(PREWRITE, Effect::Checked);
        let mut times = Vec::new();
        while !mutations.is_empty() {
            let make = |context, mutations| {
                self.prewrite_request(context, mutations, async_commit)
                    .into()
            };
            let sent = router.send_all(budget, mutations, make).await;
            let mut again = Vec::new();
            for (sent, answer) in sent.map_err(without_effect)? {
                let response: PrewriteResponse = expect(budget, answer)?;
                if response.errors.is_empty() {
                    times.push(response.min_commit_ts)
                } else {
                    self.handle_key_errors(budget, &mut others, response.errors, false)
                        .await?;
                    // Only the blocked request is repeated. The other keys keep their locks.
                    again.extend(sent);
                }
            }
            mutations = again;
        }
        Ok(times)
    }

    /// Commits the primary key, which is the commit point of 2PC.
    async fn commit_primary(&self) -> TransactionResult<Timestamp> {
        let mut budget = self.shared.router.budget(COMMIT, Effect::Checked);
        loop {
            // All keys are locked before PD issues this timestamp, so a reader above it meets
            // either a lock or the committed version.
            let commit = self.shared.tso.timestamp().await?;
            let request = |context| CommitRequest {
                context: Some(context),
                start_version: self.start,
                keys: vec![self.primary.clone()],
                commit_version: commit.version(),
                ..Default::default()
            };
            let sent = self.shared.point(&mut budget, &self.primary, |context| {
                request(context).into()
            });
            let response: CommitResponse = match sent.await {
                Err(Error::OutcomeUnknown { last, .. }) => {
                    return Err(TransactionError::Undetermined { last });
                }
                sent => sent?,
            };
            match response.error {
                // A prewrite whose response was lost may have committed at another timestamp.
                None if response.commit_version != 0 => {
                    return Ok(Timestamp::from_version(response.commit_version));
                }
                None => return Ok(commit),
                // A reader has pushed `min_commit_ts`, so retry with a newer timestamp.
                Some(error) if error.commit_ts_expired.is_some() => {}
                Some(error) => {
                    let user_key = |key| self.shared.user_key(key);
                    return Err(TransactionError::of(
                        COMMIT,
                        *error,
                        &self.primary,
                        user_key,
                    ));
                }
            }
        }
    }

    /// Sends transaction heartbeats while `work` runs.
    async fn with_heartbeats<T>(&self, work: impl Future<Output = T>) -> T {
        let heartbeats = async {
            loop {
                self.shared.router.runtime.sleep(HEARTBEAT_INTERVAL).await;
                let ttl_ms = ttl_ms(&self.shared, self.began);
                heartbeat(&self.shared, &self.primary, self.start, ttl_ms).await;
            }
        };
        match select(pin!(work), pin!(heartbeats)).await {
            Either::Left((done, _)) => done,
            Either::Right((never, _)) => never,
        }
    }

    /// Commits the keys in the background, or rolls them back if `commit` is `None`.
    fn finish_locks(&self, keys: Vec<Bytes>, commit: Option<Timestamp>) {
        let this = self.clone();
        if keys.is_empty() {
            return;
        }
        let finish_locks = async move {
            let router = &this.shared.router;
            let call = "transaction follow-up";
            let sent =
                router.send_sharded(call, Effect::Checked, keys, |context, keys| match commit {
                    Some(commit) => CommitRequest {
                        context: Some(context),
                        start_version: this.start,
                        keys,
                        commit_version: commit.version(),
                        ..Default::default()
                    }
                    .into(),
                    None => BatchRollbackRequest {
                        context: Some(context),
                        start_version: this.start,
                        keys,
                        ..Default::default()
                    }
                    .into(),
                });
            sent.await
        };
        // The outcome is decided, so a failure only leaves locks for a resolver.
        self.shared.in_background(finish_locks);
    }
}

/// Returns a TTL that ends [`LOCK_TTL`] from now. TTLs are relative to the start timestamp.
pub(super) fn ttl_ms(shared: &Shared, began: Moment) -> u64 {
    let open = shared.router.runtime.now().since(began);
    (open + LOCK_TTL).as_millis() as u64
}

/// Extends the TTL of the primary lock.
pub(super) async fn heartbeat(shared: &Shared, primary: &Bytes, start: u64, ttl_ms: u64) {
    let request = |context| TxnHeartBeatRequest {
        context: Some(context),
        primary_lock: primary.clone(),
        start_version: start,
        advise_lock_ttl: ttl_ms,
        ..Default::default()
    };
    let router = &shared.router;
    let mut budget = router.budget("transaction heartbeat", Effect::Checked);
    let sent = shared.point(&mut budget, primary, |context| request(context).into());
    // The next heartbeat makes up for a lost one.
    let _: Result<TxnHeartBeatResponse, _> = sent.await;
}
