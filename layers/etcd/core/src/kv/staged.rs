//! The rows that the leader has applied to its index, and not committed yet.

use crate::ids::{Position, Revision};
use crate::index::Index;
use crate::log::{Head, Record, Row, Written};
use bytes::Bytes;

pub(crate) struct Staged {
    first: Position,
    rows: Vec<Written>,
    bytes: usize,
    /// The revision after these rows.
    pub(crate) revision: Revision,
}

/// A state of the staged rows to which a failed request returns.
#[derive(Clone, Copy)]
pub(super) struct Savepoint {
    rows: usize,
    revision: Revision,
}

impl Staged {
    pub(crate) fn after(head: &Head) -> Self {
        Self {
            first: head.key.position.next(),
            rows: Vec::new(),
            bytes: 0,
            revision: head.revision,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn next_position(&self) -> Position {
        Position(self.first.0 + self.rows.len() as u64)
    }

    /// Returns the value of a staged put.
    pub(crate) fn value(&self, position: Position) -> Option<Bytes> {
        let offset = position.0.checked_sub(self.first.0)?;
        let written = self.rows.get(offset as usize)?;
        Some(written.value.clone())
    }

    pub(crate) fn append(&mut self, index: &mut Index, record: Record, value: Bytes) {
        let position = self.next_position();
        let row = Row { position, record };
        index.apply(&row);
        self.bytes += row.bytes();
        self.rows.push(Written { row, value });
    }

    pub(crate) fn into_rows(self) -> Vec<Written> {
        self.rows
    }

    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint {
            rows: self.rows.len(),
            revision: self.revision,
        }
    }

    pub(super) fn roll_back_to(&mut self, index: &mut Index, savepoint: Savepoint) {
        for written in self.rows.drain(savepoint.rows..).rev() {
            index.undo(&written.row);
            self.bytes -= written.row.bytes();
        }
        self.revision = savepoint.revision;
    }
}
