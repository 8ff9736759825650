//! The rules about jobs and schedules that PD, the stores and the SDK must agree on.

use crate::backuppb::job_spec::Kind;
use crate::backuppb::{
    Backup, BackupSpec, Index, Job, JobSpec, JobState, Object, Piece, Range, Row, Schedule,
    Selection,
};
use crate::key::KeyRange;
use crate::ts::Ts;

/// A running job that has not been saved for this long has lost its coordinator.
pub const LEASE_MS: u64 = 10_000;

/// The prefix of the GC barriers that keep changes for a later backup. PD drops them when a disk fills up.
pub const HISTORY_BARRIER: &str = "backup-history-";

/// The prefix of such a barrier that belongs to a schedule, whose name follows. PD drops it with the schedule.
pub const SCHEDULE_BARRIER: &str = "backup-history-schedule-";

/// The prefix of such a barrier that belongs to a continuous backup, whose job id follows. The keys of a deleted keyspace
/// stay until it has passed the deletion.
pub const STREAM_BARRIER: &str = "backup-history-job-";

/// Returns the physical part of a timestamp, in milliseconds since the Unix epoch.
pub fn physical_ms(ts: u64) -> u64 {
    Ts(ts).physical_ms()
}

/// Returns the first timestamp of a millisecond since the Unix epoch.
pub fn first_ts(physical_ms: u64) -> u64 {
    Ts::first_of_ms(physical_ms).0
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
            Some(Kind::Copy(_)) => "copy",
            Some(Kind::Repair(_)) => "repair",
            Some(Kind::Undelete(_)) => "undelete",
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

    /// Returns whether the job is a continuous backup that has completed its full backup.
    pub fn has_streamed(&self) -> bool {
        self.restorable_ms != 0
    }

    /// Returns the time of the backup, if this job has completed one.
    pub fn backup_ms(&self) -> Option<u64> {
        let is_backup = matches!(self.kind(), Some(Kind::Backup(_)));
        let is_complete = self.state() == JobState::Succeeded || self.has_streamed();
        (is_backup && is_complete).then(|| physical_ms(self.ts))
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
    /// Returns whether the cluster keeps its history from one of the schedule's backups to the next.
    pub fn keeps_history(&self) -> bool {
        let keeps = |spec: &BackupSpec| spec.keep_history_ms != 0 && !spec.continuous;
        self.backup.as_ref().is_some_and(keeps)
    }

    /// Returns whether the schedule's backups are continuous.
    pub fn is_continuous(&self) -> bool {
        self.backup.as_ref().is_some_and(|spec| spec.continuous)
    }

    /// Returns the definition of the schedule's jobs.
    pub fn job_spec(&self) -> JobSpec {
        JobSpec {
            destination: self.destination.clone(),
            local: false,
            kind: Some(Kind::Backup(self.backup.clone().unwrap_or_default())),
        }
    }

    /// Returns whether the schedule may start a job. A continuous backup keeps running until its
    /// successor has caught up, so that there is no gap between them.
    pub fn is_due<'a>(&self, jobs: impl IntoIterator<Item = &'a Job>, now_ms: u64) -> bool {
        let is_own = |job: &&Job| job.schedule == self.name && job.is_active();
        let mut active = jobs.into_iter().filter(is_own);
        self.next_ms <= now_ms
            && active.next().is_none_or(Job::has_streamed)
            && active.next().is_none()
    }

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

    /// Returns whether the selection has every key space that `other` names. An empty `other` names none.
    pub fn includes(&self, other: &Self) -> bool {
        let has_each = (other.keyspaces.iter()).all(|name| self.keyspaces.contains(name));
        self.is_all() || (has_each && (self.v1 || !other.v1))
    }
}

impl Backup {
    /// Returns "full", "incremental" or "continuous".
    pub fn kind_name(&self) -> &'static str {
        match (self.continuous, self.parent) {
            (true, _) => "continuous",
            (false, 0) => "full",
            (false, _) => "incremental",
        }
    }

    /// Returns whether the backup was taken of all key spaces.
    pub fn is_whole(&self) -> bool {
        self.selection.as_ref().is_none_or(Selection::is_all)
    }

    /// Returns the newest timestamp that the backup has for any key space.
    pub fn end_ts(&self) -> u64 {
        let ends = self.windows.iter().map(|window| window.to_ts);
        ends.fold(self.ts, u64::max)
    }

    /// Returns the references to all of the backup's indexes.
    pub fn all_indexes(&self) -> impl Iterator<Item = &Object> {
        self.indexes.iter().chain(&self.merged).chain(&self.recent)
    }
}

impl Index {
    /// Returns the bases and the change files.
    pub fn all_pieces(&self) -> impl Iterator<Item = &Piece> {
        self.pieces.iter().chain(&self.change_files)
    }

    /// Adds the entries of another index.
    pub fn append(&mut self, other: Self) {
        self.pieces.extend(other.pieces);
        self.change_files.extend(other.change_files);
        self.intervals.extend(other.intervals);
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
