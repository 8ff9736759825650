//! Raft log compaction.
//!
//! When the log exceeds `log.keep_entries` or `log.keep_bytes`, [`crate::Member::flush`] asks the
//! driver to make the state engine durable. After [`crate::Input::Durable`], the next round's batch
//! deletes a prefix and records the new start of the log.
//!
//! A region's leader proposes its compactions, because thousands of logs share a disk and must stay
//! short. PD has one log of small entries, so every member independently keeps the same long
//! suffix. Any leader, even a new one that does not know its followers' progress, can then serve
//! them from its log, and no command is needed.
//!
//! The state engine has no write-ahead log and loses unflushed data whenever the process exits, so
//! only flushed entries are deleted. Entries that follow a snapshot in flight are kept too.
//!
//! Entries are counted in spans. After a change of settings, one span more than necessary may
//! remain until the old spans are gone.
//!
//! See section 7 of the Raft paper and `tests/scenarios/snapshot`. See also "Safety hazards" in the
//! manual.

use super::group::{GROUP, Group};
use crate::config::LogConfig;
use crate::planted::{self, Planted};
use std::collections::VecDeque;
use std::time::Duration;
use yadkv_consensus::LogStore;
use yadkv_engine::WriteBatch;
use yadkv_proto::id::Index;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::LogEntry;

/// Compaction waits until the log exceeds its limit by one part in this many, which keeps flushes
/// rare.
const SLACK: u64 = 16;

/// The number of spans into which the retained log is divided.
const SPANS: u64 = 64;

/// The time after which a flush is requested again.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// The approximate overhead of an entry.
const ENTRY_BYTES: u64 = 32;

/// A run of consecutive entries.
#[derive(Clone, Copy, Debug, Default)]
struct EntryRun {
    last: Index,
    entries: u64,
    bytes: u64,
}

/// The size and durability of the applied part of the log.
#[derive(Debug, Default)]
pub(super) struct LogCompaction {
    /// The applied entries that are still in the log, oldest first.
    spans: VecDeque<EntryRun>,
    entries: u64,
    bytes: u64,
    /// The time of the outstanding flush request.
    flush_requested: Option<Moment>,
    /// The index up to which the state engine is known to be durable.
    durable: Index,
}

impl LogCompaction {
    /// Measures an existing log up to the applied index.
    pub(super) fn load(
        config: &LogConfig,
        log: &LogStore,
        applied: Index,
    ) -> Result<Self, yadkv_consensus::OpenError> {
        let mut counted = Self::default();
        let first = log.truncated_index(GROUP)?.unwrap_or_default().next();
        for entry in log.all_entries(GROUP, first, applied) {
            counted.on_applied(config, &entry?);
        }
        Ok(counted)
    }

    pub(super) fn on_applied(&mut self, config: &LogConfig, entry: &LogEntry) {
        let full = |span: &EntryRun| {
            span.entries * SPANS >= config.keep_entries || span.bytes * SPANS >= config.keep_bytes
        };
        if self.spans.back().is_none_or(full) {
            self.spans.push_back(EntryRun::default());
        }
        let bytes = (entry.data.len() + entry.context.len()) as u64 + ENTRY_BYTES;
        if let Some(span) = self.spans.back_mut() {
            span.last = Index(entry.index);
            span.entries += 1;
            span.bytes += bytes;
        }
        self.entries += 1;
        self.bytes += bytes;
    }

    /// Returns the end of the prefix beyond the retention limits, if it is worth deleting.
    fn due(&self, config: &LogConfig) -> Option<Index> {
        let mut entries = 0;
        let mut bytes = 0;
        let mut end = None;
        for span in &self.spans {
            let dropped = entries + span.entries;
            let dropped_bytes = bytes + span.bytes;
            if self.entries - dropped < config.keep_entries
                && self.bytes - dropped_bytes < config.keep_bytes
            {
                break;
            }
            entries = dropped;
            bytes = dropped_bytes;
            end = Some(span.last);
        }
        let is_worthwhile =
            entries * SLACK >= config.keep_entries || bytes * SLACK >= config.keep_bytes;
        end.filter(|_| is_worthwhile)
    }

    /// Records that the state engine is durable up to `index`.
    pub(super) fn on_flushed(&mut self, index: Index) {
        self.flush_requested = None;
        self.durable = self.durable.max(index);
    }

    /// Returns the last span end at or before `limit`.
    fn end_within(&self, limit: Index) -> Option<Index> {
        let ends = self.spans.iter().map(|span| span.last);
        ends.take_while(|end| *end <= limit).last()
    }

    /// Records that the entries up to `end` were deleted.
    fn on_truncated(&mut self, end: Index) {
        while let Some(span) = self.spans.front().copied()
            && span.last <= end
        {
            self.spans.pop_front();
            self.entries -= span.entries;
            self.bytes -= span.bytes;
        }
    }

    /// Returns the index up to which the state engine should be flushed, if a flush is due.
    pub(super) fn flush(&mut self, group: &Group, now: Now) -> Option<Index> {
        let due = self.due(&group.config.log)?;
        let requested = self.flush_requested;
        let waits = requested.is_some_and(|since| now.moment.since(since) < FLUSH_TIMEOUT);
        if due <= self.durable || waits {
            return None;
        }
        self.flush_requested = Some(now.moment);
        Some(group.cluster.applied().0)
    }

    /// Returns the end of the prefix that can be deleted now.
    pub(super) fn prefix(&self, group: &Group) -> Option<Index> {
        let due = self.due(&group.config.log)?;
        // After a crash, the state restarts from its last flush and needs every later entry.
        let durable = if planted::is(Planted::PdLogTruncatedBeforeSync) {
            group.cluster.applied().0
        } else {
            self.durable
        };
        // With no lag allowed, only snapshots in flight and the end of the log limit the result.
        let needed = group.node.replicated_index_within(0).unwrap_or(due);
        let limit = due.min(durable).min(needed);
        // The node learns the applied index only in `persisted`.
        let limit = limit.min(group.node.applied_index());
        self.end_within(limit)
    }

    pub(super) fn truncate(&mut self, group: &mut Group, batch: &mut WriteBatch) {
        if let Some(end) = self.prefix(group) {
            group.node.truncate(end, batch);
            self.on_truncated(end);
        }
    }

    /// Returns the number of applied entries in the log.
    pub(super) fn log_entries(&self) -> u64 {
        self.entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(keep_entries: u64, keep_bytes: u64) -> LogConfig {
        LogConfig {
            keep_entries,
            keep_bytes,
            ..LogConfig::default()
        }
    }

    fn fill(config: &LogConfig, entries: u64, bytes: usize) -> LogCompaction {
        let mut compaction = LogCompaction::default();
        for index in 1..=entries {
            let entry = LogEntry {
                index,
                data: vec![0; bytes].into(),
                ..LogEntry::default()
            };
            compaction.on_applied(config, &entry);
        }
        compaction
    }

    #[test]
    fn retention_by_entry_count() {
        let config = config(640, u64::MAX >> 8);
        for entries in [0, 1, 640, 679] {
            assert_eq!(fill(&config, entries, 10).due(&config), None, "{entries}");
        }
        let mut compaction = fill(&config, 700, 10);
        let end = compaction.due(&config);
        assert_eq!(end, Some(Index(60)), "whole spans of ten");
        compaction.on_truncated(Index(60));
        assert_eq!(compaction.entries, 640);
        assert_eq!(compaction.due(&config), None);
    }

    #[test]
    fn retention_by_size() {
        let config = config(1 << 30, 64_000);
        assert_eq!(fill(&config, 64, 968).due(&config), None);
        let compaction = fill(&config, 100, 968);
        assert_eq!(compaction.due(&config), Some(Index(36)));
    }

    #[test]
    fn one_large_entry_can_fill_the_retention_limit() {
        let config = config(1 << 30, 64_000);
        let compaction = fill(&config, 3, 100_000);
        assert_eq!(compaction.due(&config), Some(Index(2)));
    }
}
