//! Formats routing keys for the console as the command line does, unless they are redacted.

use super::{Http, KeyFormat};
use yadkv_admin_api::key::KeyspaceNames;

pub(super) struct KeyText {
    pub(super) format: KeyFormat,
    names: KeyspaceNames,
}

impl KeyText {
    pub(super) fn new(http: &Http) -> Self {
        let table = http.dispatcher.gate.table();
        let keyspaces = table.keyspaces().filter(|keyspace| !keyspace.deleted);
        Self {
            format: http.keys,
            names: KeyspaceNames::new(
                keyspaces.map(|keyspace| (keyspace.id, keyspace.name.clone())),
            ),
        }
    }

    pub(super) fn keyspace(&self, id: u32) -> String {
        self.names.name(id)
    }

    pub(super) fn key(&self, key: &[u8]) -> String {
        if self.format.is_redacted() {
            "hidden".into()
        } else {
            self.names.describe(key)
        }
    }

    /// Returns the text of a range's start and end.
    pub(super) fn range(&self, start: &[u8], end: &[u8]) -> [String; 2] {
        [(start, "the first key"), (end, "the last key")].map(|(key, unbounded)| {
            if key.is_empty() {
                unbounded.into()
            } else {
                self.key(key)
            }
        })
    }
}
