//! The events and errors of a watch.

use super::cursor::{Cursor, ResumePoint};
use crate::error::Error;
use crate::tso::Timestamp;
use bytes::Bytes;
use yadkv_proto::key::KeyRange;

/// An item of a [`super::Watch`].
///
/// The timestamp of a transactional change is its commit timestamp. That of a raw change is exact within
/// a region, and approximate across regions. A key and a timestamp identify a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A key was set, or is part of a snapshot.
    #[non_exhaustive]
    Put {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The timestamp of the change. In a snapshot of raw keys, it is that of the snapshot.
        timestamp: Timestamp,
        /// The expiry of the value, in milliseconds since the Unix epoch. Expiring is not an event.
        expires_ms: Option<u64>,
        /// The replaced version, if there was one and the watch asks for it.
        previous: Option<Previous>,
    },
    /// A key was deleted. A raw key may have been absent already.
    #[non_exhaustive]
    Delete {
        /// The key.
        key: Bytes,
        /// The timestamp of the change.
        timestamp: Timestamp,
        /// The deleted version, if the watch asks for it.
        previous: Option<Previous>,
    },
    /// A range of raw keys was deleted. One call can cause several of these events.
    #[non_exhaustive]
    DeleteRange {
        /// The deleted part of the watched range.
        range: KeyRange,
        /// The timestamp of the change.
        timestamp: Timestamp,
    },
    /// The consumer must forget these keys. Their current values follow as puts, and are complete at the next
    /// checkpoint. Until then, changes are in order only for each key, even in ordered mode.
    Reset(KeyRange),
    /// Every change up to the cursor's timestamp has been delivered.
    Checkpoint(Cursor),
}

/// An item of a [`super::ResumableWatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// An event, as any watch delivers it.
    Event(Event),
    /// A later watch can continue after the events so far. One follows every checkpoint.
    ResumePoint(ResumePoint),
}

/// The version of a transactional key that a change has replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Previous {
    /// The value.
    pub value: Bytes,
    /// Its commit timestamp.
    pub timestamp: Timestamp,
}

/// An error of a watch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// Some changes after the cursor are gone. Start again [with a snapshot](super::WatchBuilder::with_snapshot).
    #[error("watch: the cursor is too old: {reason}. Start again with a snapshot")]
    TooOld {
        /// The first keys that were found to be affected.
        range: KeyRange,
        /// The reason why their changes are gone.
        reason: String,
    },
    /// The cluster is unavailable or has refused the watch.
    #[error(transparent)]
    Client(#[from] Error),
}

impl WatchError {
    /// Returns whether the watch has merely made no progress for [`crate::Options::timeout`]. It has lost
    /// nothing, and keeps trying if it is polled again.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Client(Error::Unavailable { .. }))
    }
}
