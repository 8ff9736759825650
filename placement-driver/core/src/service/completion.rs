//! The continuations that wait in the proposal queue until their commands are applied.

use super::call::{AdminReply, Reply};
use crate::error::RequestError;
use crate::replica::write::Callback;
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::{PeerId, RegionId};
use yadkv_proto::pdpb::{RegionHeartbeatRequest, UpdateServiceGcSafePointRequest};
use yadkv_proto::placementpb::GcBarrier;
use yadkv_proto::ts::Ts;

/// The action to take when a command has been applied or has failed.
pub(crate) enum Completion {
    FormCluster,
    TsoBound,
    IdBound,
    Bootstrap,
    Nothing,
    /// A store registration. The flag is true if the request was `Bootstrap`.
    PutStore(Reply, bool),
    StoreState(AdminReply),
    Tuning(AdminReply),
    Settings(Reply),
    /// A placement rule change, with the response to send on success.
    Rule(Reply, Box<PdResponse>),
    /// A change of the access policy or the deletion of a keyspace, with the response to send on success.
    Access(Reply, Box<PdResponse>),
    /// A save of the job with this id.
    Job(u64, Reply),
    Schedule(Reply),
    /// An empty decommissioned store becomes a tombstone.
    Tombstone,
    /// The admission of an incarnation, either automatic or by an admin command.
    Admission(Option<AdminReply>),
    Join(Reply, PeerId),
    Members(AdminReply),
    /// A client sent `UpdateGCSafePoint` with this timestamp.
    GcSafePoint(Ts, Reply),
    /// A claim of the V1 key space.
    ClaimV1(Reply),
    Barrier(BarrierReply),
    Keyspace(KeyspaceReply),
    Map(Box<MapChange>),
}

impl Callback for Completion {
    fn reject(self, error: RequestError) {
        match self {
            Self::PutStore(reply, _)
            | Self::GcSafePoint(_, reply)
            | Self::Settings(reply)
            | Self::Rule(reply, _)
            | Self::Access(reply, _)
            | Self::Job(_, reply)
            | Self::Schedule(reply)
            | Self::Join(reply, _)
            | Self::ClaimV1(reply) => {
                reply(Err(error));
            }
            Self::StoreState(reply)
            | Self::Tuning(reply)
            | Self::Admission(Some(reply))
            | Self::Members(reply) => {
                reply(Err(error));
            }
            Self::Barrier(reply) => reply.reject(error),
            Self::Keyspace(reply) => reply.reject(error),
            Self::Map(change) => {
                if let Some(caller) = change.caller {
                    caller.reject(error);
                }
            }
            Self::FormCluster
            | Self::TsoBound
            | Self::IdBound
            | Self::Bootstrap
            | Self::Nothing
            | Self::Admission(None)
            | Self::Tombstone => {}
        }
    }
}

/// A change to the region map that is in flight.
pub(crate) struct MapChange {
    /// The removed and added regions.
    pub(crate) regions: Vec<RegionId>,
    /// The request that completed the change, or `None` if another change unblocked it.
    pub(crate) caller: Option<Caller>,
}

// It is already boxed as part of the change.
#[allow(clippy::large_enum_variant)]
pub(crate) enum Caller {
    Heartbeat(RegionHeartbeatRequest, Reply),
    Split(Reply),
}

impl Callback for Caller {
    fn reject(self, error: RequestError) {
        let (Self::Heartbeat(_, reply) | Self::Split(reply)) = self;
        reply(Err(error));
    }
}

/// The request that waits for a barrier change.
pub(crate) enum BarrierReply {
    /// UpdateServiceGCSafePoint.
    Service(UpdateServiceGcSafePointRequest, Reply),
    /// SetGCBarrier.
    Set(GcBarrier, Reply),
    /// DeleteGCBarrier.
    Deleted(Option<GcBarrier>, Reply),
}

impl Callback for BarrierReply {
    fn reject(self, error: RequestError) {
        let (Self::Service(_, reply) | Self::Set(_, reply) | Self::Deleted(_, reply)) = self;
        reply(Err(error));
    }
}

/// The request that waits for a keyspace change.
pub(crate) enum KeyspaceReply {
    Created(String, Reply),
    Changed(u32, Reply),
}

impl Callback for KeyspaceReply {
    fn reject(self, error: RequestError) {
        let (Self::Created(_, reply) | Self::Changed(_, reply)) = self;
        reply(Err(error));
    }
}
