//! CPU prefetching for apply.
//!
//! When many regions write little, a task has one entry, and the cache misses on its replica take
//! as long as applying it.

use super::Applier;
use super::queue::ApplyTask;
use super::replica::Replica;
use yadkv_engine::prefetch;

/// The prefix of an entry that holds its first command, up to the value.
const HEAD_BYTES: usize = 64;

/// Maximum bytes to prefetch before decoding. More would be evicted from L1 before use.
const ENTRY_BYTES: usize = 32 << 10;

/// Prefetches an entry. Each command's length locates the next, so decoding would otherwise miss
/// serially, and copying the values would miss again.
pub(super) fn entry(packed: &[u8]) {
    prefetch::for_read(&packed[..packed.len().min(ENTRY_BYTES)]);
}

impl Applier {
    /// Prefetches in stages, each following the pointers that an earlier one loaded.
    pub(super) fn prefetch(&self, tasks: &[ApplyTask]) {
        // The misses of one task have no others to overlap with.
        if tasks.len() < 2 {
            return;
        }
        let known = |task: &ApplyTask| self.replicas.get(&task.region)?.as_deref();
        let replicas: Vec<&Replica> = tasks.iter().filter_map(known).collect();
        let firsts = || tasks.iter().filter_map(|task| task.entries.first());
        prefetch::all_for_write(&replicas);
        firsts().for_each(prefetch::for_read);
        self.registry.prefetch(tasks.iter().map(|task| task.region));
        for replica in replicas {
            prefetch::for_read(&replica.region.peers[..]);
        }
        for entry in firsts() {
            prefetch::for_read(&entry.data[..entry.data.len().min(HEAD_BYTES)]);
        }
    }
}
