//! Sorts changes by timestamp and key, within a bounded memory.
//!
//! If the buffer overflows, it keeps the older half and ignores everything after that **limit**. Once those
//! changes are delivered, the watch subscribes again for the others.

use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_proto::feedpb::{Item, ItemKind};
use yadkv_proto::key::KeyRange;

/// Returns the memory that an item holds.
pub(super) fn bytes(item: &Item) -> usize {
    let values = item.value.iter().chain(&item.previous);
    size_of::<((u64, Bytes), Item)>() + item.key.len() + values.map(Bytes::len).sum::<usize>()
}

pub(super) fn deleted_range(item: &Item) -> KeyRange {
    KeyRange::new(item.key.clone(), item.value.clone().unwrap_or_default())
}

pub(super) struct Buffer {
    /// The key also removes repeated changes.
    changes: BTreeMap<(u64, Bytes), Item>,
    bytes: usize,
    limit: u64,
}

impl Default for Buffer {
    fn default() -> Self {
        Self {
            changes: BTreeMap::new(),
            bytes: 0,
            limit: u64::MAX,
        }
    }
}

impl Buffer {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the timestamp after which changes are ignored.
    pub(super) fn limit(&self) -> u64 {
        self.limit
    }

    pub(super) fn lift_limit(&mut self) {
        self.limit = u64::MAX;
    }

    pub(super) fn oldest(&self) -> Option<u64> {
        self.changes.keys().next().map(|(ts, _)| *ts)
    }

    pub(super) fn add(&mut self, item: Item) {
        if item.ts > self.limit {
            return;
        }
        self.bytes += bytes(&item);
        if let Some(repeated) = self.changes.insert((item.ts, item.key.clone()), item) {
            self.bytes -= bytes(&repeated);
        }
    }

    /// Drops the newest timestamps until the rest fits into `target` bytes, or only the oldest is left.
    pub(super) fn lower_limit(&mut self, target: usize) {
        let oldest = self.oldest().unwrap_or(0);
        // Once one change of a timestamp is dropped, the others follow whatever the size, because the limit cannot
        // divide a transaction.
        while let Some(last) = self.changes.last_entry()
            && let ts = last.key().0
            && (ts > self.limit || (ts > oldest && self.bytes > target))
        {
            self.limit = ts - 1;
            self.bytes -= bytes(&last.remove());
        }
    }

    /// Drops all changes, which begin at `oldest`.
    pub(super) fn postpone_all(&mut self, oldest: u64) {
        *self = Self {
            limit: oldest - 1,
            ..Self::default()
        };
    }

    /// Removes the selected changes up to `ts`, and returns them in order.
    pub(super) fn take(
        &mut self,
        ts: u64,
        mut is_selected: impl FnMut(&Item) -> bool,
    ) -> Vec<Item> {
        let end = (ts.saturating_add(1), Bytes::new());
        let mut taken: Vec<Item> = Vec::new();
        for (_, item) in self.changes.extract_if(..end, |_, item| is_selected(item)) {
            self.bytes -= bytes(&item);
            if !taken
                .last_mut()
                .is_some_and(|last| absorb_repeat(last, &item))
            {
                taken.push(item);
            }
        }
        taken
    }
}

/// Extends a range deletion by its repeat, which has other bounds after a split or merge. Returns whether
/// `next` is one.
fn absorb_repeat(deletion: &mut Item, next: &Item) -> bool {
    if deletion.kind() != ItemKind::DeleteRange
        || next.kind() != ItemKind::DeleteRange
        || next.ts != deletion.ts
    {
        return false;
    }
    let range = deleted_range(deletion);
    if !range.contains(&next.key) {
        return false;
    }
    if !range.covers(&deleted_range(next)) {
        deletion.value = next.value.clone();
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_deletion_that_arrives_with_different_bounds_is_delivered_once() {
        let mut buffer = Buffer::default();
        for (start, end) in [("g", "k"), ("e", "h"), ("f", "g")] {
            buffer.add(Item {
                kind: ItemKind::DeleteRange.into(),
                ts: 2,
                key: start.into(),
                value: Some(end.into()),
                ..Item::default()
            });
        }
        let ranges: Vec<_> = buffer.take(2, |_| true).iter().map(deleted_range).collect();
        assert_eq!(ranges, [KeyRange::new("e", "k")]);
        assert_eq!(buffer.bytes(), 0);
    }
}
