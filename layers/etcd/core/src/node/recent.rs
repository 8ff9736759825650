//! The leader's last batches, which it passes on to its followers.

use crate::ids::Position;
use crate::log::{Batch, RowKey};
use crate::proto::frontpb::CommittedRow;
use std::collections::VecDeque;
use yadkv_client::Timestamp;

/// The oldest batches are dropped beyond either limit. A follower that still needs them uses the change feed.
const BATCHES_MAX: usize = 1024;
const BYTES_MAX: usize = 32 << 20;
/// A response ends with the batch that reaches this size.
const RESPONSE_BYTES: usize = 2 << 20;

struct Committed {
    /// The positions of the head that it has replaced, and of its own.
    after: Position,
    head: Position,
    rows: Vec<CommittedRow>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Recent {
    batches: VecDeque<Committed>,
    bytes: usize,
}

impl Recent {
    pub(super) fn push(&mut self, batch: &Batch, committed: Timestamp) {
        let stored = |key, value| CommittedRow {
            key,
            value,
            commit_timestamp: committed.version(),
        };
        let mut rows = Vec::with_capacity(batch.rows.len() + 1);
        for written in &batch.rows {
            let row = &written.row;
            rows.push(stored(row.encode_key(), row.encode_value(&written.value)));
        }
        let head = &batch.head;
        rows.push(stored(
            RowKey::of_head(head.key),
            head.encode_value(committed),
        ));
        let bytes = rows.iter().map(|row| row.key.len() + row.value.len()).sum();
        self.bytes += bytes;
        self.batches.push_back(Committed {
            after: Position(head.key.position.0 - rows.len() as u64),
            head: head.key.position,
            rows,
            bytes,
        });
        while (self.batches.len() > BATCHES_MAX || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.batches.pop_front()
        {
            self.bytes -= oldest.bytes;
        }
    }

    /// Returns the rows of some batches that follow a head without a gap.
    pub(super) fn rows_after(&self, mut head: Position) -> Vec<CommittedRow> {
        let first = self.batches.partition_point(|batch| batch.after < head);
        let mut rows = Vec::new();
        let mut bytes = 0;
        for batch in self.batches.range(first..) {
            // The batches of other leaders are missing.
            if batch.after != head || bytes >= RESPONSE_BYTES {
                break;
            }
            rows.extend_from_slice(&batch.rows);
            bytes += batch.bytes;
            head = batch.head;
        }
        rows
    }
}
