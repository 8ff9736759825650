//! The deleted keys that a simulated disk remembers, so that its scans make long skips as those of RocksDB do.

use super::bounds;
use crate::{ColumnFamily, Operation, WriteBatch};
use bytes::Bytes;
use imbl::OrdSet;

/// The maximum number of tombstones in a column family. At the limit it drops them all, like a compaction.
const TOMBSTONES_MAX: usize = 256;

#[derive(Clone)]
pub(super) struct Tombstones {
    /// The deleted keys of each column family. A key stays here when it is put again.
    families: Vec<OrdSet<Bytes>>,
    /// The number of tombstones between two rows that makes a long skip.
    long_skip_rows: usize,
}

impl Tombstones {
    pub(super) fn new(families: usize, long_skip_rows: usize) -> Self {
        Self {
            families: vec![OrdSet::new(); families],
            long_skip_rows,
        }
    }

    pub(super) fn add(&mut self, batch: &WriteBatch) {
        for operation in batch.operations() {
            if let Operation::Delete(family, key) = operation {
                let keys = &mut self.families[usize::from(family.0)];
                if keys.len() == TOMBSTONES_MAX {
                    keys.clear();
                }
                keys.insert(key.clone());
            }
        }
    }

    /// Returns whether a scan makes a long skip over `[start, end)`, which has no rows.
    pub(super) fn is_long_skip(&self, family: ColumnFamily, start: &[u8], end: &[u8]) -> bool {
        let Some(bounds) = bounds(start, end) else {
            return false;
        };
        let passed = self.families[usize::from(family.0)].range::<_, [u8]>(bounds);
        passed.take(self.long_skip_rows).count() == self.long_skip_rows
    }
}
