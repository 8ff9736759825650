//! A list of changes that an engine applies atomically.
//!
//! *Place*: cores fill it, [`crate::LogEngine::write`] takes it.
//!
//! *Invariants*: operations apply in order; a later one on the same key wins.
//!
//! *Limits*: the batch holds what it is given; whoever fills it bounds it by [`WriteBatch::bytes`].
//!
//! *Next stop*: [`crate::memory`].

use crate::Family;
use bytes::Bytes;

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Sets a key.
    Put(Family, Bytes, Value),
    /// Removes a key; absent is fine.
    Delete(Family, Bytes),
    /// Removes every key in `[start, end)`; an empty end is plus infinity.
    DeleteRange(Family, Bytes, Bytes),
}

/// Bytes of the head of a [`Value`].
const HEAD_BYTES_MAX: usize = 23;

/// What a key is set to. Most values are a caller's bytes behind a few of ours: engines put them together where they copy them anyway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    head: [u8; HEAD_BYTES_MAX],
    head_len: u8,
    rest: Bytes,
}

impl Value {
    /// The bytes of `head`, and then those of `rest`.
    pub fn behind(head: &[u8], rest: Bytes) -> Self {
        if head.len() > HEAD_BYTES_MAX {
            return Bytes::from([head, &rest].concat()).into();
        }
        let mut value = Self::from(rest);
        value.head[..head.len()].copy_from_slice(head);
        value.head_len = head.len() as u8;
        value
    }

    /// Its bytes; either part may be empty.
    pub fn parts(&self) -> [&[u8]; 2] {
        [&self.head[..usize::from(self.head_len)], &self.rest]
    }

    /// How many they are.
    pub fn bytes(&self) -> usize {
        usize::from(self.head_len) + self.rest.len()
    }

    /// All in one piece; a copy if it has a head.
    pub fn joined(&self) -> Bytes {
        match self.head_len {
            0 => self.rest.clone(),
            _ => self.parts().concat().into(),
        }
    }
}

impl From<Bytes> for Value {
    fn from(rest: Bytes) -> Self {
        Self {
            head: [0; HEAD_BYTES_MAX],
            head_len: 0,
            rest,
        }
    }
}

/// Changes that take effect together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    operations: Vec<Operation>,
    bytes: usize,
}

impl Operation {
    /// The family that it changes.
    pub fn family(&self) -> Family {
        match self {
            Self::Put(family, ..) | Self::Delete(family, _) | Self::DeleteRange(family, ..) => {
                *family
            }
        }
    }

    /// Bytes of keys and values held.
    fn bytes(&self) -> usize {
        match self {
            Self::Put(_, key, value) => key.len() + value.bytes(),
            Self::Delete(_, key) => key.len(),
            Self::DeleteRange(_, start, end) => start.len() + end.len(),
        }
    }
}

impl WriteBatch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty batch with room for so many changes.
    pub fn with_capacity(operations: usize) -> Self {
        Self {
            operations: Vec::with_capacity(operations),
            bytes: 0,
        }
    }

    /// Sets a key.
    pub fn put(&mut self, family: Family, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.put_value(family, key.into(), Value::from(value.into()));
    }

    /// Likewise, to a value that may be in two parts.
    pub fn put_value(&mut self, family: Family, key: Bytes, value: Value) {
        self.push(Operation::Put(family, key, value));
    }

    /// Removes a key.
    pub fn delete(&mut self, family: Family, key: impl Into<Bytes>) {
        self.push(Operation::Delete(family, key.into()));
    }

    /// Removes `[start, end)`; an empty end is plus infinity.
    pub fn delete_range(&mut self, family: Family, start: impl Into<Bytes>, end: impl Into<Bytes>) {
        self.push(Operation::DeleteRange(family, start.into(), end.into()));
    }

    /// Appends everything of `other`.
    pub fn append(&mut self, mut other: Self) {
        self.bytes += other.bytes;
        self.operations.append(&mut other.operations);
    }

    /// Keeps the first `len` operations and forgets those behind them.
    pub fn truncate(&mut self, len: usize) {
        self.operations.truncate(len);
        self.bytes = self.operations.iter().map(Operation::bytes).sum();
    }

    /// The changes in order.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Bytes of keys and values held.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether nothing would change.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    fn push(&mut self, operation: Operation) {
        self.bytes += operation.bytes();
        self.operations.push(operation);
    }
}
