//! Requests and admin commands, with the callbacks that receive their responses.

use super::query::overview::{Overview, RegionOverview};
use crate::error::RequestError;
use crate::replica::read::Read;
use crate::replica::write::Callback;
use crate::schedule::dry_run::DryRun;
use crate::schedule::explain::Explanation;
use bytes::Bytes;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::placementpb::Tune;

/// The callback for a response. Like every reply, it is called exactly once.
pub type Reply = Box<dyn FnOnce(Result<PdResponse, RequestError>) + Send>;

pub type OverviewReply = Box<dyn FnOnce(Result<Overview, RequestError>) + Send>;

pub type RegionsReply = Box<dyn FnOnce(Result<Vec<RegionOverview>, RequestError>) + Send>;

/// The callback for an explanation, which is `None` if the region is unknown or has not reported.
pub type ExplainReply = Box<dyn FnOnce(Result<Option<Explanation>, RequestError>) + Send>;

pub type DryRunReply = Box<dyn FnOnce(Result<DryRun, RequestError>) + Send>;

/// The callback that learns whether an admin command was accepted.
pub type AdminReply = Box<dyn FnOnce(Result<(), RequestError>) + Send>;

/// An admin command for a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreCommand {
    /// Moves its replicas away and removes it permanently.
    Remove,
    /// Moves its replicas away and keeps it empty.
    Drain,
    /// Cancels a removal or drain.
    Recommission,
}

/// An admin command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// Adds a voter on a store.
    AddPeer(RegionId, StoreId),
    RemovePeer(RegionId, StoreId),
    /// Moves a replica from the first store to the second.
    MovePeer(RegionId, StoreId, StoreId),
    TransferLeader(RegionId, StoreId),
    /// Merges the first region into the second, its neighbour.
    Merge(RegionId, RegionId),
    /// Cancels the region's operator.
    Cancel(RegionId),
    Store(StoreId, StoreCommand),
    /// Replaces a PD member with a learner. If none is named and the member has an empty directory,
    /// admits that directory.
    ReplaceMember(PeerId, Option<PeerId>),
    /// Promotes a PD learner to voter.
    PromoteMember(PeerId),
    RemoveMember(PeerId),
    /// Transfers PD leadership to a member.
    TransferPdLeader(PeerId),
}

impl AdminCommand {
    /// Returns the store on which the command creates a replica.
    pub(crate) fn new_replica_store(self) -> Option<StoreId> {
        match self {
            Self::AddPeer(_, store) | Self::MovePeer(_, _, store) => Some(store),
            _ => None,
        }
    }
}

/// A request with its reply callback.
// Nearly every call is of the large variant.
#[allow(clippy::large_enum_variant)]
pub(crate) enum Call {
    Pd(PdRequest, Reply),
    Overview(OverviewReply),
    Regions(Bytes, RegionsReply),
    Explain(RegionId, ExplainReply),
    DryRun(Box<DryRun>, DryRunReply),
    Admin(AdminCommand, AdminReply),
    Tune(Tune, AdminReply),
}

/// The response to a read, held until leadership is confirmed.
pub(crate) enum ReadResponse {
    Pd(Box<PdResponse>),
    Overview(Box<Overview>),
    Regions(Vec<RegionOverview>),
    Explanation(Box<Option<Explanation>>),
    DryRun(Box<DryRun>),
}

impl Callback for Call {
    fn reject(self, error: RequestError) {
        match self {
            Self::Pd(_, reply) => reply(Err(error)),
            Self::Overview(reply) => reply(Err(error)),
            Self::Regions(_, reply) => reply(Err(error)),
            Self::Explain(_, reply) => reply(Err(error)),
            Self::DryRun(_, reply) => reply(Err(error)),
            Self::Admin(_, reply) | Self::Tune(_, reply) => reply(Err(error)),
        }
    }
}

impl Read for Call {
    type Output = ReadResponse;

    fn respond(self, result: ReadResponse) {
        match (self, result) {
            (Self::Pd(_, reply), ReadResponse::Pd(response)) => reply(Ok(*response)),
            (Self::Overview(reply), ReadResponse::Overview(overview)) => reply(Ok(*overview)),
            (Self::Regions(_, reply), ReadResponse::Regions(regions)) => reply(Ok(regions)),
            (Self::Explain(_, reply), ReadResponse::Explanation(why)) => reply(Ok(*why)),
            (Self::DryRun(_, reply), ReadResponse::DryRun(run)) => reply(Ok(*run)),
            _ => unreachable!("a response has the same kind as its call"),
        }
    }
}
