//! Counters in transactions, which do not conflict with each other.
//!
//! The write buffer keeps the operations, and the commit applies them to the latest value in one of two ways:
//!
//! | transaction | way |
//! |---|---|
//! | It has read nothing, and is a [blind write](super::commit) to one region. | The store computes the values, many in each Raft round. |
//! | Any other. | The client locks the counters in key order, waiting its turn, and puts the results. |
//!
//! A transaction that reads a counter conflicts as usual, because a lock on top of a read checks that read.

use super::change::{Change, Expiry, Write, is_small_keys};
use super::locks::Locks;
use super::transaction::check_key;
use super::{Transaction, TransactionError, TransactionResult};
use crate::error::{Error, quote};
use crate::planted::{self, Planted};
use crate::routing::retry::Effect;
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_proto::counter::{self, Operation};

const CALL: &str = "transaction counter";

/// Says who computes the counters of a commit.
pub(super) enum Counting {
    ByStore,
    /// The commit first locks these counters, which are in key order and may be none.
    ByClient(Vec<Bytes>),
}

impl Transaction {
    /// Adds to a key's number at the commit. The value is decimal text, and a missing key counts as 0.
    ///
    /// Concurrent changes of the key cause no conflict, unless this transaction also reads or [locks](Self::lock) it. A
    /// value that is no number, or an overflow of `i64`, makes the commit fail without any effect. A key keeps its expiry.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.put("order/7", "a book")?;
    /// transaction.add("orders-today", 1)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn add(&self, key: impl AsRef<[u8]>, amount: i64) -> TransactionResult<()> {
        self.count(key.as_ref(), Operation::Add(amount))
    }

    /// Lowers a key's number to `number` if it is higher or missing. It works like [`add`](Self::add).
    pub fn min(&self, key: impl AsRef<[u8]>, number: i64) -> TransactionResult<()> {
        self.count(key.as_ref(), Operation::Min(number))
    }

    /// Raises a key's number to `number` if it is lower or missing. It works like [`add`](Self::add).
    pub fn max(&self, key: impl AsRef<[u8]>, number: i64) -> TransactionResult<()> {
        self.count(key.as_ref(), Operation::Max(number))
    }

    fn count(&self, key: &[u8], operation: Operation) -> TransactionResult<()> {
        check_key(key)?;
        let key = self.wire_key(key);
        let mut writes = self.open_writes(CALL)?;
        let earlier = writes.changes().get(&key);
        let check = earlier.and_then(|earlier| earlier.check);
        let expiry = earlier.and_then(|earlier| earlier.expiry);
        let write = match earlier.map(|earlier| &earlier.write) {
            Some(Write::Put(value)) => Write::Put(self.counted(&key, Some(value), &[operation])?),
            Some(Write::Delete) => Write::Put(self.counted(&key, None, &[operation])?),
            Some(Write::Counter(earlier)) => {
                Write::Counter(followed_by(earlier.clone(), operation))
            }
            Some(Write::Lock) => {
                self.guard_counter(&key);
                Write::Counter(vec![operation])
            }
            None => Write::Counter(vec![operation]),
        };
        writes.set(
            key,
            Change {
                write,
                check,
                expiry,
            },
        );
        Ok(())
    }

    /// Makes a counter conflict with concurrent writers, as one does that has been read.
    pub(super) fn guard_counter(&self, key: &Bytes) {
        // The commit validates no key that it writes, so it does not matter whether the key exists.
        self.inner.reads.lock().record_key(key, true);
    }

    fn counted(
        &self,
        key: &Bytes,
        stored: Option<&Bytes>,
        operations: &[Operation],
    ) -> TransactionResult<Bytes> {
        let number = counter::apply(stored.map(|stored| &stored[..]), operations.iter().copied());
        number.map(counter::encode).map_err(|error| {
            let key = quote(&self.inner.shared.user_key(key.clone()));
            let reason = format!("the counter {key} cannot be changed: {error}");
            TransactionError::Client(Error::Refused { call: CALL, reason })
        })
    }

    /// Returns what the transaction reads at a wire key that has this value without its own counter operations.
    pub(super) fn with_counter(
        &self,
        key: &Bytes,
        stored: Option<Bytes>,
    ) -> TransactionResult<Option<Bytes>> {
        match self
            .inner
            .writes
            .lock()
            .changes()
            .get(key)
            .map(|change| &change.write)
        {
            Some(Write::Counter(operations)) => {
                self.counted(key, stored.as_ref(), operations).map(Some)
            }
            _ => Ok(stored),
        }
    }

    pub(super) async fn plan_counters(&self) -> TransactionResult<Counting> {
        let mut counters = Vec::new();
        let mut blind_keys = None;
        {
            let writes = self.inner.writes.lock();
            let changes = writes.changes();
            counters.extend(
                changes
                    .iter()
                    .filter(|(_, change)| matches!(change.write, Write::Counter(_)))
                    .map(|(key, _)| key.clone()),
            );
            let overwrites =
                |change: &Change| change.check.is_none() && change.write != Write::Lock;
            if !counters.is_empty()
                && self.inner.origin.get().is_none()
                && is_small_keys(changes.keys())
                && changes.values().all(overwrites)
            {
                blind_keys = Some(Vec::from_iter(changes.keys().cloned()));
            }
        }
        if let Some(keys) = blind_keys {
            let router = &self.inner.shared.router;
            let mut budget = router.budget(CALL, Effect::Read);
            if router.is_yadkv(&mut budget, &keys[0]).await?
                && router.fits_one_request(&mut budget, keys).await?
            {
                return Ok(Counting::ByStore);
            }
        }
        Ok(Counting::ByClient(counters))
    }

    /// Replaces each locked counter by a put of its result.
    pub(super) fn compute_counters(
        &self,
        changes: &mut BTreeMap<Bytes, Change>,
        locks: &Locks,
    ) -> TransactionResult<()> {
        for (key, stored) in &locks.values {
            if let Some(change) = changes.get_mut(key)
                && let Write::Counter(operations) = &change.write
            {
                let stored = stored
                    .as_ref()
                    .filter(|_| !planted::is(Planted::CounterIgnoresValue));
                change.write = Write::Put(self.counted(key, stored, operations)?);
                change.expiry = locks.expiries.get(key).copied().map(Expiry::At);
            }
        }
        Ok(())
    }
}

/// Appends an operation, or merges it with the last one, so that a loop does not grow the buffer.
fn followed_by(mut operations: Vec<Operation>, next: Operation) -> Vec<Operation> {
    let merged = match (operations.last(), next) {
        (Some(Operation::Add(one)), Operation::Add(other)) => {
            one.checked_add(other).map(Operation::Add)
        }
        (Some(Operation::Min(one)), Operation::Min(other)) => Some(Operation::Min(other.min(*one))),
        (Some(Operation::Max(one)), Operation::Max(other)) => Some(Operation::Max(other.max(*one))),
        _ => None,
    };
    if merged.is_some() {
        operations.pop();
    }
    operations.push(merged.unwrap_or(next));
    operations
}
