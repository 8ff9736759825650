//! A transaction's buffered mutation of one key.

use bytes::Bytes;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) write: Write,
    /// What the commit checks of the stored key. A later write keeps it, because the application has relied on it.
    pub(super) check: Option<Check>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Write {
    Put(Bytes),
    Delete,
    /// Leaves the value unchanged, but conflicts with concurrent writers.
    Lock,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Absent,
    Exists,
}

impl Change {
    pub(super) const LOCK: Self = Self {
        write: Write::Lock,
        check: None,
    };

    /// Returns what the transaction reads at the key, or `None` if that is the stored value.
    pub(super) fn own_value(&self) -> Option<Option<Bytes>> {
        match &self.write {
            Write::Put(value) => Some(Some(value.clone())),
            Write::Delete => Some(None),
            Write::Lock => None,
        }
    }
}
