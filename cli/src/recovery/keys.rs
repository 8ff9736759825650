//! Names a range of routing keys by its keyspaces and user keys.

use crate::text::{escape, show};
use serde_json::{Value, json};
use std::fmt;
use yadkv_backup::repository::coverage::spaces;
use yadkv_proto::backuppb::{ClusterMetadata, Space};
use yadkv_proto::codec;
use yadkv_proto::key::KeyRange;

/// A range of the raw or transactional keys of one keyspace.
pub(crate) struct UserKeys<'a> {
    /// `None` for API V1.
    keyspace: Option<&'a str>,
    txn: bool,
    range: KeyRange,
}

impl<'a> UserKeys<'a> {
    pub(crate) fn new(metadata: &'a ClusterMetadata, space: Space, range: KeyRange) -> Self {
        let keyspace = metadata
            .keyspaces
            .iter()
            .find(|one| Some(one.id) == space.keyspace);
        Self {
            keyspace: keyspace.map(|one| &one.name[..]),
            txn: space.txn,
            range,
        }
    }

    /// Returns the user keys of every space in a range of routing keys.
    fn within(metadata: &'a ClusterMetadata, range: &KeyRange) -> Vec<Self> {
        let is_reserved = |space: &Space| {
            space.txn && space.keyspace.is_none() && codec::keyspaces(b'x').covers(range)
        };
        let spaces = spaces(metadata)
            .into_iter()
            .filter(|space| !is_reserved(space));
        spaces
            .filter_map(|space| Some(Self::new(metadata, space, space.user_range(range)?)))
            .collect()
    }

    pub(crate) fn to_json(&self) -> Value {
        json!({
            "keyspace": self.keyspace,
            "kind": if self.txn { "txn" } else { "raw" },
            "start": escape(&self.range.start),
            "end": escape(&self.range.end),
        })
    }

    /// Returns the JSON form of [`Self::within`], and one indented line for each of its ranges.
    pub(crate) fn describe(
        metadata: &'a ClusterMetadata,
        range: &KeyRange,
    ) -> (Vec<Value>, Vec<String>) {
        Self::within(metadata, range)
            .iter()
            .map(|keys| (keys.to_json(), format!("  {keys}")))
            .unzip()
    }
}

impl fmt::Display for UserKeys<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keyspace = self.keyspace.map_or("API V1".into(), |name| {
            format!("keyspace {}", show(name.as_bytes()))
        });
        let kind = if self.txn { "transactional" } else { "raw" };
        match (&show(&self.range.start)[..], &show(&self.range.end)[..]) {
            ("", "") => write!(formatter, "{keyspace}: all {kind} keys"),
            ("", end) => write!(formatter, "{keyspace}: {kind} keys below {end}"),
            (start, "") => write!(formatter, "{keyspace}: {kind} keys from {start}"),
            (start, end) => write!(
                formatter,
                "{keyspace}: {kind} keys from {start} and below {end}"
            ),
        }
    }
}
