//! Batches apply on followers by delaying their commit index.
//!
//! No client waits for a follower's apply, and a batch is much cheaper than single entries: it
//! writes the applied index once, and its keys have better locality. A follower persists and
//! acknowledges as usual, but ignores the commit index in appends until
//! [`crate::Config::follower_batch_bytes_max`] or [`TICKS_MAX`] is reached. A heartbeat, a ReadIndex
//! response or an empty append advances it immediately.
//!
//! This is safe because the leader could have sent the modified append before it received the
//! acknowledgements. An append with a conf change is the exception and is left unchanged: a replica
//! that has one must know that the previous one is committed (Raft thesis, §4.1).
//!
//! Batching stops while the entry cache is, or is about to be, nearly full, to avoid reading
//! entries from disk.

use super::{CONF_CHANGE_ENTRY, Node};
use yadkv_proto::id::Index;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::RaftMessage;

/// The longest delay. A shorter one gives smaller batches; a longer one costs memory and leaves a
/// new leader more to apply.
const TICKS_MAX: u32 = 10;

/// The entries received since the commit index last advanced.
#[derive(Default)]
pub(super) struct ApplyBatch {
    commit: Index,
    since: Moment,
    bytes: u64,
}

impl Node {
    /// Lowers an append's commit index to the current one, if apply can wait.
    pub(super) fn delay_commit(&mut self, append: &mut RaftMessage, now: Moment) {
        let commit = self.commit();
        if self.apply_batch.commit != commit {
            self.apply_batch = ApplyBatch {
                commit,
                since: now,
                bytes: 0,
            };
        }
        let entries = &append.entries;
        let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
        self.apply_batch.bytes += bytes as u64;
        let can_wait = self.apply_batch.bytes < self.config.follower_batch_bytes_max
            && now.since(self.apply_batch.since) < self.config.tick * TICKS_MAX
            && !entries.is_empty()
            && entries.iter().all(|entry| entry.kind != CONF_CHANGE_ENTRY)
            && !self.raw.store().is_cache_nearly_full();
        self.raw.mut_store().expect(bytes);
        if can_wait {
            append.commit = append.commit.min(commit.0);
        }
    }
}
