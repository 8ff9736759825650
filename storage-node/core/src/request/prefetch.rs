//! Lets a batch get have many disk reads in flight, although it reads its keys one after another.
//!
//! A prefetch repeats the work of a lookup, so it begins only once a key of the batch has waited for the disk.

use bytes::Bytes;
use yadkv_engine::Snapshot;

/// The number of keys that are prefetched together.
const WINDOW_KEYS: usize = 64;

/// The progress of one batch.
#[derive(Default)]
pub(crate) struct PrefetchWindow {
    /// The keys before this position have been read or prefetched.
    end: usize,
}

impl PrefetchWindow {
    /// Returns the keys to prefetch before the one at `position` is read.
    pub(crate) fn advance<'a>(
        &mut self,
        snapshot: &dyn Snapshot,
        keys: &'a [Bytes],
        position: usize,
    ) -> &'a [Bytes] {
        let is_last = position + 1 == keys.len();
        if position < self.end || is_last || !snapshot.take_disk_wait() {
            return &[];
        }
        self.end = keys.len().min(position + WINDOW_KEYS);
        &keys[position..self.end]
    }
}
