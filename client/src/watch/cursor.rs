//! The position of a watch, and its text form.

use crate::tso::Timestamp;
use std::fmt;
use std::str::FromStr;

/// The position of a watch: a timestamp in one cluster. Save it as text, which later releases accept.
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
}

/// A text that is not a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not a cursor of this release: use the whole text of a checkpoint, which has 35 characters and starts with \"1-\""
)]
pub struct InvalidCursor;

impl Cursor {
    /// Creates the position after a [`crate::Snapshot`] of transactional keys, given [`crate::Client::cluster_id`].
    pub fn new(cluster_id: u64, timestamp: Timestamp) -> Self {
        Self {
            cluster_id,
            timestamp,
        }
    }

    /// Returns the timestamp up to which all changes have been delivered.
    pub fn timestamp(self) -> Timestamp {
        self.timestamp
    }

    pub(super) fn cluster_id(self) -> u64 {
        self.cluster_id
    }
}

/// The numbers have a fixed width, so that a truncated cursor is invalid instead of older.
impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "1-{:016x}-{:016x}",
            self.cluster_id,
            self.timestamp.version()
        )
    }
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let number = |digits| u64::from_str_radix(digits, 16).map_err(|_| InvalidCursor);
        let (cluster_id, ts) = text
            .strip_prefix("1-")
            .and_then(|rest| rest.split_once('-'))
            .ok_or(InvalidCursor)?;
        let cursor = Self::new(number(cluster_id)?, Timestamp::from_version(number(ts)?));
        (cursor.to_string() == text)
            .then_some(cursor)
            .ok_or(InvalidCursor)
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
