//! A transaction's buffered mutation of one key.

use bytes::Bytes;
use std::time::Duration;
use yadkv_proto::counter::Operation;

/// The key limit of 1PC and async commit, whose primary lock lists all secondary keys.
const KEYS_MAX: usize = 256;
/// The limit on the total size of those keys.
const KEYS_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) write: Write,
    /// What the commit checks of the stored key. A later write keeps it, because the application has relied on it.
    pub(super) check: Option<Check>,
    pub(super) expiry: Option<Expiry>,
}

/// When the value of a put expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    /// This long after the commit has begun.
    After(Duration),
    /// At this physical time of PD's, in milliseconds.
    At(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Write {
    Put(Bytes),
    Delete,
    /// Leaves the value unchanged, but conflicts with concurrent writers.
    Lock,
    /// Applies these operations to the latest value at the commit.
    Counter(Vec<Operation>),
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
        expiry: None,
    };

    /// Returns what the transaction reads at the key, or `None` if that depends on the stored value.
    pub(super) fn own_value(&self) -> Option<Option<Bytes>> {
        match &self.write {
            Write::Put(value) => Some(Some(value.clone())),
            Write::Delete => Some(None),
            Write::Lock | Write::Counter(_) => None,
        }
    }
}

/// Returns whether the keys are few enough for 1PC and async commit.
pub(super) fn is_small_keys<'a>(keys: impl ExactSizeIterator<Item = &'a Bytes>) -> bool {
    keys.len() <= KEYS_MAX && keys.map(Bytes::len).sum::<usize>() <= KEYS_BYTES_MAX
}
