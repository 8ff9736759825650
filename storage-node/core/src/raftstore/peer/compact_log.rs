//! Raft log compaction (Raft paper, section 7).
//!
//! The leader proposes `TruncateLog` for a replicated prefix that is large or old enough. After
//! applying it, each replica waits until the data engine is durable up to that index, so a power
//! loss can always be replayed. It then deletes the prefix and records the new first index in one
//! batch.
//!
//! Entries for a lagging peer are kept until the log reaches [`Config::lag_entries`] or
//! [`Config::lag_bytes`], or the store forces compaction. That peer then needs a snapshot.

use super::Peer;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::message::Effects;
use crate::region::layout::FORMAT;
use prost::Message;
use std::time::Duration;
use yadkv_engine::WriteBatch;
use yadkv_proto::id::Index;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Command, RegionEntry, TruncateLog};

/// Minimum entries for compaction by age.
const ENTRIES_MIN: u64 = 64;
/// The age at which a log shorter than [`Config::log_entries`] is compacted.
const AGE_MAX: Duration = Duration::from_secs(600);
/// The time after which a flush is requested again.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct LogCompaction {
    /// Bytes of the entries in the log that were applied since the replica was started.
    bytes: u64,
    /// Set when the store's logs are large, so that even a short prefix is compacted.
    forced: bool,
    /// The time of the last proposal.
    proposed: Moment,
    /// The index to truncate to once it is durable.
    wanted: Option<Index>,
    /// The time of the pending flush request.
    flush_requested: Option<Moment>,
    /// A lower bound on the durable applied index.
    durable: Index,
}

impl Peer {
    pub(super) fn propose_truncation(&mut self, now: Now, config: &Config) {
        let start = self.node.truncated_index();
        let all = self.applied.index.0.saturating_sub(start.0);
        let waits_for_lagging = all < config.lag_entries
            && self.compaction.bytes < config.lag_bytes
            && !self.compaction.forced;
        let replicated = match waits_for_lagging {
            true => self.node.replicated_index(),
            false => self.node.replicated_index_within(config.log_entries),
        };
        let Some(replicated) = replicated else {
            return;
        };
        let end = replicated.min(self.applied.index);
        let entries = end.0.saturating_sub(start.0);
        let old = now.moment.since(self.compaction.proposed) >= AGE_MAX;
        let due = entries >= config.log_entries
            || self.log_bytes_up_to(end) >= config.log_bytes
            || (old && entries >= ENTRIES_MIN)
            // The previous `TruncateLog` entry always remains.
            || (self.compaction.forced && entries > 1);
        if !due || entries == 0 || self.compaction.wanted.is_some() || self.holds_writes() {
            return;
        }
        let command = Command {
            version: self.view.version(),
            operation: Some(Operation::TruncateLog(TruncateLog { index: end.0 })),
        };
        let entry = RegionEntry {
            format: FORMAT,
            now_ms: now.wall_ms,
            commands: vec![command],
        };
        // A later tick retries on failure.
        let proposed = self.node.propose(entry.encode_to_vec().into(), now.moment);
        if proposed.is_ok() {
            self.compaction.proposed = now.moment;
            self.compaction.forced = false;
        }
    }

    /// Estimates the size of the log up to `index`.
    fn log_bytes_up_to(&self, index: Index) -> u64 {
        let start = self.node.truncated_index().0;
        let all = self.applied.index.0.saturating_sub(start);
        let entries = index.0.saturating_sub(start).min(all);
        self.compaction.bytes * entries / all.max(1)
    }

    /// Forces compaction regardless of the local byte count, which a restart resets.
    pub fn force_log_compaction(&mut self) {
        self.compaction.forced = true;
    }

    /// Records the applied bytes and any applied `TruncateLog` index.
    pub(super) fn truncation_applied(&mut self, index: Option<Index>, bytes: u64) {
        self.compaction.bytes += bytes;
        self.compaction.wanted = self.compaction.wanted.max(index);
    }

    /// Requests a flush of the data engine if a truncation waits for one.
    pub(super) fn request_flush(&mut self, now: Moment, effects: &mut Effects) {
        let late = |since: Moment| now.since(since) >= FLUSH_TIMEOUT;
        if self.compaction.flush_requested.is_some_and(late) {
            self.compaction.flush_requested = None;
        }
        let waits = |wanted: &Index| *wanted > self.compaction.durable;
        let wanted = self.compaction.wanted.filter(waits);
        if let (Some(wanted), None) = (wanted, self.compaction.flush_requested) {
            self.compaction.flush_requested = Some(now);
            effects.flush.push((self.id(), wanted));
        }
    }

    pub(super) fn has_pending_truncation(&self) -> bool {
        self.compaction.wanted.is_some()
    }

    /// Returns whether this is a leader with more than one applied entry in its log.
    pub fn has_log_to_compact(&self) -> bool {
        let entries = self
            .applied
            .index
            .0
            .saturating_sub(self.node.truncated_index().0);
        self.is_leader() && entries > 1
    }

    /// The data engine holds everything up to `index` durably.
    pub fn on_durable(&mut self, index: Index) {
        self.compaction.flush_requested = None;
        self.compaction.durable = self.compaction.durable.max(index);
    }

    /// Returns whether the pending truncation is covered by durable data.
    pub(super) fn may_truncate(&self) -> bool {
        let durable = match planted::is(Planted::LogTruncatedBeforeFlush) {
            true => self.applied.index,
            false => self.compaction.durable,
        };
        self.compaction.wanted.is_some_and(|index| index <= durable)
    }

    pub(super) fn truncate_log(&mut self, batch: &mut WriteBatch) {
        if self.may_truncate()
            && let Some(index) = self.compaction.wanted.take()
        {
            self.compaction.bytes -= self.log_bytes_up_to(index);
            self.node.truncate(index, batch);
        }
    }
}
