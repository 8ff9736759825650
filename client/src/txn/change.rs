//! A transaction's buffered mutation of one key.

use bytes::Bytes;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Put(Bytes),
    /// A put that fails if the key exists.
    Insert(Bytes),
    Delete,
    /// A delete that fails unless the key exists.
    DeleteExisting,
    /// Leaves the value unchanged, but conflicts with concurrent writers.
    Lock,
}

impl Change {
    /// Returns the value that the mutation writes, if any.
    pub(super) fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Put(value) | Self::Insert(value) => Some(value),
            Self::Delete | Self::DeleteExisting | Self::Lock => None,
        }
    }
}
