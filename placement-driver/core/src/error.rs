//! The errors of requests, of startup and of a running member.

use crate::cluster::CommandError;
use crate::cluster::record::LoadError;
use crate::config::ConfigError;
use yadkv_proto::id::{ClusterId, Index};
use yadkv_proto::recovery::BEFORE_ERASING_A_MEMBER;

/// The reason of a [`RequestError::Unavailable`] whose request has taken effect. A retry would be
/// refused as a duplicate.
pub const KEYSPACE_NOT_SPLIT: &str =
    "the keyspace was created, but its regions are not split yet: clients can use it once they are";

/// The reason why a request failed. It had no effect, unless the message says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Retry at the leader (gRPC `UNAVAILABLE`, unless the server forwards the request).
    #[error("not leader{}", leader.as_ref().map(|url| format!(", the leader is {url}")).unwrap_or_default())]
    NotLeader {
        /// The leader's client URL, if known.
        leader: Option<String>,
    },
    /// The caller belongs to another cluster (gRPC `FAILED_PRECONDITION`).
    #[error("mismatch cluster id, need {} but got {}", expected.0, found.0)]
    ClusterMismatch {
        expected: ClusterId,
        found: ClusterId,
    },
    /// Retry later (gRPC `UNAVAILABLE`).
    #[error("{0}")]
    Unavailable(&'static str),
    /// The request is invalid (gRPC `INVALID_ARGUMENT`).
    #[error("{0}")]
    Invalid(String),
}

/// A failure to start a member, which needs an operator's attention.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    State(#[from] LoadError),
    #[error(transparent)]
    Log(#[from] yadkv_consensus::OpenError),
    #[error(transparent)]
    Engine(#[from] yadkv_engine::Error),
    #[error(
        "the cluster was formed by members {formed:?}, the configuration lists {listed:?}: \
         correct the list"
    )]
    OtherMembers { formed: Vec<u64>, listed: Vec<u64> },
    #[error(
        "member {0} was removed from the cluster, and can return only as a new member with --join. \
         {BEFORE_ERASING_A_MEMBER}"
    )]
    Removed(u64),
    #[error("the state that was collected from the stores is invalid: {0}")]
    Rebuild(#[from] CommandError),
}

/// An error after which the member must stop, or it would diverge or acknowledge data that is not
/// durable.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    #[error("the placement driver's engine failed: {0}")]
    Engine(#[from] yadkv_engine::Error),
    #[error("the placement driver's Raft log is corrupt: {0}")]
    Log(String),
    /// This release cannot apply a committed entry.
    #[error("cannot apply entry {index}: {reason}")]
    Entry { index: Index, reason: String },
}
