//! Hibernation: all replicas of an idle group can stop ticking and resume later.
//!
//! The caller may stop ticks when [`Node::is_idle`] holds and every peer has the whole log
//! ([`Node::has_whole_log`]). It calls [`Node::wake`] before resuming.
//!
//! This is safe because missing ticks only look like a slow clock: the lease expires, and vote
//! suppression uses real time. Liveness needs care, because raft-rs detects a dead leader by
//! counting ticks.

use super::Node;
use crate::ready::Role;
use yadkv_proto::id::PeerId;
use yadkv_proto::time::Moment;

impl Node {
    /// Returns whether the replica needs no ticks: it has a leader, nothing is in flight, and its
    /// log is durable, committed and applied.
    pub fn is_idle(&self) -> bool {
        let last = self.last_index();
        let raft = &self.raw.raft;
        !self.is_corrupt()
            && !self.writing
            && self.unsynced.is_empty()
            && self.log_is_durable()
            && self.commit() == last
            && self.applied_index() == last
            && self.held.is_empty()
            && self.leader().is_some()
            && raft.lead_transferee.is_none()
            && !self.reads.has_pending()
            && self.delivered_snapshots.is_empty()
            && !self.is_joint()
    }

    /// Returns whether a peer of this leader has persisted the whole log.
    pub fn has_whole_log(&self, peer: PeerId) -> bool {
        self.is_caught_up(peer) && self.matched(peer) == Some(self.last_index())
    }

    /// Resets the election timer after leader contact outside Raft.
    pub fn reset_election_timer(&mut self) {
        self.raw.raft.election_elapsed = 0;
    }

    /// Resumes after hibernation. A leader sends heartbeats and gets a full timeout to reach a
    /// quorum. A follower restarts its timer, or treats it as elapsed if `leader_is_gone`.
    pub fn wake(&mut self, leader_is_gone: bool, now: Moment) {
        self.assert_accepts_input();
        if self.is_corrupt() {
            return;
        }
        let raft = &mut self.raw.raft;
        let waited = leader_is_gone && raft.state != raft::StateRole::Leader;
        // This skips only ticks. A wrong `leader_is_gone` cannot break a lease, because the next tick still checks
        // vote suppression in real time.
        raft.election_elapsed = if waited { raft.election_timeout() } else { 0 };
        if self.role() == Role::Leader {
            self.raw.ping();
        }
        self.after_input(now);
    }
}
