//! A transaction's snapshot, write buffer and savepoints.

use super::change::Change;
use super::isolation::Isolation;
use super::read_set::ReadRecorder;
use super::snapshot::Snapshot;
use super::{Shared, TransactionError, TransactionResult};
use crate::error::Error;
use crate::raw::{Pair, ScanOptions};
use crate::tso::Timestamp;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use yadkv_proto::key::KEY_BYTES_MAX;
use yadkv_proto::time::Moment;

/// A transaction, with snapshot isolation unless its client has another [`Isolation`].
///
/// It reads from one snapshot and sees its own writes, which stay in memory until
/// [`Transaction::commit`]. Of two concurrent transactions that write the same key, at most one
/// commits. Snapshot isolation allows write skew: use [`Isolation::Serializable`], or call
/// [`lock`](Self::lock) or [`get_for_update`](Self::get_for_update) on the keys that a decision depends on.
///
/// Clones refer to the same transaction and may be used concurrently. Dropping the last clone
/// without committing rolls the transaction back.
///
/// ```no_run
/// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
/// let transaction = client.transactions().begin().await?;
/// if transaction.get("todo/7").await?.is_some() {
///     transaction.delete("todo/7")?;
///     transaction.put("done/7", "by ada")?;
/// }
/// transaction.commit().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Transaction(pub(super) Arc<Inner>);

/// The state that all clones of a transaction share.
pub(super) struct Inner {
    pub(super) shared: Arc<Shared>,
    /// Set by the first read or lock.
    pub(super) origin: OnceLock<Origin>,
    /// Set together with the origin, except in an [escalated](super::escalation) attempt.
    pub(super) snapshot: OnceLock<Snapshot>,
    /// True in an attempt of `retry` that has a next one which can escalate.
    pub(super) yields: bool,
    /// See [`super::TransactionClient::with_large_one_phase_commits`].
    pub(super) allows_large_one_phase: bool,
    pub(super) has_committed: AtomicBool,
    pub(super) reads: ReadRecorder,
    pub(super) writes: Mutex<Writes>,
    pub(super) locks: Mutex<Locks>,
}

/// The choices of a [`super::TransactionClient`] that apply to each of its transactions.
#[derive(Clone, Copy, Default)]
pub(super) struct Mode {
    pub(super) isolation: Isolation,
    pub(super) allows_large_one_phase: bool,
}

/// The start of a transaction.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    /// The start timestamp, which its locks carry.
    pub(super) timestamp: Timestamp,
    /// The local time at which that timestamp arrived.
    pub(super) began: Moment,
}

impl Origin {
    pub(super) async fn fetch(shared: &Shared) -> TransactionResult<Self> {
        let timestamp = shared.tso.timestamp().await?;
        let began = shared.router.runtime.now();
        Ok(Self { timestamp, began })
    }
}

/// The write buffer.
#[derive(Default)]
pub(super) struct Writes {
    /// The mutations by wire key.
    changes: BTreeMap<Bytes, Change>,
    /// The undo log for savepoints.
    history: Vec<(Bytes, Option<Change>)>,
    has_ended: bool,
}

impl Writes {
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the keys of the mutations, unless there are more than `count_max`.
    pub(super) fn keys_up_to(&self, count_max: usize) -> Vec<Bytes> {
        if self.changes.len() > count_max {
            return Vec::new();
        }
        self.changes.keys().cloned().collect()
    }

    /// Takes the mutations and rejects further ones.
    pub(super) fn end(&mut self) -> BTreeMap<Bytes, Change> {
        self.has_ended = true;
        self.history.clear();
        std::mem::take(&mut self.changes)
    }
}

/// The transaction's pessimistic locks.
#[derive(Clone, Default)]
pub(super) struct Locks {
    /// The first key that was locked.
    pub(super) primary: Option<Bytes>,
    /// The `for_update_ts` with which each key was first locked.
    pub(super) keys: BTreeMap<Bytes, u64>,
    /// The keys that an escalation has locked, and the application has not.
    pub(super) unrequested: BTreeSet<Bytes>,
    /// The keys that had a value when they were locked.
    pub(super) existing: BTreeSet<Bytes>,
}

impl Locks {
    /// Returns a locked key that has a value and is to be inserted. TiKV's prewrite does not check such a key.
    pub(super) fn find_duplicate(&self, changes: &BTreeMap<Bytes, Change>) -> Option<&Bytes> {
        let is_inserted = |key: &&Bytes| matches!(changes.get(*key), Some(Change::Insert(_)));
        self.existing.iter().find(is_inserted)
    }

    /// Removes and returns the unrequested keys that the commit does not need.
    pub(super) fn take_unused(&mut self, changes: &BTreeMap<Bytes, Change>) -> Vec<Bytes> {
        let has_commit = !changes.is_empty() || self.keys.len() > self.unrequested.len();
        // The other locks name the primary, so it takes part in any commit.
        let is_used = |key: &Bytes| {
            changes.contains_key(key) || (has_commit && self.primary.as_ref() == Some(key))
        };
        let unused = Vec::from_iter(self.unrequested.iter().filter(|key| !is_used(key)).cloned());
        for key in &unused {
            self.keys.remove(key);
        }
        unused
    }
}

/// A position in a transaction's writes, for [`Transaction::roll_back_to`].
///
/// ```no_run
/// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
/// let before = transaction.savepoint();
/// transaction.put("a", "1")?;
/// transaction.roll_back_to(before);
/// assert_eq!(transaction.get("a").await?, None);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Savepoint(usize);

pub(super) fn ended(call: &'static str) -> TransactionError {
    let reason = "the transaction has ended: begin another one".to_owned();
    Error::Refused { call, reason }.into()
}

impl Transaction {
    pub(super) fn new(shared: Arc<Shared>, mode: Mode, yields: bool) -> Self {
        let reads = match mode.isolation {
            Isolation::Snapshot => ReadRecorder::default(),
            Isolation::Serializable => ReadRecorder::enabled(),
        };
        Self(Arc::new(Inner {
            shared,
            origin: OnceLock::new(),
            snapshot: OnceLock::new(),
            yields,
            allows_large_one_phase: mode.allows_large_one_phase,
            has_committed: AtomicBool::new(false),
            reads,
            writes: Mutex::default(),
            locks: Mutex::default(),
        }))
    }

    /// Returns the timestamp at which the transaction reads, and takes the snapshot now if the transaction has not read yet.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// println!("it reads at {}", transaction.start().await?.version());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn start(&self) -> TransactionResult<Timestamp> {
        Ok(self.snapshot().await?.timestamp())
    }

    async fn snapshot(&self) -> TransactionResult<&Snapshot> {
        let inner = &*self.0;
        if let Some(snapshot) = inner.snapshot.get() {
            return Ok(snapshot);
        }
        let fetched = Origin::fetch(&inner.shared).await?;
        // Concurrent first reads must agree on one timestamp.
        let origin = inner.origin.get_or_init(|| fetched);
        let snapshot = || Snapshot::new(inner.shared.clone(), origin.timestamp);
        Ok(inner.snapshot.get_or_init(snapshot))
    }

    /// Returns the timestamp that the transaction's locks carry.
    pub(super) async fn start_version(&self) -> TransactionResult<u64> {
        match self.0.origin.get() {
            Some(origin) => Ok(origin.timestamp.version()),
            None => {
                let snapshot = self.snapshot().await?;
                Ok(snapshot.timestamp().version())
            }
        }
    }

    /// Returns a key's value, including this transaction's own writes.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.put("a", "1")?;
    /// assert_eq!(transaction.get("a").await?.as_deref(), Some(&b"1"[..]));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get(&self, key: impl Into<Bytes>) -> TransactionResult<Option<Bytes>> {
        let key = key.into();
        if let Some(change) = self.buffered(&key) {
            return Ok(change.value().cloned());
        }
        let key = self.0.shared.router.keyspace.wire_key(&key);
        let value = self.snapshot().await?.get_wire_key(&key).await?;
        self.0.reads.record_key(&key, value.is_some());
        Ok(value)
    }

    /// Returns the values of the keys in the given order, with `None` for missing keys.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// let accounts = transaction.batch_get(["ada", "bob"]).await?;
    /// assert_eq!(accounts.len(), 2);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> TransactionResult<Vec<Option<Bytes>>> {
        let keys: Vec<Bytes> = keys.into_iter().map(Into::into).collect();
        let keyspace = &self.0.shared.router.keyspace;
        let others = keys.iter().filter(|key| self.buffered(key).is_none());
        let others: Vec<Bytes> = others.map(|key| keyspace.wire_key(key)).collect();
        let found = self.snapshot().await?.get_wire_keys(others.clone()).await?;
        for key in &others {
            self.0.reads.record_key(key, found.contains_key(key));
        }
        let value = |key: &Bytes| match self.buffered(key) {
            Some(change) => change.value().cloned(),
            None => Some(found.get(&keyspace.wire_key(key))?.value.clone()),
        };
        Ok(keys.iter().map(value).collect())
    }

    /// Streams the pairs with `start <= key < end`, including this transaction's earlier writes. An
    /// empty `end` is unbounded.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// use futures::TryStreamExt;
    ///
    /// let open: Vec<_> = transaction.scan("todo/", "todo0", Default::default()).try_collect().await?;
    /// println!("{} things to do", open.len());
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(
        &self,
        start: impl Into<Bytes>,
        end: impl Into<Bytes>,
        options: ScanOptions,
    ) -> BoxStream<'static, TransactionResult<Pair>> {
        let writes = self.0.writes.lock();
        let buffered = writes.changes.iter();
        let buffered = buffered.filter(|(_, change)| **change != Change::Lock);
        let buffered = buffered
            .map(|(key, change)| (key.clone(), change.clone()))
            .collect();
        let this = self.clone();
        let start = start.into();
        let end = end.into();
        let pairs = async move {
            let snapshot = this.snapshot().await?.clone();
            let reads = this.0.reads.clone();
            let pairs = super::scan::scan(snapshot, buffered, reads, start, end, options);
            Ok::<_, TransactionError>(pairs)
        };
        stream::once(pairs).try_flatten().boxed()
    }

    pub(super) fn buffered(&self, key: &[u8]) -> Option<Change> {
        let key = self.0.shared.router.keyspace.wire_key(key);
        let change = self.0.writes.lock().changes.get(&key).cloned();
        change.filter(|change| *change != Change::Lock)
    }

    /// Sets a key.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.put("greeting", "hello")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> TransactionResult<()> {
        self.change(&key.into(), Change::Put(value.into()))
    }

    /// Sets a key that must not exist. If it does, [`Transaction::commit`] fails with
    /// [`TransactionError::AlreadyExists`]. A later `put` or `delete` of the key replaces the insert, and its check.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.insert("seat/12", "ada")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn insert(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> TransactionResult<()> {
        let key = key.into();
        let value = value.into();
        match self.buffered(&key) {
            // This transaction has deleted the key, so a stored value does not matter.
            Some(Change::Delete | Change::DeleteExisting) => self.change(&key, Change::Put(value)),
            Some(Change::Put(_) | Change::Insert(_)) => {
                Err(TransactionError::AlreadyExists { key })
            }
            _ => self.change(&key, Change::Insert(value)),
        }
    }

    /// Deletes a key. Deleting a missing key succeeds.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.delete("greeting")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn delete(&self, key: impl Into<Bytes>) -> TransactionResult<()> {
        self.change(&key.into(), Change::Delete)
    }

    /// Deletes a key that must exist. If it does not, [`Transaction::commit`] fails with
    /// [`TransactionError::NotFound`]. The check needs no read. A later write of the key replaces the delete, and its
    /// check.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// // At most one transaction redeems the voucher.
    /// transaction.delete_existing("voucher/81")?;
    /// transaction.put("redeemed/81", "ada")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn delete_existing(&self, key: impl Into<Bytes>) -> TransactionResult<()> {
        let key = key.into();
        match self.buffered(&key) {
            // This transaction has written the key, so a stored value does not matter.
            Some(Change::Put(_) | Change::Insert(_)) => self.change(&key, Change::Delete),
            Some(Change::Delete | Change::DeleteExisting) => {
                Err(TransactionError::NotFound { key })
            }
            Some(Change::Lock) | None => self.change(&key, Change::DeleteExisting),
        }
    }

    /// Makes the commit fail if a concurrent transaction writes the key, without changing its
    /// value. This prevents write skew.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// // One of the two stays on call, even if both try to leave concurrently.
    /// if transaction.get("on-call/bob").await?.is_some() {
    ///     transaction.lock("on-call/bob")?;
    ///     transaction.delete("on-call/ada")?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock(&self, key: impl Into<Bytes>) -> TransactionResult<()> {
        let key = key.into();
        match self.buffered(&key) {
            Some(_) => Ok(()),
            None => self.change(&key, Change::Lock),
        }
    }

    fn change(&self, key: &Bytes, change: Change) -> TransactionResult<()> {
        let call = "transaction";
        if key.len() > KEY_BYTES_MAX {
            let reason = format!(
                "the key has {} bytes: at most {KEY_BYTES_MAX} are allowed",
                key.len()
            );
            return Err(Error::Refused { call, reason }.into());
        }
        let key = self.0.shared.router.keyspace.wire_key(key);
        let mut writes = self.0.writes.lock();
        if writes.has_ended {
            return Err(ended(call));
        }
        let before = writes.changes.insert(key.clone(), change);
        writes.history.push((key, before));
        Ok(())
    }

    /// Creates a savepoint.
    ///
    /// ```no_run
    /// # fn example(transaction: yadkv_client::Transaction) {
    /// let before = transaction.savepoint();
    /// transaction.roll_back_to(before);
    /// # }
    /// ```
    pub fn savepoint(&self) -> Savepoint {
        Savepoint(self.0.writes.lock().history.len())
    }

    /// Discards the writes made since a savepoint. Pessimistic locks remain held, and a serializable
    /// transaction still validates all of its reads.
    ///
    /// ```no_run
    /// # fn example(transaction: yadkv_client::Transaction) {
    /// let before = transaction.savepoint();
    /// transaction.roll_back_to(before);
    /// # }
    /// ```
    pub fn roll_back_to(&self, Savepoint(place): Savepoint) {
        let mut writes = self.0.writes.lock();
        while writes.history.len() > place
            && let Some((key, before)) = writes.history.pop()
        {
            match before {
                Some(before) => writes.changes.insert(key, before),
                None => writes.changes.remove(&key),
            };
        }
    }
}
