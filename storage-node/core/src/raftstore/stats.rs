//! Raft counters that peers pass on with each round, for the server's metrics and the simulation's
//! coverage.

use std::time::Duration;

/// Counts since the previous round.
#[derive(Debug, Default)]
pub struct RaftStats {
    /// Command entries that a leader appended.
    pub proposals: u64,
    /// Commands in all proposals.
    pub commands: u64,
    /// Entries committed, on leaders and followers.
    pub committed: u64,
    /// Latencies from append to commit, for proposals whose callers still waited.
    pub commit_times: Vec<Duration>,
    /// Times that a replica asked for votes.
    pub elections: u64,
    /// Times that a replica became leader.
    pub leaders: u64,
    /// Splits of regions that this store led.
    pub splits: u64,
}

impl RaftStats {
    pub fn add(&mut self, other: Self) {
        self.proposals += other.proposals;
        self.commands += other.commands;
        self.committed += other.committed;
        self.elections += other.elections;
        self.leaders += other.leaders;
        self.splits += other.splits;
        self.commit_times.extend(other.commit_times);
    }
}
