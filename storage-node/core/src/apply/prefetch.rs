//! Has the processor fetch what the tasks of one write need first, and each entry before it is decoded.
//!
//! *Why*: where many regions write little each, a task is one entry, and waiting for its replica takes as long as applying it.
//!
//! *Next stop*: `yadkv_engine::prefetch`.

use super::Applier;
use super::queue::ApplyTask;
use super::replica::Replica;
use yadkv_engine::prefetch;

/// Of an entry: its first command, up to the value.
const HEAD_BYTES: usize = 64;

/// Of an entry that is about to be decoded, at most: more would be gone from the nearest cache before it is read.
const ENTRY_BYTES: usize = 32 << 10;

/// Each command says where the next one begins: without this their misses come one after another, and those of their values
/// once more when they are copied.
pub(super) fn entry(packed: &[u8]) {
    prefetch::shared(&packed[..packed.len().min(ENTRY_BYTES)]);
}

impl Applier {
    /// Each step needs what one before it has brought.
    pub(super) fn prefetch(&self, tasks: &[ApplyTask]) {
        // The misses of one task have no others to overlap with.
        if tasks.len() < 2 {
            return;
        }
        let known = |task: &ApplyTask| self.replicas.get(&task.region)?.as_deref();
        let replicas: Vec<&Replica> = tasks.iter().filter_map(known).collect();
        let firsts = || tasks.iter().filter_map(|task| task.entries.first());
        prefetch::own_all(&replicas);
        firsts().for_each(prefetch::shared);
        self.directory
            .prefetch(tasks.iter().map(|task| task.region));
        for replica in replicas {
            prefetch::shared(&replica.region.peers[..]);
        }
        for entry in firsts() {
            prefetch::shared(&entry.data[..entry.data.len().min(HEAD_BYTES)]);
        }
    }
}
