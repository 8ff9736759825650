//! Keeps the key of a request, and shows it to those who may see it.

use bytes::Bytes;
use yadkv_access::Table;
use yadkv_access::store::FirstKey;
use yadkv_admin_api::key::UserKey;
use yadkv_util::text::escape;

/// The length to which a key is truncated.
const KEY_BYTES_MAX: usize = 1024;

/// What one reader is shown of the keys.
#[derive(Clone, Copy)]
pub struct KeyView<'a> {
    pub(super) table: &'a Table,
    pub(super) shows_keys: bool,
}

/// Copies a key, which would otherwise keep its request's whole frame in memory. One more byte than is shown marks a
/// key as truncated.
pub(super) fn detached(first: &FirstKey) -> FirstKey {
    let kept = first.key.len().min(KEY_BYTES_MAX + 1);
    FirstKey {
        key: Bytes::copy_from_slice(&first.key[..kept]),
        ..*first
    }
}

impl KeyView<'_> {
    pub(super) fn show(self, first: &FirstKey) -> UserKey {
        let name = |id| match self.table.keyspace(id) {
            Some(keyspace) if !keyspace.deleted => keyspace.name.clone(),
            _ => format!("keyspace {id}"),
        };
        let shown = &first.key[..first.key.len().min(KEY_BYTES_MAX)];
        UserKey {
            keyspace: first.keyspace.map(name),
            txn: first.txn,
            key: self.shows_keys.then(|| escape(shown)),
            is_truncated: self.shows_keys && shown.len() < first.key.len(),
        }
    }
}
