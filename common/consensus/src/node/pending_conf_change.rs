//! Holds a committed conf change back until the commit index that covers it is durable.
//!
//! The next round syncs the commit index, and only then is the change applied or announced as
//! committed. Later entries wait behind it. A replica that loses its applied state in a crash thus
//! finds the change committed in its log, and raft-rs (`Raft::hup`) does not campaign until it is
//! applied again. It never depends on the vote of a peer whose removal it had announced, and the
//! state machine needs no sync. See §4.1 of the Raft thesis and `tests/scripts/conf_change`.
//!
//! A change that a merge applies ahead of the log is not held, because the merge is synced and its
//! source region never votes again.
//!
//! Each round can add up to [`crate::Config::committed_bytes_per_ready_max`], so a caller that
//! pipelines rounds must bound their number.

use super::{CONF_CHANGE_ENTRY, Node};
use yadkv_proto::yadkvpb::LogEntry;

impl Node {
    /// Accepts newly committed entries, and returns those that may be applied now.
    pub(super) fn hold(&mut self, committed: Vec<LogEntry>) -> Vec<LogEntry> {
        let mut free = if self.held.is_empty() {
            committed
        } else {
            std::mem::take(&mut self.held)
                .into_iter()
                .chain(committed)
                .collect()
        };
        // The node's own `hard_state` would not do, because it advances before the sync.
        let durable = self.raw.store().hard_state().commit;
        let waits = |entry: &LogEntry| entry.kind == CONF_CHANGE_ENTRY && entry.index > durable.0;
        if let Some(first) = free.iter().position(waits) {
            self.held = free.split_off(first);
        }
        free
    }

    pub(super) fn has_held_entries(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns whether a held conf change needs a commit index that has not been written yet.
    pub(super) fn must_write_commit(&self) -> bool {
        let first = self.held.first();
        first.is_some_and(|entry| entry.index > self.hard_state.commit.0)
    }

    /// Returns whether a round would make progress for the held entries.
    pub(super) fn held_entries_need_round(&self) -> bool {
        let durable = self.raw.store().hard_state().commit;
        let first = self.held.first();
        self.must_write_commit() || first.is_some_and(|entry| entry.index <= durable.0)
    }
}
