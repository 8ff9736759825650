//! The rules about jobs and schedules that PD, the stores and the SDK must agree on.

use crate::backuppb::job_spec::Kind;
use crate::backuppb::{Job, JobState, Range, Row, Schedule, Selection};
use crate::key::KeyRange;

/// A running job that has not been saved for this long has lost its coordinator.
pub const LEASE_MS: u64 = 10_000;

const LOGICAL_BITS: u32 = 18;

/// Returns the physical part of a timestamp, in milliseconds since the Unix epoch.
pub fn physical_ms(ts: u64) -> u64 {
    ts >> LOGICAL_BITS
}

impl Job {
    /// Returns what the job does, or `None` if it comes from a later release.
    pub fn kind(&self) -> Option<&Kind> {
        self.spec.as_ref()?.kind.as_ref()
    }

    /// Returns the name of the job's kind.
    pub fn kind_name(&self) -> &'static str {
        match self.kind() {
            Some(Kind::Backup(_)) => "backup",
            Some(Kind::Restore(_)) => "restore",
            Some(Kind::Verify(_)) => "verify",
            Some(Kind::Prune(_)) => "prune",
            Some(Kind::Import(_)) => "import",
            Some(Kind::Migrate(_)) => "migrate",
            None => "unknown",
        }
    }

    /// Returns whether a command runs the job instead of a store.
    pub fn is_local(&self) -> bool {
        self.spec.as_ref().is_some_and(|spec| spec.local)
    }

    /// Returns whether the job is queued or running.
    pub fn is_active(&self) -> bool {
        matches!(self.state(), JobState::Queued | JobState::Running)
    }

    /// Returns whether the job is active or holds a fence.
    pub fn is_open(&self) -> bool {
        self.is_active() || !self.fenced.is_empty()
    }

    /// Returns whether a coordinator is running the job.
    pub fn has_coordinator(&self, now_ms: u64) -> bool {
        self.state() == JobState::Running && now_ms < self.updated_ms.saturating_add(LEASE_MS)
    }

    /// Returns whether the command that ran the job has died. Only an operator can continue it.
    pub fn is_interrupted(&self, now_ms: u64) -> bool {
        self.is_local() && self.is_active() && now_ms >= self.updated_ms.saturating_add(LEASE_MS)
    }

    /// Returns the time of the backup, if this job has completed one.
    pub fn backup_ms(&self) -> Option<u64> {
        let is_backup = matches!(self.kind(), Some(Kind::Backup(_)));
        (is_backup && self.state() == JobState::Succeeded).then(|| physical_ms(self.ts))
    }

    /// Returns the name of the job's state for operators.
    pub fn state_name(&self, now_ms: u64) -> &'static str {
        match self.state() {
            _ if self.cancel && self.is_active() => "cancelling",
            _ if self.is_interrupted(now_ms) => "interrupted",
            JobState::Queued => "queued",
            JobState::Running => "running",
            JobState::Paused => "paused",
            JobState::Succeeded => "succeeded",
            JobState::Failed => "failed",
            JobState::Cancelled => "cancelled",
        }
    }
}

impl Schedule {
    /// Returns whether the schedule has produced no backup for two intervals.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        let since = self.last_backup_ms.max(self.created_ms);
        now_ms.saturating_sub(since) > self.every_ms.saturating_mul(2)
    }
}

impl Selection {
    /// Returns whether the selection stands for all key spaces.
    pub fn is_all(&self) -> bool {
        self.keyspaces.is_empty() && !self.v1
    }
}

impl Row {
    /// Returns the size of the key and the value.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, |value| value.len())
    }
}

impl From<KeyRange> for Range {
    fn from(KeyRange { start, end }: KeyRange) -> Self {
        Self { start, end }
    }
}

impl From<Range> for KeyRange {
    fn from(Range { start, end }: Range) -> Self {
        Self { start, end }
    }
}
