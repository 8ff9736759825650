//! The key ranges that a job loads, and the keys that they accept.

use crate::error::{Error, Result};
use crate::repository::coverage::range_of;
use crate::repository::partition::partition;
use crate::repository::state::slice_range;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use yadkv_client::Client;
use yadkv_proto::backuppb::{Piece, Space, State};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The stores' limit on the length of a key.
const KEY_BYTES_MAX: usize = 8 << 10;
/// The transactional API V1 keys that API V2 keyspaces occupy.
const RESERVED: Range<&[u8]> = b"x\0"..b"x\x01";

/// A key range that a job loads.
#[derive(Clone, Debug)]
pub(in crate::job) struct Target {
    /// Describes the space in messages.
    pub(in crate::job) name: String,
    pub(in crate::job) space: Space,
    pub(in crate::job) range: KeyRange,
    /// The range that the job was asked for, of which `range` can be a part.
    requested: KeyRange,
}

/// The keys of a target that one task loads.
#[derive(Clone, Debug)]
pub(in crate::job) struct Part {
    pub(super) space: Space,
    pub(super) range: KeyRange,
    /// The pieces of the whole space, which the parts share, and the positions of this part's among them.
    source: Arc<State>,
    pieces: Vec<usize>,
}

/// Returns the keys for which a state uses its bases and then its change files, by position.
fn extent(state: &State, position: usize) -> Option<(KeyRange, &Piece)> {
    match position.checked_sub(state.bases.len()) {
        None => Some((
            slice_range(&state.bases[position]),
            state.bases[position].piece.as_ref()?,
        )),
        Some(number) => state
            .change_files
            .get(number)
            .map(|file| (range_of(file), file)),
    }
}

/// Quotes the beginning of a key for a message.
pub(super) fn quote(key: &[u8]) -> String {
    const BYTES_MAX: usize = 60;
    let rest = if key.len() > BYTES_MAX { "…" } else { "" };
    format!(
        "\"{}\"{rest}",
        key[..key.len().min(BYTES_MAX)].escape_ascii()
    )
}

impl Part {
    /// Returns the timestamp whose state the part has.
    pub(super) fn ts(&self) -> Ts {
        Ts(self.source.ts)
    }

    /// Returns the pieces that the task reads.
    pub(super) fn state(&self) -> State {
        let State {
            bases,
            change_files,
            ts,
        } = &*self.source;
        let (first, second) = self
            .pieces
            .split_at(self.pieces.partition_point(|one| *one < bases.len()));
        State {
            bases: first.iter().map(|one| bases[*one].clone()).collect(),
            change_files: second
                .iter()
                .map(|one| change_files[one - bases.len()].clone())
                .collect(),
            ts: *ts,
        }
    }

    /// Returns the pieces that begin in the part, in key order and with their first keys.
    pub(super) fn beginnings(&self) -> Vec<(Bytes, &Piece)> {
        let extents = self
            .pieces
            .iter()
            .filter_map(|one| extent(&self.source, *one));
        let own = extents.filter(|(range, _)| range.start >= self.range.start);
        let mut beginnings = Vec::from_iter(own.map(|(range, piece)| (range.start, piece)));
        beginnings.sort_by(|left, right| left.0.cmp(&right.0));
        beginnings
    }
}

impl Target {
    /// Returns the targets for a range. There are two if it spans the keys of the API V2 keyspaces,
    /// whose transactions must not be disturbed.
    pub(in crate::job) fn new(keyspace_name: &str, space: Space, range: &KeyRange) -> Vec<Self> {
        let kind = if space.txn { "transactional" } else { "raw" };
        let allowed = if space.keyspace.is_none() && space.txn {
            vec![
                KeyRange::new("", RESERVED.start),
                KeyRange::new(RESERVED.end, ""),
            ]
        } else {
            vec![KeyRange::default()]
        };
        let ranges = allowed.into_iter().map(|allowed| allowed.intersect(range));
        let target = |part| Self {
            name: format!("the {kind} keys of {keyspace_name}"),
            space,
            range: part,
            requested: range.clone(),
        };
        ranges
            .filter(|range| !range.is_empty())
            .map(target)
            .collect()
    }

    /// Describes the keys with their bounds.
    pub(super) fn describe(&self) -> String {
        let KeyRange { start, end } = &self.requested;
        let mut text = self.name.clone();
        if !start.is_empty() {
            text += &format!(" from {}", quote(start));
        }
        match end.strip_suffix(&[0]) {
            Some(last) => text += &format!(" through {}", quote(last)),
            None if end.is_empty() => {}
            None => text += &format!(" before {}", quote(end)),
        }
        text
    }

    /// Divides the target among tasks.
    pub(in crate::job) fn parts(&self, state: &Arc<State>) -> Vec<Part> {
        let extents = (0..).map_while(|position| extent(state, position));
        let sizes = Vec::from_iter(extents.map(|(range, piece)| (range, piece.bytes)));
        let parts = partition(&self.range, &sizes)
            .into_iter()
            .map(|share| Part {
                space: self.space,
                range: share.range,
                source: state.clone(),
                pieces: share.pieces,
            });
        parts.collect()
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
    } else if space.txn && space.keyspace.is_none() && key.starts_with(RESERVED.start) {
        format!(
            "key \"{}\" has the prefix of an API V2 keyspace: use API V2",
            key.escape_ascii()
        )
    } else {
        return Ok(());
    };
    Err(Error::Refused(reason))
}
