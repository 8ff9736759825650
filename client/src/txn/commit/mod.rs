//! The commit protocols.
//!
//! | protocol | used for | commit point |
//! |---|---|---|
//! | one-phase commit (1PC) | few keys in one region, or [many](large) on request | the only prewrite |
//! | async commit | few keys in several regions | the last prewrite, at the greatest `min_commit_ts` |
//! | two-phase commit (2PC) | many keys, reads that need [validation](super::validation), or as a fallback | the commit of the primary key |
//!
//! Heartbeats extend the primary lock's TTL until the outcome is decided. A background task then
//! commits or rolls back the remaining locks.
//!
//! If a request that can commit the transaction gets no response, the client [settles](settle) the outcome.
//!
//! [`super::lock_wait`] says how long a commit waits for other transactions.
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

mod blind;
mod finish;
mod large;
mod prewrite;
mod reached;
mod settle;
mod validated;

use super::buffer::Ending;
use super::change::{Change, Check, Expiry, Write, is_small_keys};
use super::counter::Counting;
use super::expiry;
use super::locks::Locks;
use super::read_set::ReadSet;
use super::transaction::{Inner, Origin, Transaction};
use super::{Isolation, Shared, TransactionError, TransactionResult};
use crate::error::{Error, quote};
use crate::planted::{self, Planted};
use crate::routing::expect;
use crate::routing::retry::{Effect, RetryBudget};
use crate::routing::shard::ShardLimits;
use crate::tso::Timestamp;
use bytes::Bytes;
use futures::future::{Either, select};
use prewrite::{AsyncCommit, Locking};
use reached::ReachedKeys;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::extensionpb::CounterChange;
use yadkv_proto::kvrpcpb::{
    Assertion, CommitRequest, CommitResponse, Mutation, Op, PrewriteRequest, PrewriteResponse,
    TxnHeartBeatRequest, TxnHeartBeatResponse,
};
use yadkv_proto::time::Moment;

/// The lock TTL after the last heartbeat. A shorter one aborts slow clients, and a longer one lets
/// dead clients block others for longer.
const LOCK_TTL: Duration = Duration::from_secs(3);
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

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
    reached: Arc<ReachedKeys>,
    /// The puts whose values the store computes.
    counters: Vec<CounterChange>,
    /// True if a 1PC of the transaction is a [blind write](blind).
    is_blind: bool,
    /// True if a live lock ends the commit, because the next attempt will queue for the key.
    yields: bool,
    lock_deadline: Option<Moment>,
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
        let inner = &*self.inner;
        if inner.awaits_result.load(Ordering::SeqCst) {
            self.rollback();
            let reason = "the closure of run_once cannot commit: return its result instead".into();
            return Err(Error::Refused {
                call: COMMIT,
                reason,
            }
            .into());
        }
        // TiKV would ignore the expiry, and keep the key for ever.
        let expiring = inner
            .writes
            .lock()
            .changes()
            .iter()
            .find(|(_, change)| change.expiry.is_some())
            .map(|(key, _)| key.clone());
        if let Some(key) = expiring {
            let router = &inner.shared.router;
            let mut budget = router.budget(expiry::CALL, Effect::Read);
            router
                .require_yadkv(&mut budget, &key)
                .await
                .inspect_err(|_| self.clone().rollback())?;
        }
        let counting = self.plan_counters().await?;
        if let Counting::ByClient(keys) = &counting {
            for key in keys {
                self.acquire_lock(key).await?;
            }
        }
        let changes = self.open_writes(COMMIT)?.end(Ending::Commit);
        // If a closure commits by itself and that may have succeeded, no earlier error may make it run again.
        *inner.retryable.lock() = None;
        let spare = matches!(counting, Counting::ByStore).then(|| changes.clone());
        let mut committed = self.commit_changes(changes).await;
        // A clone may have read since the plan was made. A second transaction would not validate that read.
        if let (Err(TransactionError::Conflict { .. }), Some(changes)) = (&committed, spare)
            && inner.origin.get().is_none()
        {
            committed = Box::pin(self.commit_behind_locks(changes)).await;
        }
        match &committed {
            Ok(timestamp) => {
                inner.committed_at.get_or_init(|| *timestamp);
            }
            Err(error) if error.is_retryable() => *inner.retryable.lock() = Some(error.clone()),
            // The caller gets this error below. It is not remembered, because the commit may have succeeded.
            Err(_) => {}
        }
        committed
    }

    /// Commits the counters of a blind write that has conflicted, as one does behind a queue of pessimistic locks.
    ///
    /// The conflict has had no effect, and nothing was read, so a new transaction can take its place. That one joins the queue.
    async fn commit_behind_locks(
        &self,
        changes: BTreeMap<Bytes, Change>,
    ) -> TransactionResult<Timestamp> {
        let second = Self::new(self.inner.shared.clone(), self.inner.mode, false);
        for key in changes.keys() {
            second.acquire_lock(key).await?;
        }
        second.open_writes(COMMIT)?.end(Ending::Commit);
        second.commit_changes(changes).await
    }

    async fn commit_changes(
        &self,
        mut changes: BTreeMap<Bytes, Change>,
    ) -> TransactionResult<Timestamp> {
        let inner = &*self.inner;
        let mut locks = inner.locks.lock().clone();
        // The writes have ended, so a read that is recorded later cannot have influenced them.
        let reads = std::mem::take(&mut *inner.reads.lock());
        // A read that has run beside the lock request was not known when the lock was granted.
        let is_stale = |key: &&Bytes| inner.is_outdated(&locks, key) && reads.has_read(key);
        let user_key = |key: &Bytes| inner.shared.user_key(key.clone());
        let failure = match (
            locks.values.keys().find(is_stale),
            locks.find_failed_check(
                &changes,
                inner
                    .snapshot
                    .get()
                    .map_or(0, |snapshot| snapshot.timestamp().physical_ms),
            ),
        ) {
            (Some(key), _) => Some(TransactionError::Conflict { key: user_key(key) }),
            (None, Some((key, Check::Absent))) => {
                Some(TransactionError::AlreadyExists { key: user_key(key) })
            }
            (None, Some((key, Check::Exists))) => {
                Some(TransactionError::NotFound { key: user_key(key) })
            }
            (None, None) => None,
        };
        if let Some(error) = failure.or_else(|| self.compute_counters(&mut changes, &locks).err()) {
            inner.release_locks();
            return Err(error);
        }
        let unused = locks.take_unused(&changes);
        // A key that was only locked is prewritten too. That checks that its lock has lasted, and
        // lets the commit remove it.
        for key in locks.keys.keys() {
            changes.entry(key.clone()).or_insert(Change::LOCK);
        }
        let committed = if changes.is_empty() {
            // A transaction that only reads is serializable at its snapshot.
            self.start().await
        } else {
            let first_expiry = expiry::first_expiry(&changes, &locks, &reads);
            let mut reads = match inner.mode.isolation {
                Isolation::Serializable => reads.finish(),
                Isolation::Snapshot => reads.into_fences(),
            };
            reads.first_expiry = first_expiry;
            inner.commit(changes, locks, reads).await
        };
        // These locks have kept writers away from keys that the commit has validated.
        inner.release(unused);
        committed
    }
}

impl Inner {
    async fn commit(
        &self,
        changes: BTreeMap<Bytes, Change>,
        locks: Locks,
        mut reads: ReadSet,
    ) -> TransactionResult<Timestamp> {
        let shared = &self.shared;
        let reached = ReachedKeys::new(changes.keys().cloned().collect());
        let counters = Vec::from_iter(
            changes
                .iter()
                .filter_map(|(key, change)| counter_change(key, change)),
        );
        // A clone may have added a counter or a TTL since the commit has begun. TiKV would ignore it.
        let has_new_form = !counters.is_empty()
            || changes
                .values()
                .any(|change| matches!(change.expiry, Some(Expiry::After(_))));
        if has_new_form && !shared.router.writers.has_seen_yadkv() {
            self.release_locks();
            let reason = "a key was changed during the commit: finish all writes first".into();
            return Err(Error::Refused {
                call: COMMIT,
                reason,
            }
            .into());
        }
        let known_origin = self.origin.get().copied();
        // A transaction that has read nothing gets its start timestamp only now.
        let origin = match known_origin {
            Some(origin) => origin,
            None => Origin::fetch(shared).await?,
        };
        let mut mutations: Vec<Mutation> = changes
            .into_iter()
            .map(|(key, change)| Mutation {
                expires_ms: change
                    .expiry
                    .map_or(0, |expiry| expiry.expires_ms(shared, origin)),
                ..mutation(key, change)
            })
            .collect();
        // Pessimistic locks already name a primary, at which resolvers look for the outcome.
        let is_primary = |one: &Mutation| locks.primary.as_ref() == Some(&one.key);
        let first = mutations.iter().position(is_primary).unwrap_or(0);
        mutations.swap(0, first);
        let has_read = known_origin.is_some();
        let is_blind = (!has_read
            || planted::is(Planted::ReaderMarkedBlind) && locks.keys.is_empty())
            && blind::only_overwrites(&mutations)
            && is_small(&mutations);
        let committer = Committer {
            shared: shared.clone(),
            start: origin.timestamp.version(),
            primary: mutations[0].key.clone(),
            size: mutations.len() as u64,
            began: origin.began,
            held: Arc::new(locks.keys),
            reached: Arc::new(reached),
            counters,
            is_blind,
            yields: self.yields,
            lock_deadline: self.mode.lock_deadline,
        };
        // The prewrite checks these keys for commits above the snapshot, and keeps them locked.
        for mutation in &mutations {
            reads.keys.remove(&mutation.key);
        }
        let largest = mutations.iter().max_by_key(|one| one.value.len());
        let largest = largest.map(|one| (one.key.clone(), one.value.len()));
        let snapshot = self.snapshot.get();
        let protocol = async {
            match snapshot {
                Some(snapshot) if !reads.is_empty() => {
                    let commit = committer.commit_validated(mutations, snapshot, &reads);
                    commit.await.map(Committed::TwoPhase)
                }
                _ if self.mode.allows_large_one_phase && !is_small(&mutations) => {
                    committer.commit_large(mutations, has_read).await
                }
                _ => committer.run(mutations, has_read).await,
            }
        };
        let keys = committer.reached.all();
        match committer.with_heartbeats(protocol).await {
            Ok(Committed::OnePhase(commit)) => Ok(commit),
            Ok(Committed::Async(commit)) => {
                committer.commit_in_background(keys.to_vec(), commit);
                Ok(commit)
            }
            Ok(Committed::TwoPhase(commit)) => {
                let secondaries = keys.iter().filter(|key| **key != committer.primary);
                committer.commit_in_background(secondaries.cloned().collect(), commit);
                Ok(commit)
            }
            // The transaction may be committed, and a rollback of its remaining locks would then tear it apart.
            Err(error @ TransactionError::Undetermined { .. }) => Err(error),
            Err(mut error) => {
                committer.roll_back_in_background();
                // Only the stores know their limit, so the put itself could not fail.
                if let (
                    TransactionError::Client(Error::TooLarge { reason, .. }),
                    Some((key, bytes)),
                ) = (&mut error, largest)
                {
                    let key = quote(&shared.user_key(key));
                    *reason = format!(
                        "{reason} (the largest value is that of key {key}, with {bytes} bytes)"
                    );
                }
                Err(error)
            }
        }
    }
}

/// A key that is only checked is locked like any other. `CheckNotExists` leaves no lock, so a resolver could commit an
/// async commit whose check has failed.
fn mutation(key: Bytes, change: Change) -> Mutation {
    let assertion = match change.check {
        Some(Check::Exists) => Assertion::Exist,
        Some(Check::Absent) if change.write == Write::Delete => Assertion::NotExist,
        Some(Check::Absent) | None => Assertion::None,
    };
    let (op, value) = match change.write {
        Write::Put(value) if change.check == Some(Check::Absent) => (Op::Insert, value),
        Write::Put(value) => (Op::Put, value),
        Write::Counter(_) => (Op::Put, Bytes::new()),
        Write::Delete => (Op::Del, Bytes::new()),
        Write::Lock => (Op::Lock, Bytes::new()),
    };
    Mutation {
        op: op as i32,
        assertion: assertion as i32,
        key,
        value,
        expires_ms: 0,
    }
}

fn counter_change(key: &Bytes, change: &Change) -> Option<CounterChange> {
    let Write::Counter(operations) = &change.write else {
        return None;
    };
    Some(CounterChange {
        key: key.clone(),
        steps: operations.iter().copied().map(Into::into).collect(),
    })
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

/// Returns whether the keys are few enough for 1PC and async commit.
fn is_small(mutations: &[Mutation]) -> bool {
    is_small_keys(mutations.iter().map(|one| &one.key))
}

impl Committer {
    fn budget(&self, call: &'static str) -> RetryBudget {
        let budget = self.shared.router.budget(call, Effect::Checked);
        budget.with_lock_deadline(self.lock_deadline)
    }

    /// Returns the budget of the requests that can commit the transaction.
    fn commit_budget(&self) -> RetryBudget {
        self.budget(COMMIT).with_settling_time()
    }

    /// Returns the lower bound for a commit timestamp that does not come from PD.
    async fn min_commit_ts(&self, has_read: bool) -> TransactionResult<u64> {
        // The bound must be above every commit that has returned before. Without a read, the start timestamp is that
        // recent itself.
        if has_read {
            Ok(self.shared.tso.timestamp().await?.version())
        } else {
            Ok(self.start + 1)
        }
    }

    async fn run(&self, mutations: Vec<Mutation>, has_read: bool) -> TransactionResult<Committed> {
        debug_assert_eq!(mutations[0].key, self.primary, "the primary comes first");
        if !is_small(&mutations) {
            return self
                .commit_two_phase(mutations)
                .await
                .map(Committed::TwoPhase);
        }
        let min_commit_ts = self.min_commit_ts(has_read).await?;
        let secondaries = mutations[1..].iter().map(|one| one.key.clone()).collect();
        let async_commit = AsyncCommit {
            min_commit_ts,
            secondaries,
        };
        let mut budget = self.commit_budget();
        let locking = Locking::AsyncCommit(&async_commit);
        let ended = match self
            .try_one_phase(&mut budget, &mutations, locking, ShardLimits::USUAL)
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
            Err(error) => self.settle_prewrites(&budget, error).await,
        }
    }

    /// Prewrites all keys in one request, and asks the store to commit them at once.
    async fn try_one_phase(
        &self,
        budget: &mut RetryBudget,
        mutations: &[Mutation],
        locking: Locking<'_>,
        limits: ShardLimits,
    ) -> TransactionResult<OnePhase> {
        let router = &self.shared.router;
        let mut others = self.budget(PREWRITE).within(budget);
        loop {
            let make = |context, mutations| {
                PrewriteRequest {
                    try_one_pc: true,
                    overwrites_until: if self.is_blind {
                        self.overwrites_until()
                    } else {
                        0
                    },
                    ..self.prewrite_request(context, mutations, locking)
                }
                .into()
            };
            let on_known = |sent: &[Mutation], response: Option<&StoreResponse>| {
                self.reached.on_known(sent, response)
            };
            let sent = router.send_together(budget, mutations, limits, make, &on_known);
            let Some(answer) = sent.await.map_err(|error| budget.without_effect(error))? else {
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
                if response.min_commit_ts != 0 && matches!(locking, Locking::AsyncCommit(_)) {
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
        let locking = Locking::AsyncCommit(async_commit);
        let times = self.prewrite(budget, mutations, locking).await?;
        // A resolver applies the same rule to the locks, so both reach the same timestamp.
        let committed = !times.contains(&0);
        let commit = times.into_iter().max().filter(|_| committed);
        Ok(commit.map(|commit| Committed::Async(Timestamp::from_version(commit))))
    }

    // ANCHOR: end
    /// Prewrites all keys and commits the primary.
    async fn commit_two_phase(&self, mutations: Vec<Mutation>) -> TransactionResult<Timestamp> {
        self.prewrite_primary_first(mutations).await?;
        self.commit_primary().await
    }

    async fn prewrite_primary_first(&self, mut mutations: Vec<Mutation>) -> TransactionResult<()> {
        let mut budget = self.budget(PREWRITE);
        // The primary goes first, because a lock resolver that finds an expired secondary lock and
        // no primary lock rolls the transaction back.
        let secondaries = mutations.split_off(1);
        self.prewrite(&mut budget, mutations, Locking::Pushable)
            .await?;
        self.prewrite(&mut budget, secondaries, Locking::Pushable)
            .await?;
        Ok(())
    }
    // ANCHOR_END: end

    /// Commits the primary key, which is the commit point of 2PC.
    async fn commit_primary(&self) -> TransactionResult<Timestamp> {
        let mut budget = self.commit_budget();
        loop {
            // All keys are locked before PD issues this timestamp, so a reader above it meets
            // either a lock or the committed version.
            let commit = self.shared.tso.timestamp().await?;
            if let Some(commit) = self.commit_primary_at(&mut budget, commit).await? {
                return Ok(commit);
            }
        }
    }

    /// Returns `None` if a reader has pushed `min_commit_ts` above `commit`. A delayed copy of the request is
    /// then refused too.
    async fn commit_primary_at(
        &self,
        budget: &mut RetryBudget,
        commit: Timestamp,
    ) -> TransactionResult<Option<Timestamp>> {
        let request = |context| CommitRequest {
            context: Some(context),
            start_version: self.start,
            keys: vec![self.primary.clone()],
            commit_version: commit.version(),
            ..Default::default()
        };
        let sent = self
            .shared
            .point(budget, &self.primary, |context| request(context).into());
        let response: CommitResponse = match sent.await {
            Ok(response) => response,
            Err(error) => return self.settle(budget, error.into()).await.map(Some),
        };
        match response.error {
            // A prewrite whose response was lost may have committed at another timestamp.
            None if response.commit_version != 0 => {
                Ok(Some(Timestamp::from_version(response.commit_version)))
            }
            None => Ok(Some(commit)),
            Some(error) if error.commit_ts_expired.is_some() => Ok(None),
            Some(error) => {
                let user_key = |key| self.shared.user_key(key);
                let error = TransactionError::of(COMMIT, *error, &self.primary, user_key);
                self.settle(budget, error).await.map(Some)
            }
        }
    }

    /// Returns the greatest `for_update_ts` of the pessimistic locks, or 0 without any.
    fn for_update_ts(&self) -> u64 {
        self.held.values().max().copied().unwrap_or(0)
    }

    /// Extends the life of the primary lock once.
    async fn heartbeat(&self, pushes: Pushes) {
        let ttl_ms = ttl_ms(&self.shared, self.began);
        heartbeat(&self.shared, &self.primary, self.start, ttl_ms, pushes).await;
    }

    /// Sends transaction heartbeats while `work` runs.
    async fn with_heartbeats<T>(&self, work: impl Future<Output = T>) -> T {
        let heartbeats = async {
            loop {
                self.shared.router.runtime.sleep(HEARTBEAT_INTERVAL).await;
                // Thousands of commits may wait for their turn at an overloaded store, and have no lock yet.
                if self.held.contains_key(&self.primary) || self.reached.has(&self.primary) {
                    self.heartbeat(Pushes::Unchanged).await;
                }
            }
        };
        match select(pin!(work), pin!(heartbeats)).await {
            Either::Left((done, _)) => done,
            Either::Right((never, _)) => never,
        }
    }
}

/// Returns a TTL that ends [`LOCK_TTL`] from now. TTLs are relative to the start timestamp.
pub(super) fn ttl_ms(shared: &Shared, began: Moment) -> u64 {
    let open = shared.router.runtime.now().since(began);
    (open + LOCK_TTL).as_millis() as u64
}

/// What a heartbeat does about readers that push the commit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pushes {
    Unchanged,
    Stopped,
}

/// Extends the TTL of the primary lock.
pub(super) async fn heartbeat(
    shared: &Shared,
    primary: &Bytes,
    start: u64,
    ttl_ms: u64,
    pushes: Pushes,
) {
    let request = |context| TxnHeartBeatRequest {
        context: Some(context),
        primary_lock: primary.clone(),
        start_version: start,
        advise_lock_ttl: ttl_ms,
        stops_pushes: pushes == Pushes::Stopped,
        ..Default::default()
    };
    let router = &shared.router;
    let mut budget = router.budget("transaction heartbeat", Effect::Checked);
    let sent = shared.point(&mut budget, primary, |context| request(context).into());
    // The next heartbeat makes up for a lost one.
    let _: Result<TxnHeartBeatResponse, _> = sent.await;
}
