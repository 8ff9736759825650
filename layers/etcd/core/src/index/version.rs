//! The versions of a key, without their values.

use crate::ids::{Position, Revision};
use crate::log::{Put, RowKey};
use crate::proto::mvccpb::KeyValue;
use bytes::Bytes;
use std::sync::Arc;

/// A user's key, which the parts of the index share.
pub(crate) type Key = Arc<[u8]>;

/// The size of a [`KeyValue`] in memory, apart from its key and value.
const KEY_VALUE_BYTES: usize = 128;

/// A put, or the tombstone of a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    /// The row that has caused it.
    pub(crate) position: Position,
    /// In a tombstone, all fields but the revision are zero.
    pub(crate) put: Put,
}

impl Version {
    pub(crate) fn tombstone(position: Position, revision: Revision) -> Self {
        let put = Put {
            revision,
            ..Put::default()
        };
        Self { position, put }
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        self.put.version == 0
    }
}

/// Returns the put that is visible at a revision, among versions in log order.
pub(super) fn visible(versions: &[Version], revision: Revision) -> Option<&Version> {
    let count = versions.partition_point(|version| version.put.revision <= revision);
    let newest = versions[..count].last();
    newest.filter(|version| !version.is_tombstone())
}

/// A key with one of its versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) key: Key,
    pub(crate) version: Version,
}

impl Entry {
    pub(crate) fn new(key: &Key, version: &Version) -> Self {
        Self {
            key: key.clone(),
            version: *version,
        }
    }

    pub(crate) fn row_key(&self) -> Bytes {
        RowKey::of_put(self.version.position, &self.version.put, &self.key)
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.version.put.size as usize
    }

    /// Returns the memory that it takes in a response.
    pub(crate) fn response_bytes(&self, with_value: bool) -> usize {
        let value_bytes = if with_value { self.value_bytes() } else { 0 };
        KEY_VALUE_BYTES + self.key.len() + value_bytes
    }

    pub(crate) fn to_key_value(&self, value: Bytes) -> KeyValue {
        let put = &self.version.put;
        KeyValue {
            key: Bytes::copy_from_slice(&self.key),
            create_revision: put.create_revision.0,
            mod_revision: put.revision.0,
            version: put.version,
            value,
            lease: put.lease.0,
        }
    }
}
