//! Snapshot reads.
//!
//! A lock may belong to a transaction that commits at or below the snapshot's timestamp, so a read
//! that encounters one resolves it and retries.

use super::lock_resolver::{Others, Resolution, resolves_others};
use super::lock_wait::LockWaiter;
use super::{Shared, TransactionError, TransactionResult};
use crate::planted::{self, Planted};
use crate::routing::expect;
use crate::routing::retry::{Effect, RetryBudget};
use crate::tso::Timestamp;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use yadkv_proto::extensionpb::Transaction;
use yadkv_proto::kvrpcpb::{
    BatchGetRequest, BatchGetResponse, Context, GetRequest, GetResponse, KeyError, KvPair, LockInfo,
};
use yadkv_proto::time::Moment;
use yadkv_proto::transaction;

/// The number of pushed transactions that every request names. An older one is pushed again when a read
/// encounters it.
const PUSHED_MAX: usize = 64;

/// A consistent, read-only view of the data at one timestamp. It is cheap to clone.
///
/// ```no_run
/// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
/// let now = client.transactions().snapshot(client.timestamp().await?);
/// let (ada, bob) = (now.get("ada").await?, now.get("bob").await?);
/// println!("{ada:?} and {bob:?} are consistent");
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Snapshot {
    pub(super) shared: Arc<Shared>,
    timestamp: Timestamp,
    /// Transactions that will commit above this snapshot, whose locks reads may ignore.
    pushed: Arc<Mutex<VecDeque<Transaction>>>,
    /// Says whether followers may serve the reads.
    pub(super) reads: Effect,
    /// The transaction whose reads this snapshot validates, if any.
    validates: Option<LockWaiter>,
    /// The reads wait for no lock after this time.
    lock_deadline: Option<Moment>,
}

impl Snapshot {
    pub(super) fn new(
        shared: Arc<Shared>,
        timestamp: Timestamp,
        lock_deadline: Option<Moment>,
    ) -> Self {
        Self {
            shared,
            timestamp,
            pushed: Arc::default(),
            reads: Effect::Read,
            validates: None,
            lock_deadline,
        }
    }

    pub(super) fn budget(&self, call: &'static str, effect: Effect) -> RetryBudget {
        let budget = self.shared.router.budget(call, effect);
        budget.with_lock_deadline(self.lock_deadline)
    }

    /// Returns the snapshot in which a prewritten transaction repeats its reads. It ignores that transaction's locks.
    ///
    /// It must not inherit the transactions that the first reads have pushed. They commit above the start
    /// timestamp, but may well commit below `commit`.
    pub(super) fn for_validation(
        &self,
        commit: Timestamp,
        own: Transaction,
        waiter: LockWaiter,
    ) -> Self {
        let mut ignored = VecDeque::from([own]);
        if planted::is(Planted::ValidationKeepsPushed) {
            ignored.extend(self.pushed.lock().iter().cloned());
        }
        Self {
            pushed: Arc::new(Mutex::new(ignored)),
            validates: Some(waiter),
            ..Self::new(self.shared.clone(), commit, self.lock_deadline)
        }
    }

    /// Lets the nearest replica serve the reads, if it has all commits up to the snapshot's timestamp. The
    /// results are the same as the leader's.
    ///
    /// ```no_run
    /// # async fn example(snapshot: yadkv_client::Snapshot) -> Result<(), yadkv_client::TransactionError> {
    /// println!("{:?}", snapshot.stale().get("greeting").await?);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn stale(self) -> Self {
        Self {
            reads: Effect::StaleRead,
            ..self
        }
    }

    /// Returns the snapshot's timestamp.
    ///
    /// ```no_run
    /// # fn example(snapshot: yadkv_client::Snapshot) {
    /// println!("at {}", snapshot.timestamp().version());
    /// # }
    /// ```
    pub fn timestamp(&self) -> Timestamp {
        self.timestamp
    }

    pub(super) fn context(&self, mut context: Box<Context>) -> Option<Box<Context>> {
        for pushed in self.pushed.lock().iter() {
            transaction::mark_resolved(&mut context, pushed.clone());
        }
        Some(context)
    }

    /// Returns a key's value in this snapshot, or `None` if it did not exist.
    ///
    /// ```no_run
    /// # async fn example(snapshot: yadkv_client::Snapshot) -> Result<(), yadkv_client::TransactionError> {
    /// println!("{:?}", snapshot.get("greeting").await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get(&self, key: impl AsRef<[u8]>) -> TransactionResult<Option<Bytes>> {
        let key = self.shared.router.keyspace.wire_key(key.as_ref());
        Ok(self.get_wire_key(&key).await?.map(|pair| pair.value))
    }

    pub(super) async fn get_wire_key(&self, key: &Bytes) -> TransactionResult<Option<KvPair>> {
        let call = "transaction get";
        let mut budget = self.budget(call, self.reads);
        loop {
            let request = |context| GetRequest {
                context: self.context(context),
                key: key.clone(),
                version: self.timestamp.version(),
                ..Default::default()
            };
            let response: GetResponse = self
                .shared
                .point(&mut budget, key, |context| request(context).into())
                .await?;
            match response.error {
                None if response.not_found => return Ok(None),
                None => {
                    return Ok(Some(KvPair {
                        key: key.clone(),
                        value: response.value,
                        expires_ms: response.expires_ms,
                        ..KvPair::default()
                    }));
                }
                Some(error) => {
                    self.handle_key_error(&mut budget, *error, Others::NONE)
                        .await?
                }
            }
        }
    }

    /// Returns the values of the keys in the given order, with `None` for missing keys.
    ///
    /// ```no_run
    /// # async fn example(snapshot: yadkv_client::Snapshot) -> Result<(), yadkv_client::TransactionError> {
    /// let values = snapshot.batch_get(["ada", "bob"]).await?;
    /// assert_eq!(values.len(), 2);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> TransactionResult<Vec<Option<Bytes>>> {
        let keyspace = &self.shared.router.keyspace;
        let keys: Vec<Bytes> = keys
            .into_iter()
            .map(|key| keyspace.wire_key(key.as_ref()))
            .collect();
        let found = self.get_wire_keys(keys.clone()).await?;
        let value = |key| found.get(key).map(|pair| pair.value.clone());
        Ok(keys.iter().map(value).collect())
    }

    /// Returns the pairs of the keys that exist.
    pub(super) async fn get_wire_keys(
        &self,
        mut keys: Vec<Bytes>,
    ) -> TransactionResult<BTreeMap<Bytes, KvPair>> {
        let call = "transaction batch get";
        let mut budget = self.budget(call, Effect::Read);
        let mut found = BTreeMap::new();
        keys.sort();
        keys.dedup();
        let mut reads = self.reads;
        while !keys.is_empty() {
            let asked = std::mem::take(&mut keys);
            let router = &self.shared.router;
            let mut round = router.budget(call, reads);
            // A validation needs no values, and must not hold more of them than one response has.
            if self.validates.is_some() {
                round = round.with_one_response_per_shard();
            }
            let request = |context, keys| {
                BatchGetRequest {
                    context: self.context(context),
                    keys,
                    version: self.timestamp.version(),
                    need_commit_ts: self.validates.is_some(),
                }
                .into()
            };
            let sent = router.send_all(&mut round, asked, request, &|_, _| {});
            let mut errors = Vec::new();
            for (asked, answer) in sent.await? {
                let bytes = answer.encoded_len();
                let response: BatchGetResponse = expect(&budget, answer)?;
                // TiKV reports an in-memory lock for the whole request, and then returns no pair.
                if let Some(error) = response.error {
                    keys.extend(asked);
                    errors.push(*error);
                    continue;
                }
                // A large batch must have time left for the locks that it meets late.
                if response.pairs.iter().all(|pair| pair.error.is_none()) {
                    budget.earn(asked.len(), bytes, &router.options);
                }
                for mut pair in response.pairs {
                    let Some(error) = pair.error.take() else {
                        found.insert(pair.key.clone(), pair);
                        continue;
                    };
                    // TiKV leaves the key of a locked pair empty.
                    let lock = error.locked.as_ref().map(|lock| lock.key.clone());
                    keys.push(lock.unwrap_or(pair.key));
                    errors.push(*error);
                }
            }
            reads = Effect::Read;
            self.handle_key_errors(&mut budget, errors).await?;
        }
        Ok(found)
    }

    /// Resolves the locks that blocked a batch, until one makes it wait. Another error ends the read first.
    async fn handle_key_errors(
        &self,
        budget: &mut RetryBudget,
        mut errors: Vec<KeyError>,
    ) -> TransactionResult<()> {
        errors.sort_by_key(|error| error.locked.is_some());
        let mut dealt_with = BTreeSet::new();
        for error in &errors {
            let Some(lock) = &error.locked else {
                return Err(self.failed(budget.call, error.clone()));
            };
            if dealt_with.contains(&lock.lock_version) {
                continue;
            }
            match self
                .handle_lock(budget, lock, Others::Listed(&errors))
                .await?
            {
                Resolution::Alive => break,
                // A small transaction is resolved key by key.
                Resolution::Resolved if !resolves_others(lock) => {}
                Resolution::Resolved | Resolution::Pushed => {
                    dealt_with.insert(lock.lock_version);
                }
            }
        }
        Ok(())
    }

    /// Resolves the lock that blocked a read, so that it can be retried. Other errors are returned.
    pub(super) async fn handle_key_error(
        &self,
        budget: &mut RetryBudget,
        error: KeyError,
        others: Others<'_>,
    ) -> TransactionResult<()> {
        let Some(lock) = &error.locked else {
            return Err(self.failed(budget.call, error));
        };
        self.handle_lock(budget, lock, others).await?;
        Ok(())
    }

    async fn handle_lock(
        &self,
        budget: &mut RetryBudget,
        lock: &LockInfo,
        others: Others<'_>,
    ) -> TransactionResult<Resolution> {
        if let Some(waiter) = self.validates {
            return self.yield_to(budget, lock, others, waiter).await;
        }
        let resolution = self
            .shared
            .resolve_or_wait(budget, lock, others, self.timestamp.version())
            .await
            .map_err(|error| budget.without_effect(error))?;
        if resolution == Resolution::Pushed {
            let mut pushed = self.pushed.lock();
            if pushed.len() >= PUSHED_MAX {
                pushed.pop_front();
            }
            pushed.push_back(transaction::of_lock(lock));
        }
        Ok(resolution)
    }

    /// Treats a lock as a prewrite does. If validations pushed instead, two transactions that read each other's
    /// keys could send each other back for ever.
    async fn yield_to(
        &self,
        budget: &mut RetryBudget,
        lock: &LockInfo,
        others: Others<'_>,
        waiter: LockWaiter,
    ) -> TransactionResult<Resolution> {
        let resolution = self.shared.resolve_or_wait(budget, lock, others, 0).await;
        let resolution = resolution.map_err(|error| budget.without_effect(error))?;
        if resolution == Resolution::Alive && budget.elapsed() >= waiter.limit(lock) {
            let key = self.shared.user_key(lock.key.clone());
            return Err(TransactionError::Conflict { key });
        }
        Ok(resolution)
    }

    fn failed(&self, call: &'static str, error: KeyError) -> TransactionError {
        TransactionError::of(call, error, &Bytes::new(), |key| self.shared.user_key(key))
    }
}
