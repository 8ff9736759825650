//! A group that has nothing to do: its replicas may be left without ticks, all together, and go on later.
//!
//! *Place*: part of [`Node`]; the caller decides when.
//!
//! *Life of a rest*: nothing is under way ([`Node::is_quiet`]), and every peer holds everything ([`Node::holds_all`]) → nobody
//! calls [`Node::tick`] any more → [`Node::wake`], then ticks and messages as ever.
//!
//! *Why it is safe*: a replica without ticks is one whose time is late. It has no lease, since nobody renews that, and its
//! promises about votes are in real time. What needs care is that it gets going again: raft-rs counts ticks to tell whether
//! a leader is alive, and that count stood still.
//!
//! *Next stop*: [`super::tick`].

use super::Node;
use crate::ready::Role;
use yadkv_proto::id::PeerId;
use yadkv_proto::time::Moment;

impl Node {
    /// Whether nothing is under way here that needs time to pass: the log is on the disk, committed and applied, and there is
    /// a leader.
    pub fn is_quiet(&self) -> bool {
        let (last, raft) = (self.last_index(), &self.raw.raft);
        !self.is_damaged()
            && !self.writing
            && self.unsynced.is_empty()
            && self.log_is_durable()
            && self.commit() == last
            && self.applied_index() == last
            && self.held.is_empty()
            && self.leader().is_some()
            && raft.lead_transferee.is_none()
            && !self.reads.has_pending()
            && self.arrived.is_empty()
            && !self.is_joint()
    }

    /// Whether a peer of this leader has the whole log on its disk.
    pub fn holds_all(&self, peer: PeerId) -> bool {
        self.follows(peer) && self.matched(peer) == Some(self.last_index())
    }

    /// The leader of this follower has said something, if not through Raft.
    pub fn heard_leader(&mut self) {
        self.raw.raft.election_elapsed = 0;
    }

    /// Time passes again. A leader says so to all, and has as long as after its election to hear of a majority. Anybody else
    /// waits for it, or if it is gone votes and campaigns as if it had waited.
    pub fn wake(&mut self, leader_is_gone: bool, now: Moment) {
        self.assert_accepts_input();
        if self.is_damaged() {
            return;
        }
        let raft = &mut self.raw.raft;
        let waited = leader_is_gone && raft.state != raft::StateRole::Leader;
        raft.election_elapsed = match waited {
            true => raft.election_timeout(),
            false => 0,
        };
        if self.role() == Role::Leader {
            self.raw.ping();
        }
        self.adjust(now);
    }
}
