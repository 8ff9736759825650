//! Divides a request's time in the store among the things for which it waits.
//!
//! A request is in exactly one [`Stage`] at a time, so the times add up to its latency. The leader's fsync and the
//! replication run in parallel, and only the time after the fsync counts as replication:
//!
//! ```text
//! leader      ─ inbox ─┬─ fsync ──┐
//! followers            └─ network, fsync, network ─┐
//! apply thread                                     └─ its queue ─ engine write ─▶ response
//! stage         queue     fsync     replication       apply       disk
//! ```

use std::time::Duration;
use yadkv_proto::time::Moment;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It waits for its quota, for admission or for a thread.
    Queue,
    /// It waits for another transaction's lock, or for another command on the same key.
    Lock,
    /// It waits for a timestamp or a confirmation from PD.
    Pd,
    /// Its region has no leader, or is merging.
    Election,
    /// It waits for the fsync of this store's Raft log.
    Fsync,
    /// It waits for a quorum of the replicas.
    Replication,
    /// Its entry or its read index is committed, and waits for the apply thread.
    Apply,
    /// It reads or writes the data engine, or waits for compaction to catch up.
    Disk,
}

impl Stage {
    pub const ALL: [Self; 8] = [
        Self::Queue,
        Self::Lock,
        Self::Pd,
        Self::Election,
        Self::Fsync,
        Self::Replication,
        Self::Apply,
        Self::Disk,
    ];

    /// Returns the name in the HTTP API, which must not change.
    pub fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Lock => "lock",
            Self::Pd => "pd",
            Self::Election => "election",
            Self::Fsync => "fsync",
            Self::Replication => "replication",
            Self::Apply => "apply",
            Self::Disk => "disk",
        }
    }
}

/// The time that one request has spent in each stage.
#[derive(Clone, Debug)]
pub struct StageTimes {
    current: Stage,
    since: Moment,
    nanoseconds: [u64; Stage::ALL.len()],
}

impl StageTimes {
    /// Starts in the queue, in which the request has already spent `queued`.
    pub fn new(now: Moment, queued: Duration) -> Self {
        let mut nanoseconds = [0; Stage::ALL.len()];
        nanoseconds[Stage::Queue as usize] = queued.as_nanos() as u64;
        Self {
            current: Stage::Queue,
            since: now,
            nanoseconds,
        }
    }

    /// Begins a stage at `at`, or at the beginning of the current one if that is later.
    pub fn enter(&mut self, stage: Stage, at: Moment) {
        let at = at.max(self.since);
        self.nanoseconds[self.current as usize] += at.0 - self.since.0;
        self.current = stage;
        self.since = at;
    }

    /// Returns the time of the stages that have ended.
    pub fn spent(&self, stage: Stage) -> Duration {
        Duration::from_nanos(self.nanoseconds[stage as usize])
    }

    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.nanoseconds.iter().sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_time_is_lost_or_counted_twice() {
        let mut times = StageTimes::new(Moment(100), Duration::from_nanos(7));
        times.enter(Stage::Disk, Moment(110));
        // A latch wait is noticed only at its end, and replaces the stage in which it began.
        times.enter(Stage::Lock, Moment(100));
        times.enter(Stage::Fsync, Moment(150));
        times.enter(Stage::Queue, Moment(155));
        let spent = Stage::ALL.map(|stage| times.spent(stage).as_nanos());
        assert_eq!(spent, [17, 40, 0, 0, 5, 0, 0, 0]);
        assert_eq!(times.total().as_nanos(), 62);
    }
}
