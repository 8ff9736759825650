//! A transaction's reads and buffered writes.

use super::buffer::{Ending, Savepoint, Writes};
use super::change::{Change, Check, Write};
use super::isolation::Isolation;
use super::locks::Locks;
use super::read_set::ReadRecorder;
use super::scan::{self, Owner};
use super::snapshot::Snapshot;
use super::{Shared, TransactionError, TransactionResult};
use crate::error::Error;
use crate::key::{Prefix, owned};
use crate::planted::{self, Planted};
use crate::raw::{Pair, ScanOptions};
use crate::tso::Timestamp;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use yadkv_proto::key::{KEY_BYTES_MAX, KeyRange};
use yadkv_proto::time::Moment;

const WRITE: &str = "transaction";
const READ: &str = "transaction read";

/// A transaction, which is serializable unless its client has another [`Isolation`].
///
/// It reads from one snapshot and sees its own writes, which stay in memory until [`Transaction::commit`]. The commit
/// fails if a concurrent transaction has changed what this one has read or writes.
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
pub struct Transaction {
    pub(super) inner: Arc<Inner>,
    /// False for the handle that [`Transaction::unvalidated`] returns.
    records_reads: bool,
}

/// The state that all clones of a transaction share.
pub(super) struct Inner {
    pub(super) shared: Arc<Shared>,
    /// Set by the first read or lock.
    pub(super) origin: OnceLock<Origin>,
    /// Set together with the origin, except in an [escalated](super::escalation) attempt.
    pub(super) snapshot: OnceLock<Snapshot>,
    /// True in an attempt of `run` that has a next one which can escalate.
    pub(super) yields: bool,
    pub(super) mode: Mode,
    pub(super) committed_at: OnceLock<Timestamp>,
    /// The last retryable error that the transaction has returned.
    pub(super) retryable: Mutex<Option<TransactionError>>,
    pub(super) reads: Mutex<ReadRecorder>,
    pub(super) writes: Mutex<Writes>,
    pub(super) locks: Mutex<Locks>,
    /// True while the closure of `run_once` runs, whose result must be part of the commit.
    pub(super) awaits_result: AtomicBool,
}

/// The choices of a [`super::TransactionClient`] that apply to each of its transactions.
#[derive(Clone, Copy, Default)]
pub(super) struct Mode {
    pub(super) isolation: Isolation,
    /// See [`super::TransactionClient::with_large_one_phase_commits`].
    pub(super) allows_large_one_phase: bool,
    /// The deadline of `run`, after which the transaction waits for no lock.
    pub(super) lock_deadline: Option<Moment>,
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

impl Transaction {
    pub(super) fn new(shared: Arc<Shared>, mode: Mode, yields: bool) -> Self {
        let inner = Inner {
            shared,
            origin: OnceLock::new(),
            snapshot: OnceLock::new(),
            yields,
            mode,
            committed_at: OnceLock::new(),
            retryable: Mutex::default(),
            reads: Mutex::default(),
            writes: Mutex::new(Writes::new()),
            locks: Mutex::default(),
            awaits_result: AtomicBool::new(false),
        };
        Self {
            inner: Arc::new(inner),
            records_reads: true,
        }
    }

    /// Returns a handle of the same transaction whose reads cause no conflict. Use it for a read on which no write
    /// depends.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// // The commit succeeds although the counter changes all the time.
    /// let visits = transaction.unvalidated().get("visits").await?;
    /// transaction.put("visits/about", visits.unwrap_or_default())?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn unvalidated(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            records_reads: false,
        }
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

    pub(super) async fn snapshot(&self) -> TransactionResult<&Snapshot> {
        let inner = &*self.inner;
        if let Some(snapshot) = inner.snapshot.get() {
            return Ok(snapshot);
        }
        let fetched = Origin::fetch(&inner.shared).await?;
        // Concurrent first reads must agree on one timestamp.
        let origin = inner.origin.get_or_init(|| fetched);
        let snapshot = || {
            Snapshot::new(
                inner.shared.clone(),
                origin.timestamp,
                inner.mode.lock_deadline,
            )
        };
        Ok(inner.snapshot.get_or_init(snapshot))
    }

    /// Returns the timestamp that the transaction's locks carry.
    pub(super) async fn start_version(&self) -> TransactionResult<u64> {
        match self.inner.origin.get() {
            Some(origin) => Ok(origin.timestamp.version()),
            None => {
                let snapshot = self.snapshot().await?;
                Ok(snapshot.timestamp().version())
            }
        }
    }

    /// Returns a key's value, including this transaction's own writes. A key that it has
    /// [locked](Self::lock_for_update) has the value that it had then.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.put("a", "1")?;
    /// assert_eq!(transaction.get("a").await?.as_deref(), Some(&b"1"[..]));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get(&self, key: impl AsRef<[u8]>) -> TransactionResult<Option<Bytes>> {
        let key = self.wire_key(key.as_ref());
        if let Some(value) = self.own_value(&key)? {
            return Ok(value);
        }
        let found = self.snapshot().await?.get_wire_key(&key).await;
        let found = found.inspect_err(|error| self.note_failure(error))?;
        if self.records_reads {
            self.inner.reads.lock().record_read(&key, found.as_ref());
        }
        self.with_counter(&key, found.map(|pair| pair.value))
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
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> TransactionResult<Vec<Option<Bytes>>> {
        let keys = Vec::from_iter(keys.into_iter().map(|key| self.wire_key(key.as_ref())));
        let mut own = Vec::with_capacity(keys.len());
        let mut others = Vec::new();
        for key in &keys {
            let value = self.own_value(key)?;
            if value.is_none() {
                others.push(key.clone());
            }
            own.push(value);
        }
        let found = self.snapshot().await?.get_wire_keys(others.clone()).await;
        let found = found.inspect_err(|error| self.note_failure(error))?;
        if self.records_reads {
            let mut reads = self.inner.reads.lock();
            for key in &others {
                reads.record_read(key, found.get(key));
            }
        }
        let stored = |key| found.get(key).map(|pair| pair.value.clone());
        let values = keys
            .iter()
            .zip(own)
            .map(|(key, own)| own.map_or_else(|| self.with_counter(key, stored(key)), Ok));
        values.collect()
    }

    /// Streams the pairs with `start <= key < end`, including this transaction's earlier writes and locked values.
    /// An empty `end` is unbounded.
    ///
    /// Each key has the value that [`get`](Self::get) would return when it is taken from the stream, and is left out
    /// if it has none by then. Keys that the transaction creates after this call do not appear. The stream counts as
    /// a clone of the transaction.
    ///
    /// The transaction has read the range up to the last key that it takes from the stream. Once the stream has run out
    /// of keys, it has read the whole range.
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
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
        options: ScanOptions,
    ) -> BoxStream<'static, TransactionResult<Pair>> {
        let prepared = scan::wire_range(&self.inner.shared, owned(start), owned(end))
            .and_then(|range| Ok((self.own_keys(&range)?, range)));
        let this = self.clone();
        let pairs = async move {
            let (keys, range) = prepared?;
            let snapshot = this.snapshot().await?.clone();
            let recorder = this.records_reads.then(|| {
                let mut reads = this.inner.reads.lock();
                reads.begin_scan(range.clone(), options.reverse)
            });
            let owner = Owner {
                transaction: this,
                keys,
                recorder,
            };
            Ok::<_, TransactionError>(scan::scan(snapshot, range, options, Some(owner)))
        };
        let this = self.clone();
        stream::once(pairs)
            .try_flatten()
            .inspect_err(move |error| this.note_failure(error))
            .boxed()
    }

    /// Streams the pairs whose keys have a prefix, or belong to a [`Subspace`](crate::Subspace), as [`scan`](Self::scan) does.
    pub fn scan_prefix(
        &self,
        prefix: impl Prefix,
        options: ScanOptions,
    ) -> BoxStream<'static, TransactionResult<Pair>> {
        let KeyRange { start, end } = prefix.range();
        self.scan(start, end, options)
    }

    pub(super) fn wire_key(&self, key: &[u8]) -> Bytes {
        self.inner.shared.router.keyspace.wire_key(key)
    }

    /// Returns what the transaction has written to a wire key, or else what it has found when it locked the key.
    pub(super) fn own_value(&self, key: &Bytes) -> TransactionResult<Option<Option<Bytes>>> {
        let written = self
            .open_writes(READ)?
            .changes()
            .get(key)
            .and_then(Change::own_value);
        if written.is_some() || planted::is(Planted::LockedKeyReadsSnapshot) {
            return Ok(written);
        }
        let locked = self.inner.locks.lock().values.get(key).cloned();
        locked
            .map(|locked| self.with_counter(key, locked))
            .transpose()
    }

    /// Returns the wire keys in a range that have an [own value](Self::own_value) or a counter.
    fn own_keys(&self, range: &KeyRange) -> TransactionResult<BTreeSet<Bytes>> {
        let locks = self.inner.locks.lock();
        let locked = locks.values.range(range.start.clone()..);
        let locked = locked.take_while(|(key, _)| range.contains(key));
        let mut keys = BTreeSet::from_iter(locked.map(|(key, _)| key.clone()));
        drop(locks);
        let writes = self.open_writes(READ)?;
        let written = writes.changes().range(range.start.clone()..);
        for (key, change) in written.take_while(|(key, _)| range.contains(key)) {
            if change.write != Write::Lock {
                keys.insert(key.clone());
            }
        }
        Ok(keys)
    }

    /// Returns the write buffer. After the transaction's end it is gone, and a read would miss its own writes.
    pub(super) fn open_writes(
        &self,
        call: &'static str,
    ) -> TransactionResult<MutexGuard<'_, Writes>> {
        let writes = self.inner.writes.lock();
        if let Some(ending) = writes.ending() {
            let reason = format!(
                "the transaction has ended{}: begin another one",
                ending.cause()
            );
            return Err(Error::Refused { call, reason }.into());
        }
        Ok(writes)
    }

    /// Sets a key.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.put("greeting", "hello")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> TransactionResult<()> {
        self.change(key.as_ref(), Write::Put(value.into()), None)
    }

    /// Sets a key that must not exist. If it does, [`Transaction::commit`] fails with
    /// [`TransactionError::AlreadyExists`]. The check stays, whatever the transaction writes to the key later.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.insert("seat/12", "ada")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn insert(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> TransactionResult<()> {
        self.change(key.as_ref(), Write::Put(value.into()), Some(Check::Absent))
    }

    /// Deletes a key. Deleting a missing key succeeds.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.delete("greeting")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn delete(&self, key: impl AsRef<[u8]>) -> TransactionResult<()> {
        self.change(key.as_ref(), Write::Delete, None)
    }

    /// Deletes a key that must exist. If it does not, [`Transaction::commit`] fails with
    /// [`TransactionError::NotFound`]. The check needs no read. It stays, whatever the transaction writes to the
    /// key later.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// // At most one transaction redeems the voucher.
    /// transaction.delete_existing("voucher/81")?;
    /// transaction.put("redeemed/81", "ada")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn delete_existing(&self, key: impl AsRef<[u8]>) -> TransactionResult<()> {
        self.change(key.as_ref(), Write::Delete, Some(Check::Exists))
    }

    /// Makes the commit fail if a concurrent transaction writes the key, without changing its
    /// value. With snapshot isolation, this prevents write skew.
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
    pub fn lock(&self, key: impl AsRef<[u8]>) -> TransactionResult<()> {
        self.change(key.as_ref(), Write::Lock, None)
    }

    fn change(&self, key: &[u8], write: Write, check: Option<Check>) -> TransactionResult<()> {
        self.buffer_change(
            key,
            Change {
                write,
                check,
                expiry: None,
            },
        )
    }

    pub(super) fn buffer_change(&self, key: &[u8], change: Change) -> TransactionResult<()> {
        let Change {
            write,
            mut check,
            expiry,
        } = change;
        check_key(key)?;
        let wire_key = self.wire_key(key);
        let mut writes = self.open_writes(WRITE)?;
        if let Some(earlier) = writes.changes().get(&wire_key) {
            let is_counter = matches!(earlier.write, Write::Counter(_));
            if write == Write::Lock {
                if is_counter {
                    self.guard_counter(&wire_key);
                }
                return Ok(());
            }
            // The transaction's own write answers a new check. The stored key must still pass the earlier one.
            let exists = earlier.own_value().map(|value| value.is_some());
            if let Some(exists) = exists.or(is_counter.then_some(true)) {
                match (check, exists) {
                    (Some(Check::Absent), true) => {
                        return Err(TransactionError::AlreadyExists { key: owned(key) });
                    }
                    (Some(Check::Exists), false) => {
                        return Err(TransactionError::NotFound { key: owned(key) });
                    }
                    _ => check = earlier.check,
                }
            }
        }
        writes.set(
            wire_key,
            Change {
                write,
                check,
                expiry,
            },
        );
        Ok(())
    }

    /// Discards the transaction's writes, and releases its locks in the background. Later calls of its clones are refused.
    /// It has no effect once the commit has begun.
    ///
    /// ```no_run
    /// # fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.put("greeting", "hello")?;
    /// transaction.rollback();
    /// # Ok(())
    /// # }
    /// ```
    pub fn rollback(self) {
        let mut writes = self.inner.writes.lock();
        // The locks of a commit that may have succeeded must stay.
        if writes.has_ended() {
            return;
        }
        writes.end(Ending::Rollback);
        drop(writes);
        self.inner.release_locks();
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
        self.inner.writes.lock().savepoint()
    }

    /// Discards the writes made since a savepoint, with their checks. Pessimistic locks remain held, and a serializable
    /// transaction still validates all of its reads.
    ///
    /// A savepoint of another transaction, or of an earlier attempt of `run`, rolls back the whole transaction. Every
    /// later call is then refused.
    ///
    /// ```no_run
    /// # fn example(transaction: yadkv_client::Transaction) {
    /// let before = transaction.savepoint();
    /// transaction.roll_back_to(before);
    /// # }
    /// ```
    pub fn roll_back_to(&self, savepoint: Savepoint) {
        let mut writes = self.inner.writes.lock();
        if writes.has_ended() {
            return;
        }
        if writes.owns(savepoint) {
            return writes.roll_back_to(savepoint);
        }
        // Nobody knows which writes the caller wants to keep, so none may be committed.
        writes.end(Ending::ForeignSavepoint);
        drop(writes);
        self.inner.release_locks();
    }
}

pub(super) fn check_key(key: &[u8]) -> TransactionResult<()> {
    if key.len() > KEY_BYTES_MAX {
        let reason = format!(
            "the key has {} bytes: at most {KEY_BYTES_MAX} are allowed",
            key.len()
        );
        return Err(Error::Refused {
            call: WRITE,
            reason,
        }
        .into());
    }
    Ok(())
}
