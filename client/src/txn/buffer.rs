//! A transaction's write buffer and its savepoints.

use super::change::Change;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// A position in a transaction's writes, for [`Transaction::roll_back_to`](super::Transaction::roll_back_to).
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
pub struct Savepoint {
    buffer: u64,
    count: u64,
}

/// The reason for which a transaction has ended.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    Commit,
    Rollback,
    FailedLock,
    ForeignSavepoint,
}

impl Ending {
    /// Returns the words that follow "the transaction has ended".
    pub(super) fn cause(self) -> &'static str {
        match self {
            Self::Commit => "",
            Self::Rollback => ", because it was rolled back",
            Self::FailedLock => ", because a lock request has failed or was cancelled",
            Self::ForeignSavepoint => {
                ", because `roll_back_to` got a savepoint of another transaction"
            }
        }
    }
}

/// The state of a key before a write.
struct Undo {
    /// The number of earlier writes, including those that were rolled back. A savepoint therefore keeps its meaning
    /// after a rollback to an earlier one.
    number: u64,
    key: Bytes,
    before: Option<Change>,
}

pub(super) struct Writes {
    /// Unique in this process.
    id: u64,
    /// The mutations by wire key.
    changes: BTreeMap<Bytes, Change>,
    undo_log: Vec<Undo>,
    count: u64,
    ending: Option<Ending>,
}

impl Writes {
    pub(super) fn new() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            changes: BTreeMap::new(),
            undo_log: Vec::new(),
            count: 0,
            ending: None,
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ending.is_some()
    }

    pub(super) fn ending(&self) -> Option<Ending> {
        self.ending
    }

    pub(super) fn changes(&self) -> &BTreeMap<Bytes, Change> {
        &self.changes
    }

    pub(super) fn set(&mut self, key: Bytes, change: Change) {
        let before = self.changes.insert(key.clone(), change);
        let number = self.count;
        self.undo_log.push(Undo {
            number,
            key,
            before,
        });
        self.count += 1;
    }

    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint {
            buffer: self.id,
            count: self.count,
        }
    }

    pub(super) fn owns(&self, savepoint: Savepoint) -> bool {
        savepoint.buffer == self.id
    }

    pub(super) fn roll_back_to(&mut self, savepoint: Savepoint) {
        while let Some(undo) = self.undo_log.pop_if(|undo| undo.number >= savepoint.count) {
            match undo.before {
                Some(before) => self.changes.insert(undo.key, before),
                None => self.changes.remove(&undo.key),
            };
        }
    }

    /// Returns the keys of the mutations, unless there are more than `count_max`.
    pub(super) fn keys_up_to(&self, count_max: usize) -> Vec<Bytes> {
        if self.changes.len() > count_max {
            return Vec::new();
        }
        self.changes.keys().cloned().collect()
    }

    /// Takes the mutations and rejects further ones.
    pub(super) fn end(&mut self, ending: Ending) -> BTreeMap<Bytes, Change> {
        self.ending.get_or_insert(ending);
        self.undo_log.clear();
        std::mem::take(&mut self.changes)
    }
}
