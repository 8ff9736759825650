//! The log: transactional rows with consecutive positions, of which the last is the only **head**.
//!
//! ```text
//! before   … │ 7 put a │ 8 head, term 5 │
//! after    … │ 7 put a │                │ 9 put b │ 10 deletion of a │ 11 head, term 5 │
//! ```
//!
//! A batch is one transaction that deletes the old head, asserting that it exists, and writes its rows and a new head.
//! That assertion is the only fence: of two batches that follow the same head, at most one commits.

mod creation;
mod head;
mod provenance;
mod row;
mod storage;
mod tail;
#[cfg(test)]
mod tests;

pub(crate) use head::{Capacity, FORMAT, Head, HeadKey, Import, Origin, Secret};
pub(crate) use row::{Put, Record, Row, RowKey, quote};
pub(crate) use storage::{Append, AppendError, Log, LogError};
pub(crate) use tail::Tail;

use bytes::Bytes;

/// A row with the user's value, which is empty unless the row is a put.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Written {
    pub(crate) row: Row,
    pub(crate) value: Bytes,
}

/// The rows of one transaction.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Batch {
    pub(crate) rows: Vec<Written>,
    pub(crate) head: Head,
}
