//! The record of raw operations that the linearizability checker reads.
//!
//! An operation with an unknown outcome has no end: it may take effect once at any later time, or
//! never. An operation that certainly had no effect is ignored.

use bytes::Bytes;
use std::fmt;

/// A flag for API V2, and the user key.
pub type Key = (bool, Bytes);

/// A raw operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Get,
    /// An existence check, through a TTL query or a keys-only scan.
    Exists,
    /// A put with a TTL in seconds, or 0 for none.
    Put(Bytes, u64),
    Delete,
    /// A compare-and-swap with the expected and new values. `None` means absent.
    Swap(Option<Bytes>, Option<Bytes>),
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation may have taken effect, or may still do so.
    Unknown,
    Done,
    Value(Option<Bytes>),
    Exists(bool),
    /// The success of a compare-and-swap, and the previous value.
    Swapped(bool, Option<Bytes>),
}

/// One operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub client: usize,
    pub key: Key,
    pub kind: Kind,
    /// The invocation time in nanoseconds.
    pub started: u64,
    /// The response time in nanoseconds, or `u64::MAX` if the outcome is unknown.
    pub ended: u64,
    pub outcome: Outcome,
}

impl fmt::Display for Operation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |at: u64| at as f64 / 1e9;
        let of = |value: &Bytes| value.escape_ascii().to_string();
        let maybe = |value: &Option<Bytes>| value.as_ref().map_or("nothing".to_owned(), of);
        write!(formatter, "client {} ", self.client)?;
        match &self.kind {
            Kind::Get => write!(formatter, "reads"),
            Kind::Exists => write!(formatter, "checks existence"),
            Kind::Put(value, 0) => write!(formatter, "puts {}", of(value)),
            Kind::Put(value, ttl_s) => write!(formatter, "puts {} for {ttl_s} s", of(value)),
            Kind::Delete => write!(formatter, "deletes"),
            Kind::Swap(expected, new) => {
                let (expected, new) = (maybe(expected), maybe(new));
                write!(formatter, "swaps {expected} for {new}")
            }
        }?;
        match &self.outcome {
            Outcome::Unknown => {
                let started = seconds(self.started);
                return write!(formatter, ": called at {started:.6} s, outcome unknown");
            }
            Outcome::Done => write!(formatter, ": done"),
            Outcome::Value(found) => write!(formatter, ": {}", maybe(found)),
            Outcome::Exists(true) => write!(formatter, ": yes"),
            Outcome::Exists(false) => write!(formatter, ": no"),
            Outcome::Swapped(true, _) => write!(formatter, ": done"),
            Outcome::Swapped(false, found) => write!(formatter, ": no, found {}", maybe(found)),
        }?;
        let (started, ended) = (seconds(self.started), seconds(self.ended));
        write!(formatter, " (from {started:.6} to {ended:.6} s)")
    }
}
