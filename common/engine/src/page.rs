//! The scans for which a client waits. They say more than [`Snapshot::scan`](crate::Snapshot::scan), so that an engine
//! can read their blocks together, and pass over what earlier scans have found to be deleted.

use crate::{ColumnFamily, Direction};

/// A scan of `[start, end)`. An empty `end` is unbounded.
#[derive(Clone, Copy, Debug)]
pub struct PageScan<'a> {
    pub family: ColumnFamily,
    pub start: &'a [u8],
    pub end: &'a [u8],
    pub direction: Direction,
    /// The number of keys after which the visitor is likely to stop. It changes no result.
    pub keys: usize,
    /// The time of the read, in the unit of [`Step::Deleted`]. The scan may leave out keys that were deleted by then.
    pub as_of: u64,
    /// Set if a key of this column family has several rows. All its scans must agree on this.
    pub key_of: Option<KeyOf>,
}

/// Returns the key to which a row belongs. The row's name is that key, followed by at most eight bytes, and no key is a
/// prefix of another.
pub type KeyOf = fn(&[u8]) -> &[u8];

/// What the visitor of a [`PageScan`] has made of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The row's key may matter to a read.
    Live,
    /// No read at or after this time sees the row's key, until one of its rows is put again.
    Deleted(u64),
    /// Another row of the same key decides between the two above.
    Superseded,
    /// Ends the scan.
    Stop,
}

pub type PageVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> Step + 'a;

/// The shortcuts of a scan, which decide whether a test build [repeats it](crate::comparison).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TakenShortcuts {
    pub has_skipped_gap: bool,
    /// True if it has read a file through its plan.
    pub has_planned_read: bool,
}

/// A scan that passes this many rows in vain has made a long skip, which takes longer than starting a new scan.
pub const LONG_SKIP_ROWS: usize = 128;
