//! A transaction's write buffer and its savepoints.

use super::change::Change;
use bytes::Bytes;
use std::collections::BTreeMap;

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
pub struct Savepoint(u64);

/// The state of a key before a write.
struct Undo {
    /// The number of earlier writes, including those that were rolled back. A savepoint therefore keeps its meaning
    /// after a rollback to an earlier one.
    number: u64,
    key: Bytes,
    before: Option<Change>,
}

#[derive(Default)]
pub(super) struct Writes {
    /// The mutations by wire key.
    changes: BTreeMap<Bytes, Change>,
    undo_log: Vec<Undo>,
    count: u64,
    has_ended: bool,
}

impl Writes {
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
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
        Savepoint(self.count)
    }

    pub(super) fn roll_back_to(&mut self, Savepoint(count): Savepoint) {
        while let Some(undo) = self.undo_log.pop_if(|undo| undo.number >= count) {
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
    pub(super) fn end(&mut self) -> BTreeMap<Bytes, Change> {
        self.has_ended = true;
        self.undo_log.clear();
        std::mem::take(&mut self.changes)
    }
}
