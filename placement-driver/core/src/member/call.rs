//! The inputs of a member, and the callbacks that receive their results.

use super::order::{Order, OrderReply};
use crate::config::{Changeable, ConfigError};
use crate::schedule::explain::Why;
use crate::service::query::overview::{Overview, RegionOverview};
use bytes::Bytes;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::id::{ClusterId, Index, PeerId, RegionId};
use yadkv_proto::yadkvpb::Envelope;

/// The callback for a response. Like every reply, it is called exactly once.
pub type Reply = Box<dyn FnOnce(Result<PdResponse, Refusal>) + Send>;
pub type OverviewReply = Box<dyn FnOnce(Result<Overview, Refusal>) + Send>;

pub type RegionsReply = Box<dyn FnOnce(Result<Vec<RegionOverview>, Refusal>) + Send>;

/// The callback for an explanation, which is `None` if the region is unknown or has not reported.
pub type WhyReply = Box<dyn FnOnce(Result<Option<Why>, Refusal>) + Send>;

pub type ConfigureReply = Box<dyn FnOnce(Result<(), ConfigError>) + Send>;

/// An event for a member to handle.
// An input is only moved through one channel, so boxing would not pay off.
#[allow(clippy::large_enum_variant)]
pub enum Input {
    /// 100 ms have passed. Missed ticks are coalesced.
    Tick,
    /// No request is waiting, so the scheduler may run its next step.
    GoOn,
    /// A message from another member.
    Raft(Envelope),
    /// A request from a client or store.
    Request(PdRequest, Reply),
    /// A request for the cluster overview, without regions.
    Overview(OverviewReply),
    /// A request for one page of regions, starting at this key.
    Regions(Bytes, RegionsReply),
    /// A request to explain a region's placement.
    Why(RegionId, WhyReply),
    /// An admin command.
    Order(Order, OrderReply),
    /// New settings for this member. The reply follows once they are effective or rejected.
    Configure(Box<Changeable>, ConfigureReply),
    /// A message to this member could not be delivered.
    Unreachable(PeerId),
    /// A liveness probe, whose callback runs immediately.
    Ping(Box<dyn FnOnce() + Send>),
    /// This member is shutting down and should transfer leadership. Repeated until it has.
    Leave,
    /// Another member reports that this one was removed ([`super::Member::has_removed`]).
    Removed,
    /// The state engine is durable up to this index, as [`super::Member::flush`] requested.
    Durable(Index),
}

/// The reason why a request failed. It had no effect, unless the message says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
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

/// A request with its reply callback.
// Nearly every call is of the large variant.
#[allow(clippy::large_enum_variant)]
pub(super) enum Call {
    Pd(PdRequest, Reply),
    Overview(OverviewReply),
    Regions(Bytes, RegionsReply),
    Why(RegionId, WhyReply),
    Order(Order, OrderReply),
}

/// The response to a read, held until leadership is confirmed.
pub(super) enum Answer {
    Pd(Box<PdResponse>),
    Overview(Box<Overview>),
    Regions(Vec<RegionOverview>),
    Why(Box<Option<Why>>),
}

impl Call {
    pub(super) fn refuse(self, refusal: Refusal) {
        match self {
            Self::Pd(_, reply) => reply(Err(refusal)),
            Self::Overview(reply) => reply(Err(refusal)),
            Self::Regions(_, reply) => reply(Err(refusal)),
            Self::Why(_, reply) => reply(Err(refusal)),
            Self::Order(_, reply) => reply(Err(refusal)),
        }
    }

    pub(super) fn answer(self, answer: Answer) {
        match (self, answer) {
            (Self::Pd(_, reply), Answer::Pd(response)) => reply(Ok(*response)),
            (Self::Overview(reply), Answer::Overview(overview)) => reply(Ok(*overview)),
            (Self::Regions(_, reply), Answer::Regions(regions)) => reply(Ok(regions)),
            (Self::Why(_, reply), Answer::Why(why)) => reply(Ok(*why)),
            _ => unreachable!("a response has the same kind as its call"),
        }
    }
}
