//! The continuations that wait in the proposal queue until their commands are applied.

use super::call::{OrderReply, Reply};
use crate::error::Refusal;
use crate::replica::write::Callback;
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::{PeerId, RegionId};
use yadkv_proto::pdpb::{RegionHeartbeatRequest, UpdateServiceGcSafePointRequest};
use yadkv_proto::placementpb::GcBarrier;

/// The action to take when a command has been applied or has failed.
pub(crate) enum Purpose {
    Form,
    TsoBound,
    IdBound,
    Bootstrap,
    Nothing,
    /// A store registration. The flag is true if the request was `Bootstrap`.
    PutStore(Reply, bool),
    StoreState(OrderReply),
    Settings(Reply),
    /// A placement rule change, with the response to send on success.
    Rule(Reply, Box<PdResponse>),
    /// An empty decommissioned store becomes a tombstone.
    Burial,
    /// The admission of an incarnation, either automatic or by an admin command.
    Admission(Option<OrderReply>),
    Join(Reply, PeerId),
    Members(OrderReply),
    /// A client sent `UpdateGCSafePoint` with this timestamp.
    GcSafePoint(u64, Reply),
    /// A claim of the V1 key space.
    V1(Reply),
    Barrier(BarrierReply),
    Keyspace(KeyspaceReply),
    Map(Box<MapChange>),
}

impl Callback for Purpose {
    fn refuse(self, refusal: Refusal) {
        match self {
            Self::PutStore(reply, _)
            | Self::GcSafePoint(_, reply)
            | Self::Settings(reply)
            | Self::Rule(reply, _)
            | Self::Join(reply, _)
            | Self::V1(reply) => {
                reply(Err(refusal));
            }
            Self::StoreState(reply) | Self::Admission(Some(reply)) | Self::Members(reply) => {
                reply(Err(refusal));
            }
            Self::Barrier(reply) => reply.refuse(refusal),
            Self::Keyspace(reply) => reply.refuse(refusal),
            Self::Map(change) => {
                if let Some(caller) = change.caller {
                    caller.refuse(refusal);
                }
            }
            Self::Form
            | Self::TsoBound
            | Self::IdBound
            | Self::Bootstrap
            | Self::Nothing
            | Self::Admission(None)
            | Self::Burial => {}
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
    fn refuse(self, refusal: Refusal) {
        let (Self::Heartbeat(_, reply) | Self::Split(reply)) = self;
        reply(Err(refusal));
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
    fn refuse(self, refusal: Refusal) {
        let (Self::Service(_, reply) | Self::Set(_, reply) | Self::Deleted(_, reply)) = self;
        reply(Err(refusal));
    }
}

/// The request that waits for a keyspace change.
pub(crate) enum KeyspaceReply {
    Made(String, Reply),
    Changed(u32, Reply),
}

impl Callback for KeyspaceReply {
    fn refuse(self, refusal: Refusal) {
        let (Self::Made(_, reply) | Self::Changed(_, reply)) = self;
        reply(Err(refusal));
    }
}
