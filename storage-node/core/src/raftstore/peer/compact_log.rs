//! Raft log compaction (Raft paper, section 7).
//!
//! The leader proposes `TruncateLog` for a replicated prefix that is large or old enough. After
//! applying it, each replica waits until the data engine is durable up to that index, so a power
//! loss can always be replayed. It then deletes the prefix and records the new first index in one
//! batch. The wait normally ends with the next regular memtable flush, and a region may hibernate
//! in the meantime.
//!
//! Entries for a lagging peer are kept only while they are affordable. A peer that lags by more than this needs a snapshot:
//!
//! | state | the lag that is waited for |
//! |---|---|
//! | the log is below [`Config::lag_entries`] and [`Config::lag_bytes`] | any |
//! | the log has reached either | [`Config::log_entries`] or [`Config::log_bytes`], whichever is less |
//! | the logs of a replica's store must shrink | also at most two [`MARK_INTERVAL`]s, or the log's share on that store if that is more |

use super::peer_core::PeerCore;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::message::{Effects, FlushRequest};
use std::time::Duration;
use yadkv_engine::WriteBatch;
use yadkv_proto::id::Index;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::TruncateLog;
use yadkv_proto::yadkvpb::command::Operation;

/// A log below both of these is neither compacted by age nor keeps its region awake.
const ENTRIES_MIN: u64 = 64;
const BYTES_MIN: u64 = 1 << 20;
/// The age at which a log shorter than [`Config::log_entries`] is compacted.
const AGE_MAX: Duration = Duration::from_secs(60);
/// The time after which a flush is requested again.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for which compaction stays forced. A store repeats its demand while its logs are large.
const FORCED_TIME: Duration = Duration::from_secs(3);
/// The time between two notes of the log's end, by which a leader tells for how long a peer has lagged.
const MARK_INTERVAL: Duration = Duration::from_secs(1);

/// The last index of the log at two recent times.
#[derive(Default)]
struct Marks {
    older: Index,
    newer: Index,
    newer_at: Moment,
}

#[derive(Clone, Copy)]
struct PendingFlush {
    since: Moment,
    is_urgent: bool,
}

#[derive(Default)]
pub(crate) struct LogCompaction {
    /// Bytes of the entries after `wanted` that were applied since the replica was started.
    bytes: u64,
    /// The same for the entries up to `wanted` that are still in the log.
    pending_bytes: u64,
    /// The applied index from which `bytes` counts.
    counted_from: Option<Index>,
    /// Until this time a store's logs count as large, so that even a short prefix is compacted.
    forced_until: Moment,
    /// The bytes that the log may keep for a lagging peer until then. It is at most [`BYTES_MIN`].
    share: u64,
    marks: Marks,
    /// The time of the last proposal.
    proposed: Moment,
    /// The index to truncate to once it is durable.
    wanted: Index,
    flush_requested: Option<PendingFlush>,
    /// A lower bound on the durable applied index.
    durable: Index,
}

impl LogCompaction {
    pub(super) fn propose_truncation(&mut self, core: &mut PeerCore, now: Now, config: &Config) {
        let start = self.compacted_index(core);
        self.counted_from.get_or_insert(core.applied.index);
        if now.moment.since(self.marks.newer_at) >= MARK_INTERVAL {
            self.marks = Marks {
                older: self.marks.newer,
                newer: core.node.last_index(),
                newer_at: now.moment,
            };
        }
        let is_forced = now.moment < self.forced_until;
        let is_long =
            core.applied_after(start) >= config.lag_entries || self.bytes >= config.lag_bytes;
        let replicated = if is_forced || is_long {
            let lag_max = self.lag_max(core, is_forced, config);
            core.node.replicated_index_within(lag_max)
        } else {
            core.node.replicated_index()
        };
        let Some(replicated) = replicated else {
            return;
        };
        let end = replicated.min(core.applied.index);
        let entries = end.0.saturating_sub(start.0);
        let old = now.moment.since(self.proposed) >= AGE_MAX;
        let bytes = self.log_bytes_up_to(core, end);
        let due = entries >= config.log_entries
            || bytes >= config.log_bytes
            || (old && (entries >= ENTRIES_MIN || bytes >= BYTES_MIN))
            // The previous `TruncateLog` entry always remains.
            || (is_forced && entries > 1);
        if !due || entries == 0 {
            return;
        }
        let operation = Operation::TruncateLog(TruncateLog { index: end.0 });
        // A later tick retries on failure.
        let proposed = core.propose_command(operation, now);
        if proposed.is_ok() {
            self.proposed = now.moment;
            self.forced_until = Moment::default();
        }
    }

    /// Returns the number of entries by which a peer may lag, when the log cannot keep all that it lacks.
    fn lag_max(&self, core: &PeerCore, is_forced: bool, config: &Config) -> u64 {
        let start = self.compacted_index(core);
        let entry_bytes = (self.bytes / core.applied_after(start).max(1)).max(1);
        let usual = config.log_entries.min(config.log_bytes / entry_bytes);
        if !is_forced {
            return usual;
        }
        let recent = core.node.last_index().0.saturating_sub(self.marks.older.0);
        // A few small entries are not worth a snapshot. But the size of those from before a restart is unknown.
        let is_size_known = self.counted_from.is_some_and(|from| from <= start);
        let negligible = if is_size_known {
            self.share / entry_bytes
        } else {
            0
        };
        usual.min(recent.max(negligible))
    }

    /// Returns the index before the first entry that no `TruncateLog` covers.
    fn compacted_index(&self, core: &PeerCore) -> Index {
        core.node.truncated_index().max(self.wanted)
    }

    /// Estimates the size of the entries from [`Self::compacted_index`] up to `index`.
    fn log_bytes_up_to(&self, core: &PeerCore, index: Index) -> u64 {
        let start = self.compacted_index(core);
        let all = core.applied_after(start);
        let entries = index.0.saturating_sub(start.0).min(all);
        self.bytes * entries / all.max(1)
    }

    /// Forces compaction regardless of the local byte count, which a restart resets.
    pub(crate) fn force(&mut self, share: u64, now: Moment) {
        // Several stores may demand it, and the last one need not be the fullest.
        let so_far = if now < self.forced_until {
            self.share
        } else {
            BYTES_MIN
        };
        self.share = share.min(so_far);
        self.forced_until = now.after(FORCED_TIME);
    }

    /// Records the applied bytes and any applied `TruncateLog` index.
    pub(super) fn on_applied(&mut self, core: &PeerCore, index: Option<Index>, bytes: u64) {
        self.bytes += bytes;
        if let Some(index) = index {
            let covered = self.log_bytes_up_to(core, index);
            self.bytes -= covered;
            self.pending_bytes += covered;
            self.wanted = self.wanted.max(index);
        }
    }

    fn waits_for_flush(&self, core: &PeerCore) -> bool {
        self.wanted > self.durable.max(core.node.truncated_index())
    }

    /// Asks to be notified of the flush that a truncation waits for.
    pub(super) fn request_flush(
        &mut self,
        core: &PeerCore,
        now: Moment,
        config: &Config,
        effects: &mut Effects,
    ) {
        let LogCompaction {
            bytes,
            pending_bytes,
            wanted,
            flush_requested,
            ..
        } = *self;
        let entries = core.applied_after(core.node.truncated_index());
        let is_urgent = entries >= config.lag_entries || bytes + pending_bytes >= config.lag_bytes;
        let is_requested = flush_requested.is_some_and(|pending| {
            now.since(pending.since) < FLUSH_TIMEOUT && pending.is_urgent == is_urgent
        });
        if self.waits_for_flush(core) && !is_requested {
            self.flush_requested = Some(PendingFlush {
                since: now,
                is_urgent,
            });
            effects.flush.push(FlushRequest {
                region: core.id(),
                index: wanted,
                is_urgent,
            });
        }
    }

    /// Returns whether log compaction needs no further tick.
    pub(super) fn is_idle(&self, core: &PeerCore) -> bool {
        // A follower's byte count may exceed that of a restarted leader, which would not compact.
        let is_small = !core.is_leader() || self.bytes < BYTES_MIN;
        core.applied_after(self.compacted_index(core)) < ENTRIES_MIN
            && is_small
            && (!self.waits_for_flush(core) || self.flush_requested.is_some())
    }

    /// Returns whether this is a leader with more than one applied entry in its log.
    pub(crate) fn has_log_to_compact(&self, core: &PeerCore) -> bool {
        core.is_leader() && core.applied_after(self.compacted_index(core)) > 1
    }

    /// The data engine holds everything up to `index` durably.
    pub(crate) fn on_durable(&mut self, index: Index) {
        self.flush_requested = None;
        self.durable = self.durable.max(index);
    }

    /// Returns the end of the part of the pending truncation that durable data covers.
    fn truncatable(&self, core: &PeerCore) -> Index {
        // Apply does not sync. Until a flush, the log is the only durable copy of the applied entries.
        let durable = if planted::is(Planted::LogTruncatedBeforeFlush) {
            core.applied.index
        } else {
            self.durable
        };
        self.wanted.min(durable).min(core.node.applied_index())
    }

    pub(super) fn may_truncate(&self, core: &PeerCore) -> bool {
        self.truncatable(core) > core.node.truncated_index()
    }

    /// Deletes the durable part of the pending truncation. Requires [`Self::may_truncate`].
    pub(super) fn truncate_log(&mut self, core: &mut PeerCore, batch: &mut WriteBatch) {
        let index = self.truncatable(core);
        let wanted = self.wanted.0;
        let all = wanted - core.node.truncated_index().0;
        self.pending_bytes = self.pending_bytes / all * (wanted - index.0);
        core.node.truncate(index, batch);
    }
}
