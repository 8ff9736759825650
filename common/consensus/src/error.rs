//! The errors of this crate, classified by what the caller does next.

use crate::config::ConfigError;
use yadkv_proto::id::{Index, PeerId, RegionId};

/// A failure to open a log store or a replica.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The engine failed. Stop, or report the corruption and its location.
    #[error(transparent)]
    Engine(#[from] yadkv_engine::Error),
    /// A newer release wrote the store. Report it to the operator.
    #[error(
        "the log store has format {found}, but this release supports {known}: run a newer release"
    )]
    TooNew { found: u8, known: u8 },
    /// A record is inconsistent or undecodable. Quarantine the region.
    #[error("corrupt Raft state of {group}: {reason}")]
    Corrupt { group: RegionId, reason: String },
    /// The group must be bootstrapped first.
    #[error("{0} has no Raft state in this store")]
    Missing(RegionId),
    /// The state belongs to an earlier peer of the region, and must be wiped first.
    #[error("the Raft state of {group} belongs to {found}, not to {wanted}")]
    OtherPeer {
        group: RegionId,
        found: PeerId,
        wanted: PeerId,
    },
    /// The caller passed a membership that excludes the peer.
    #[error("{peer} is not a member of {group}")]
    NotMember { group: RegionId, peer: PeerId },
    /// The caller passed an inconsistent configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// The reason why a message was dropped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    /// No correct peer sends such a message.
    #[error("malformed message: {0}")]
    Malformed(&'static str),
    #[error("message for {0}")]
    NotForUs(PeerId),
    /// The message type is local, or unknown to this release.
    #[error("message kind {0} is not accepted from the network")]
    Kind(u32),
    /// Only members may send this type of message.
    #[error("{0} is not a member")]
    NotMember(PeerId),
    /// The process started less than one election timeout ago.
    #[error("votes are suppressed after a restart")]
    VoteHold,
    /// The last leader contact was less than one election timeout ago.
    #[error("votes are suppressed after recent leader contact")]
    LeaderAlive,
    /// The message is late, duplicated, or meant for another role.
    #[error("message has no effect now: {0}")]
    Stale(&'static str),
    /// Too many follower reads are pending. The followers retry.
    #[error("too many pending reads")]
    Busy,
    /// This replica's disk has lost acknowledged entries. Quarantine the region.
    #[error(
        "the leader committed up to {commit}, which this replica acknowledged, but its log \
         ends at {last}"
    )]
    LostLog { commit: Index, last: Index },
    /// The replica is quarantined; see [`crate::Node::corruption`].
    #[error("the replica's log is corrupt")]
    Corrupt,
}

impl StepError {
    /// Returns a stable metric label.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Malformed(_) => "malformed",
            Self::NotForUs(_) => "not_for_us",
            Self::Kind(_) => "kind",
            Self::NotMember(_) => "not_member",
            Self::VoteHold => "vote_hold",
            Self::LeaderAlive => "leader_alive",
            Self::Stale(_) => "stale",
            Self::Busy => "busy",
            Self::LostLog { .. } => "lost_log",
            Self::Corrupt => "damaged",
        }
    }
}

/// The reason why a proposal was rejected. Nothing was appended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Retry at the leader.
    #[error("not the leader")]
    NotLeader { leader: Option<PeerId> },
    /// Wait, or fail the request.
    #[error("too many uncommitted bytes")]
    Busy,
    /// Retrying cannot succeed.
    #[error("entry of {bytes} bytes, at most {max} are allowed")]
    TooLarge { bytes: u64, max: u64 },
    /// Retry shortly.
    #[error("leadership is being transferred")]
    Transferring,
    /// The previous conf change is not applied yet. Retry shortly.
    #[error("another conf change is in progress")]
    ConfChangePending,
    /// A joint configuration allows only the change that leaves it, and no other configuration
    /// does.
    #[error("invalid conf change: the joint state must be left first, or there is none to leave")]
    Joint,
    /// The replica is quarantined; see [`crate::Node::corruption`].
    #[error("the replica's log is corrupt")]
    Corrupt,
}

/// The reason why a ReadIndex could not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Retry shortly.
    #[error("the leader has not committed in its term yet")]
    NotReady,
    /// Retry, here or at another replica.
    #[error("no leader")]
    NoLeader,
    /// Wait, or fail the request.
    #[error("too many pending reads")]
    Busy,
    /// The replica is quarantined; see [`crate::Node::corruption`].
    #[error("the replica's log is corrupt")]
    Corrupt,
}

/// The reason why a leader transfer could not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Retry at the leader.
    #[error("not the leader")]
    NotLeader { leader: Option<PeerId> },
    /// The target is unknown or a learner.
    #[error("{0} is not a voter")]
    NotVoter(PeerId),
    #[error("already the leader")]
    AlreadyLeader,
    /// The replica is quarantined; see [`crate::Node::corruption`].
    #[error("the replica's log is corrupt")]
    Corrupt,
}
