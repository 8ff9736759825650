//! The positions from which a watch continues: cursors and resume points.

use super::position::{Position, Stage};
use super::scope::{Scope, ShortScope};
use crate::tso::Timestamp;
use std::fmt;
use std::str::FromStr;

/// The position of a watch at a checkpoint. Save it as text, which later releases accept.
///
/// It fits the keys of its own watch, or a part of them, and is refused for others. A bound of more than 48 bytes must
/// stay the same, unless the new one differs from it within those bytes.
///
/// ```
/// use yadkv_client::watch::Cursor;
///
/// let cursor: Cursor = "1-000000000000002a-068b3d1c00040000".parse()?;
/// assert_eq!(cursor.to_string(), "1-000000000000002a-068b3d1c00040000");
/// # Ok::<(), yadkv_client::watch::InvalidCursor>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Cursor {
    cluster_id: u64,
    timestamp: Timestamp,
    /// As in [`Position`].
    scope: Option<ShortScope>,
    issued: u64,
}

/// A text that is not a cursor or a resume point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not a cursor, or a truncated or changed one: use the whole text of a checkpoint or resume point"
)]
pub struct InvalidCursor;

impl Cursor {
    /// Creates the position after a [`crate::Snapshot`] of transactional keys, given [`crate::Client::cluster_id`]. It fits
    /// any keys.
    pub fn new(cluster_id: u64, timestamp: Timestamp) -> Self {
        Self {
            cluster_id,
            timestamp,
            scope: None,
            issued: 0,
        }
    }

    /// Returns the cursor of a checkpoint.
    pub(super) fn of(checkpoint: &Position) -> Self {
        Self {
            cluster_id: checkpoint.cluster_id,
            timestamp: Timestamp::from_version(checkpoint.latest().unwrap_or(0)),
            scope: checkpoint.scope.as_ref().map(ShortScope::from),
            issued: checkpoint.issued,
        }
    }

    /// Returns the timestamp up to which all changes have been delivered.
    pub fn timestamp(self) -> Timestamp {
        self.timestamp
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        ResumePoint::from(*self).fmt(formatter)
    }
}

/// This also accepts the resume point of a checkpoint, which the command line and the gRPC service give out as
/// their cursor.
impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        text.parse::<ResumePoint>()?.cursor().ok_or(InvalidCursor)
    }
}

/// The position of a watch at a checkpoint, or inside a snapshot or a catch-up. Save it as text, which later
/// releases accept. It contains the watch's bounds and some of its keys, and has at most 100 KiB.
///
/// Only the latest resume point is valid, unless the consumer returns its data to an earlier one as well. It fits
/// the keys of its own watch, or a part of them. The text of a [`Cursor`] is a resume point too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResumePoint(pub(super) Position);

impl ResumePoint {
    /// Returns the cursor if this is the point of a checkpoint.
    pub fn cursor(&self) -> Option<Cursor> {
        (self.0.stage == Stage::Checkpoint).then(|| Cursor::of(&self.0))
    }

    /// Returns the latest timestamp that any key has reached, or `None` at the very start of a snapshot.
    pub fn timestamp(&self) -> Option<Timestamp> {
        self.0.latest().map(Timestamp::from_version)
    }
}

impl From<Cursor> for ResumePoint {
    fn from(cursor: Cursor) -> Self {
        let scope = cursor.scope.map(Scope::from);
        Self(Position {
            issued: cursor.issued,
            ..Position::checkpoint(cursor.cluster_id, scope, cursor.timestamp.version())
        })
    }
}

impl fmt::Display for ResumePoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

impl FromStr for ResumePoint {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        Position::parse(text).map(Self).ok_or(InvalidCursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn only_the_whole_text_is_a_cursor(cluster_id: u64, ts: u64, at in 0..35_usize, extra in ".+") {
            let cursor = Cursor::new(cluster_id, Timestamp::from_version(ts));
            let mut text = cursor.to_string();
            prop_assert_eq!(text.parse(), Ok(cursor));
            prop_assert_eq!(text[..at].parse::<Cursor>(), Err(InvalidCursor));
            text.insert_str(at, &extra);
            prop_assert_eq!(text.parse::<Cursor>(), Err(InvalidCursor));
        }
    }
}
