//! A node's output, and the order in which the caller must process it.
//!
//! ```text
//! ready(batch) ──▶ Ready ──▶ send_now          before, during or after the write
//!                    │       committed, reads  durable already: apply, answer
//!                    ▼
//!              write the batch, with a sync if must_sync
//!                    ▼
//!              persisted(Ready) ──▶ messages that had to wait
//! ```
//!
//! The types enforce durability before visibility: the caller cannot obtain votes or
//! acknowledgements until [`crate::Node::persisted`]. [`Ready::send_now`] holds only a leader's
//! appends, heartbeats and ReadIndex responses, so its write runs in parallel with replication
//! (Raft thesis, §10.2.1).
//!
//! The committed entries are limited by [`crate::Config::committed_bytes_per_ready_max`], plus any
//! from earlier rounds that waited behind a conf change.

use crate::read_index::{ReadReady, ReadToken};
use yadkv_proto::id::{PeerId, Term};
use yadkv_proto::yadkvpb::{LogEntry, RaftMessage};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    /// Runs a pre-vote, which starts no new term.
    PreCandidate,
}

impl From<raft::StateRole> for Role {
    fn from(role: raft::StateRole) -> Self {
        match role {
            raft::StateRole::Leader => Self::Leader,
            raft::StateRole::Follower => Self::Follower,
            raft::StateRole::Candidate => Self::Candidate,
            raft::StateRole::PreCandidate => Self::PreCandidate,
        }
    }
}

/// The new role, term and known leader after any of them has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleChange {
    pub role: Role,
    pub term: Term,
    pub leader: Option<PeerId>,
}

/// The sequence number of a node's [`Ready`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadyNumber(pub(crate) u64);

// ANCHOR: ready
/// One round of work. Take its public fields, write the batch, and pass it to
/// [`crate::Node::persisted`].
#[derive(Debug)]
pub struct Ready {
    /// Messages that may be sent before the batch is written.
    pub send_now: Vec<RaftMessage>,
    /// Committed, locally durable entries to apply in order.
    pub committed: Vec<LogEntry>,
    /// Reads that may be served once their index is applied.
    pub reads: Vec<ReadReady>,
    /// Reads that will never complete, and must be retried or failed.
    pub lost_reads: Vec<ReadToken>,
    /// Peers that need a snapshot; see [`crate::Node::report_snapshot`].
    pub snapshots: Vec<PeerId>,
    /// A change of role, term or leader. Withdraw the state published to readers before sending any
    /// message, which may be a vote for the next leader.
    pub role: Option<RoleChange>,
    /// True if the batch must be synced before [`crate::Node::persisted`].
    pub must_sync: bool,
    pub(crate) raft: raft::Ready,
    /// True if the round has writes, or messages that wait for earlier rounds.
    pub(crate) is_pending: bool,
}
// ANCHOR_END: ready
