//! Assembles batches from the change feed, which repeats rows and orders only those of one region.

use super::head::Head;
use super::row::{KEY_OVERHEAD_BYTES, Record, Row, RowKey};
use super::{Batch, Written};
use crate::error::Fatal;
use crate::ids::Position;
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_client::Timestamp;

enum Received {
    Row(Written),
    Head(Head, Timestamp),
}

/// The rows after the last applied head.
pub(crate) struct Tail {
    /// The first position that is neither applied nor in `rows`.
    next: Position,
    /// The rows of the next batch that have arrived without a gap.
    rows: Vec<Written>,
    later: BTreeMap<Position, Received>,
    later_bytes: usize,
}

impl Received {
    fn bytes(&self) -> usize {
        match self {
            Self::Row(written) => written.row.bytes(),
            Self::Head(head, _) => {
                KEY_OVERHEAD_BYTES + head.members.iter().map(String::len).sum::<usize>()
            }
        }
    }
}

impl Tail {
    pub(crate) fn after(applied: Position) -> Self {
        Self {
            next: applied.next(),
            rows: Vec::new(),
            later: BTreeMap::new(),
            later_bytes: 0,
        }
    }

    /// Returns the size of the rows that wait for an earlier one.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.later_bytes
    }

    pub(crate) fn receive(
        &mut self,
        key: &Bytes,
        value: Bytes,
        committed: Timestamp,
    ) -> Result<(), Fatal> {
        let key = RowKey::decode(key)?;
        let position = key.position();
        // The feed delivers at least once. A position is written only once, so a repetition has nothing new.
        if position < self.next || self.later.contains_key(&position) {
            return Ok(());
        }
        let received = match key {
            RowKey::Head(key) => {
                let head = Head::decode(key, &value)?;
                // An import replaces rows in place, which a follower would miss.
                if head.import.is_some() {
                    return Err(Fatal::Importing);
                }
                Received::Head(head, committed)
            }
            RowKey::Auth(_) => Received::Row(Written {
                row: Row::auth(position, &value)?,
                value: Bytes::new(),
            }),
            RowKey::Deletion { revision, .. } => Received::Row(Written {
                row: Row::deletion(position, revision, value)?,
                value: Bytes::new(),
            }),
            RowKey::Row(row) => {
                // This value goes into the cache, whose readers do not check its size again.
                if matches!(&row.record, Record::Put { put, .. } if put.size as usize != value.len())
                {
                    let reason = format!("the value at {position} has the wrong size");
                    return Err(Fatal::Corrupt(reason));
                }
                Received::Row(Written { row, value })
            }
        };
        self.later_bytes += received.bytes();
        self.later.insert(position, received);
        Ok(())
    }

    /// Returns the next batch and its commit timestamp, once its head and all rows before that have arrived.
    pub(crate) fn next_batch(&mut self) -> Option<(Batch, Timestamp)> {
        loop {
            let received = self.later.remove(&self.next)?;
            self.later_bytes -= received.bytes();
            self.next = self.next.next();
            match received {
                Received::Row(written) => self.rows.push(written),
                // A batch can span regions, so its head may arrive first. It is taken only here, after every position
                // before it, so no reader sees half a transaction.
                Received::Head(head, committed) => {
                    let rows = std::mem::take(&mut self.rows);
                    return Some((Batch { rows, head }, committed));
                }
            }
        }
    }
}
