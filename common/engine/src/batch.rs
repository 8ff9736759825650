//! Write batches: lists of changes that [`crate::LogEngine::write`] applies atomically.
//!
//! Operations apply in order, so the last one on a key wins. A batch has no size limit of its own.
//! The caller must bound it with [`WriteBatch::bytes`].

use crate::ColumnFamily;
use bytes::Bytes;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Put(ColumnFamily, Bytes, Value),
    /// Removes a key if it exists.
    Delete(ColumnFamily, Bytes),
    /// Removes every key in `[start, end)`. An empty end is unbounded.
    DeleteRange(ColumnFamily, Bytes, Bytes),
}

/// The maximum length of the inline prefix of a [`Value`].
const HEAD_BYTES_MAX: usize = 23;

/// A value in two parts. Most values are a short header followed by client data. The engine has to
/// copy them anyway, so joining the parts there saves a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    head: [u8; HEAD_BYTES_MAX],
    head_len: u8,
    rest: Bytes,
}

impl Value {
    /// Creates the concatenation of `head` and `rest`.
    pub fn with_prefix(head: &[u8], rest: Bytes) -> Self {
        if head.len() > HEAD_BYTES_MAX {
            return Bytes::from([head, &rest].concat()).into();
        }
        let mut value = Self::from(rest);
        value.head[..head.len()].copy_from_slice(head);
        value.head_len = head.len() as u8;
        value
    }

    /// Returns both parts. Either may be empty.
    pub fn parts(&self) -> [&[u8]; 2] {
        [&self.head[..usize::from(self.head_len)], &self.rest]
    }

    /// Returns the total length.
    pub fn bytes(&self) -> usize {
        usize::from(self.head_len) + self.rest.len()
    }

    /// Returns the value as one buffer, which requires a copy if it has a prefix.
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

/// Changes that take effect atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    operations: Vec<Operation>,
    bytes: usize,
}

impl Operation {
    pub fn family(&self) -> ColumnFamily {
        match self {
            Self::Put(family, ..) | Self::Delete(family, _) | Self::DeleteRange(family, ..) => {
                *family
            }
        }
    }

    /// Returns the total size of the keys and the value.
    fn bytes(&self) -> usize {
        match self {
            Self::Put(_, key, value) => key.len() + value.bytes(),
            Self::Delete(_, key) => key.len(),
            Self::DeleteRange(_, start, end) => start.len() + end.len(),
        }
    }
}

impl WriteBatch {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn with_capacity(operations: usize) -> Self {
        Self {
            operations: Vec::with_capacity(operations),
            bytes: 0,
        }
    }

    pub fn put(&mut self, family: ColumnFamily, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.put_value(family, key.into(), Value::from(value.into()));
    }

    /// Sets a key to a value that may have two parts.
    pub fn put_value(&mut self, family: ColumnFamily, key: Bytes, value: Value) {
        self.push(Operation::Put(family, key, value));
    }

    pub fn delete(&mut self, family: ColumnFamily, key: impl Into<Bytes>) {
        self.push(Operation::Delete(family, key.into()));
    }

    /// Removes `[start, end)`. An empty end is unbounded.
    pub fn delete_range(
        &mut self,
        family: ColumnFamily,
        start: impl Into<Bytes>,
        end: impl Into<Bytes>,
    ) {
        self.push(Operation::DeleteRange(family, start.into(), end.into()));
    }

    pub fn append(&mut self, mut other: Self) {
        self.bytes += other.bytes;
        self.operations.append(&mut other.operations);
    }

    /// Keeps only the first `len` operations.
    pub fn truncate(&mut self, len: usize) {
        self.operations.truncate(len);
        self.bytes = self.operations.iter().map(Operation::bytes).sum();
    }

    /// Keeps only the operations on one column family.
    pub fn retain_family(&mut self, family: ColumnFamily) {
        self.operations
            .retain(|operation| operation.family() == family);
        self.bytes = self.operations.iter().map(Operation::bytes).sum();
    }

    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Returns the total size of all keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    pub(crate) fn into_operations(self) -> Vec<Operation> {
        self.operations
    }

    pub(crate) fn push(&mut self, operation: Operation) {
        self.bytes += operation.bytes();
        self.operations.push(operation);
    }
}
