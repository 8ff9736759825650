//! The records of the unique-insert workload.

/// The outcome of an attempt, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Committed at this timestamp.
    Committed(u64),
    /// The key already existed.
    Taken,
    /// The transaction had no effect.
    Nothing,
    Unknown,
}

/// One transaction that inserts the key, or deletes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The transaction's `start_ts`.
    pub start: u64,
    /// True for an insert, false for a delete.
    pub takes: bool,
    pub end: End,
}
