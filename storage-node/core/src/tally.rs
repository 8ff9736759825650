//! What the replicas of a store have done, for whoever counts it.
//!
//! *Place*: each [`crate::peer::Peer`] keeps one and gives it away with the effects of its round; the server adds it to its
//! meters, the simulation sees what its seeds have tried.
//!
//! *Next stop*: the server's `metrics`.

use std::time::Duration;

/// What happened since the last one was given away.
#[derive(Debug, Default)]
pub struct Tally {
    /// Entries of commands that entered a leader's log.
    pub proposals: u64,
    /// Those of them that a follower is sent later than the others.
    pub put_off: u64,
    /// Commands in all those entries.
    pub commands: u64,
    /// Entries committed, whoever proposed them.
    pub committed: u64,
    /// How long proposals took from the log's end to their commit; those whose callers still waited.
    pub commit_times: Vec<Duration>,
    /// Times that a replica asked for votes.
    pub elections: u64,
    /// Times that a replica became leader.
    pub leaders: u64,
    /// Regions that were cut while they were led here.
    pub splits: u64,
}

impl Tally {
    /// Adds another one.
    pub fn add(&mut self, other: Self) {
        self.proposals += other.proposals;
        self.put_off += other.put_off;
        self.commands += other.commands;
        self.committed += other.committed;
        self.elections += other.elections;
        self.leaders += other.leaders;
        self.splits += other.splits;
        self.commit_times.extend(other.commit_times);
    }
}
