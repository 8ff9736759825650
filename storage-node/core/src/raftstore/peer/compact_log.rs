//! Raft log compaction (Raft paper, section 7).
//!
//! The leader proposes `TruncateLog` for a replicated prefix that is large or old enough. After
//! applying it, each replica waits until the data engine is durable up to that index, so a power
//! loss can always be replayed. It then deletes the prefix and records the new first index in one
//! batch. The wait normally ends with the next regular memtable flush, and a region may hibernate
//! in the meantime.
//!
//! Entries for a lagging peer are kept until the log reaches [`Config::lag_entries`] or
//! [`Config::lag_bytes`], or the store forces compaction. That peer then needs a snapshot.

use super::Peer;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::message::{Effects, FlushRequest};
use prost::Message;
use std::time::Duration;
use yadkv_engine::WriteBatch;
use yadkv_proto::id::Index;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Command, TruncateLog};

/// A log below both of these is neither compacted by age nor keeps its region awake.
const ENTRIES_MIN: u64 = 64;
const BYTES_MIN: u64 = 1 << 20;
/// The age at which a log shorter than [`Config::log_entries`] is compacted.
const AGE_MAX: Duration = Duration::from_secs(60);
/// The time after which a flush is requested again.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct LogCompaction {
    /// Bytes of the entries after `wanted` that were applied since the replica was started.
    bytes: u64,
    /// The same for the entries up to `wanted` that are still in the log.
    pending_bytes: u64,
    /// Set when the store's logs are large, so that even a short prefix is compacted.
    forced: bool,
    /// The time of the last proposal.
    proposed: Moment,
    /// The index to truncate to once it is durable.
    wanted: Index,
    /// The time of the pending flush request, and whether it was urgent.
    flush_requested: Option<(Moment, bool)>,
    /// A lower bound on the durable applied index.
    durable: Index,
}

impl Peer {
    pub(super) fn propose_truncation(&mut self, now: Now, config: &Config) {
        let start = self.compacted_index();
        let waits_for_lagging = self.applied_after(start) < config.lag_entries
            && self.compaction.bytes < config.lag_bytes
            && !self.compaction.forced;
        let replicated = if waits_for_lagging {
            self.node.replicated_index()
        } else {
            self.node.replicated_index_within(config.log_entries)
        };
        let Some(replicated) = replicated else {
            return;
        };
        let end = replicated.min(self.applied.index);
        let entries = end.0.saturating_sub(start.0);
        let old = now.moment.since(self.compaction.proposed) >= AGE_MAX;
        let bytes = self.log_bytes_up_to(end);
        let due = entries >= config.log_entries
            || bytes >= config.log_bytes
            || (old && (entries >= ENTRIES_MIN || bytes >= BYTES_MIN))
            // The previous `TruncateLog` entry always remains.
            || (self.compaction.forced && entries > 1);
        if !due || entries == 0 || self.holds_writes() {
            return;
        }
        let command = Command {
            version: self.view.version(),
            operation: Some(Operation::TruncateLog(TruncateLog { index: end.0 })),
        };
        let entry = self.entry(vec![command], now);
        // A later tick retries on failure.
        let proposed = self.node.propose(entry.encode_to_vec().into(), now.moment);
        if proposed.is_ok() {
            self.compaction.proposed = now.moment;
            self.compaction.forced = false;
        }
    }

    /// Returns the index before the first entry that no `TruncateLog` covers.
    fn compacted_index(&self) -> Index {
        self.node.truncated_index().max(self.compaction.wanted)
    }

    /// Returns the number of applied entries after `index`.
    fn applied_after(&self, index: Index) -> u64 {
        self.applied.index.0.saturating_sub(index.0)
    }

    /// Estimates the size of the entries from [`Self::compacted_index`] up to `index`.
    fn log_bytes_up_to(&self, index: Index) -> u64 {
        let start = self.compacted_index();
        let all = self.applied_after(start);
        let entries = index.0.saturating_sub(start.0).min(all);
        self.compaction.bytes * entries / all.max(1)
    }

    /// Forces compaction regardless of the local byte count, which a restart resets.
    pub fn force_log_compaction(&mut self) {
        self.compaction.forced = true;
    }

    /// Records the applied bytes and any applied `TruncateLog` index.
    pub(super) fn truncation_applied(&mut self, index: Option<Index>, bytes: u64) {
        self.compaction.bytes += bytes;
        if let Some(index) = index {
            let covered = self.log_bytes_up_to(index);
            self.compaction.bytes -= covered;
            self.compaction.pending_bytes += covered;
            self.compaction.wanted = self.compaction.wanted.max(index);
        }
    }

    fn waits_for_flush(&self) -> bool {
        self.compaction.wanted > self.compaction.durable.max(self.node.truncated_index())
    }

    /// Asks to be notified of the flush that a truncation waits for.
    pub(super) fn request_flush(&mut self, now: Moment, config: &Config, effects: &mut Effects) {
        let LogCompaction {
            bytes,
            pending_bytes,
            wanted,
            flush_requested,
            ..
        } = self.compaction;
        let entries = self.applied_after(self.node.truncated_index());
        let is_urgent = entries >= config.lag_entries || bytes + pending_bytes >= config.lag_bytes;
        let is_requested = flush_requested.is_some_and(|(since, was_urgent)| {
            now.since(since) < FLUSH_TIMEOUT && was_urgent == is_urgent
        });
        if self.waits_for_flush() && !is_requested {
            self.compaction.flush_requested = Some((now, is_urgent));
            effects.flush.push(FlushRequest {
                region: self.id(),
                index: wanted,
                is_urgent,
            });
        }
    }

    /// Returns whether log compaction needs no further tick.
    pub(super) fn is_log_idle(&self) -> bool {
        // A follower's byte count may exceed that of a restarted leader, which would not compact.
        let is_small = !self.is_leader() || self.compaction.bytes < BYTES_MIN;
        self.applied_after(self.compacted_index()) < ENTRIES_MIN
            && is_small
            && (!self.waits_for_flush() || self.compaction.flush_requested.is_some())
    }

    /// Returns whether this is a leader with more than one applied entry in its log.
    pub fn has_log_to_compact(&self) -> bool {
        self.is_leader() && self.applied_after(self.compacted_index()) > 1
    }

    /// The data engine holds everything up to `index` durably.
    pub fn on_durable(&mut self, index: Index) {
        self.compaction.flush_requested = None;
        self.compaction.durable = self.compaction.durable.max(index);
    }

    /// Returns the end of the part of the pending truncation that durable data covers.
    fn truncatable(&self) -> Index {
        let durable = if planted::is(Planted::LogTruncatedBeforeFlush) {
            self.applied.index
        } else {
            self.compaction.durable
        };
        self.compaction
            .wanted
            .min(durable)
            .min(self.node.applied_index())
    }

    pub(super) fn may_truncate(&self) -> bool {
        self.truncatable() > self.node.truncated_index()
    }

    /// Deletes the durable part of the pending truncation. Requires [`Self::may_truncate`].
    pub(super) fn truncate_log(&mut self, batch: &mut WriteBatch) {
        let index = self.truncatable();
        let wanted = self.compaction.wanted.0;
        let all = wanted - self.node.truncated_index().0;
        self.compaction.pending_bytes = self.compaction.pending_bytes / all * (wanted - index.0);
        self.node.truncate(index, batch);
    }
}
