//! The events that a driver delivers to a member.

use crate::config::{ConfigError, OnlineConfig};
use crate::schedule::dry_run::DryRun;
use crate::service::call::{
    AdminCommand, AdminReply, DryRunReply, ExplainReply, OverviewReply, RegionsReply, Reply,
};
use bytes::Bytes;
use yadkv_proto::api::PdRequest;
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::placementpb::Tune;
use yadkv_proto::yadkvpb::Envelope;

pub type ConfigureReply = Box<dyn FnOnce(Result<(), ConfigError>) + Send>;

/// An event for a member to handle.
// An input is only moved through one channel, so boxing would not pay off.
#[allow(clippy::large_enum_variant)]
pub enum Input {
    /// 100 ms have passed. Missed ticks are coalesced.
    Tick,
    /// No request is waiting, so the scheduler may run its next step.
    ContinueScheduling,
    /// Time has passed while requests wait for timestamps.
    ContinueTimestamps,
    /// A message from another member.
    Raft(Envelope),
    /// A request from a client or store.
    Request(PdRequest, Reply),
    /// A request for the cluster overview, without regions.
    Overview(OverviewReply),
    /// A request for one page of regions, starting at this key.
    Regions(Bytes, RegionsReply),
    /// A request to explain a region's placement.
    Explain(RegionId, ExplainReply),
    /// A request for the next page of a dry run.
    DryRun(Box<DryRun>, DryRunReply),
    /// An admin command.
    Admin(AdminCommand, AdminReply),
    /// An adjustment of scheduling.
    Tune(Tune, AdminReply),
    /// New settings for this member. The reply follows once they are effective or rejected.
    Configure(Box<OnlineConfig>, ConfigureReply),
    /// A message to this member could not be delivered.
    Unreachable(PeerId),
    /// A liveness probe, whose callback runs immediately.
    Ping(Box<dyn FnOnce() + Send>),
    /// This member is shutting down and should transfer leadership. Repeated until it has.
    Resign,
    /// Another member reports that this one was removed ([`super::Member::has_removed`]).
    Removed,
    /// Another member, with this incarnation, has announced its `host:port`.
    Announced(PeerId, u64, String),
    /// The state engine is durable up to this index, as [`super::Member::flush`] requested.
    Durable(Index),
}
