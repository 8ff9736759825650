//! The key ranges that a job loads, and the keys that they accept.

use crate::error::{Error, Result};
use crate::repository::coverage::range_of;
use yadkv_client::Client;
use yadkv_proto::backuppb::{Piece, Space};
use yadkv_proto::key::KeyRange;

/// The stores' limit on the length of a key.
const KEY_BYTES_MAX: usize = 8 << 10;
/// The transactional API V1 keys that API V2 keyspaces occupy.
const RESERVED: (&[u8], &[u8]) = (b"x\0", b"x\x01");

/// A key range that a job loads.
#[derive(Clone, Debug)]
pub(in crate::job) struct Target {
    /// Describes the space in messages.
    pub(in crate::job) name: String,
    pub(in crate::job) space: Space,
    pub(in crate::job) range: KeyRange,
}

/// A piece, or the part of it that lies in a target.
#[derive(Clone, Debug)]
pub(in crate::job) struct Part {
    pub(in crate::job) piece: Piece,
    pub(in crate::job) space: Space,
    pub(in crate::job) range: KeyRange,
}

impl Target {
    /// Returns the targets for a range. There are two if it spans the keys of the API V2 keyspaces,
    /// whose transactions must not be disturbed.
    pub(in crate::job) fn new(keyspace_name: &str, space: Space, range: &KeyRange) -> Vec<Self> {
        let kind = if space.txn { "transactional" } else { "raw" };
        let allowed = match (space.keyspace, space.txn) {
            (None, true) => vec![KeyRange::new("", RESERVED.0), KeyRange::new(RESERVED.1, "")],
            _ => vec![KeyRange::default()],
        };
        let ranges = allowed.into_iter().map(|allowed| allowed.intersect(range));
        let target = |range| Self {
            name: format!("the {kind} keys of {keyspace_name}"),
            space,
            range,
        };
        ranges
            .filter(|range| !range.is_empty())
            .map(target)
            .collect()
    }

    /// Returns the parts of the pieces that lie in the target.
    pub(in crate::job) fn parts<'a>(
        &self,
        pieces: impl IntoIterator<Item = &'a Piece>,
    ) -> Vec<Part> {
        let parts = pieces.into_iter().map(|piece| Part {
            piece: piece.clone(),
            space: self.space,
            range: range_of(piece).intersect(&self.range),
        });
        parts.filter(|part| !part.range.is_empty()).collect()
    }

    pub(super) fn routing_range(&self, client: &Client) -> KeyRange {
        client.space(self.space).routing_range(&self.range)
    }
}

/// Checks that the stores will accept a key.
pub fn check_key(space: Space, key: &[u8]) -> Result<()> {
    let reason = if key.len() > KEY_BYTES_MAX {
        format!(
            "a key has {} bytes: at most {KEY_BYTES_MAX} are allowed",
            key.len()
        )
    } else if space.txn && space.keyspace.is_none() && key.starts_with(RESERVED.0) {
        format!(
            "key \"{}\" has the prefix of an API V2 keyspace: use API V2",
            key.escape_ascii()
        )
    } else {
        return Ok(());
    };
    Err(Error::Refused(reason))
}
