//! The records of the unique-insert workload.

/// The outcome of an attempt, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnOutcome {
    /// Committed at this timestamp.
    Committed(u64),
    /// The key already existed.
    AlreadyExists,
    /// The transaction had no effect.
    Aborted,
    Unknown,
}

/// One transaction that inserts the key, or deletes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The transaction's `start_ts`.
    pub start: u64,
    /// True for an insert, false for a delete.
    pub is_insert: bool,
    pub end: TxnOutcome,
}
