//! Has the processor fetch what the tasks of one write need first.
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

impl Applier {
    /// Each step needs what one before it has brought.
    pub(super) fn prefetch(&self, tasks: &[ApplyTask]) {
        // The misses of one task have no others to overlap with.
        if tasks.len() < 2 {
            return;
        }
        let known = |task: &ApplyTask| self.replicas.get(&task.region).map(Box::as_ref);
        let replicas: Vec<&Replica> = tasks.iter().filter_map(known).collect();
        let firsts = || tasks.iter().filter_map(|task| task.entries.first());
        replicas.iter().copied().for_each(prefetch::own);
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
