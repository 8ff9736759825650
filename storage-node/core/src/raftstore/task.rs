//! Client requests in the form in which a Raft worker receives them. Each task owns its
//! [`Responder`].

use crate::region::view::EvalToken;
use crate::request::region_error;
use crate::request::responder::{Kind, Responder};
use bytes::Bytes;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::metapb::Region;
use yadkv_proto::pdpb::{RegionHeartbeatResponse, SplitId};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::SplitPart;
use yadkv_proto::yadkvpb::command::Operation;

/// A write to propose.
#[derive(Debug)]
pub struct WriteTask {
    pub context: Box<Context>,
    pub operation: Operation,
    /// The approximate encoded size.
    pub bytes: usize,
    pub responder: Responder,
    pub arrived: Moment,
    /// The token under which a transactional command was evaluated. The write is proposed only if
    /// it is still current.
    pub token: Option<EvalToken>,
}

/// A read that the lease could not serve.
#[derive(Debug)]
pub struct ReadTask {
    pub request: StoreRequest,
    pub responder: Responder,
    pub arrived: Moment,
}

/// A request to split a region at the given keys.
#[derive(Debug)]
pub struct SplitTask {
    pub context: Box<Context>,
    /// The split keys in stored form, ascending.
    pub keys: Vec<Bytes>,
    pub responder: Responder,
}

impl SplitTask {
    /// Extracts the task from a region heartbeat response. PD needs no response, because it sees
    /// the new regions.
    pub fn from_heartbeat(response: &RegionHeartbeatResponse) -> Option<Self> {
        let keys = response.split_region.as_ref()?.keys.clone();
        let context = Context {
            region_id: response.region_id,
            region_epoch: response.region_epoch,
            peer: response.target_peer,
            ..Context::default()
        };
        let responder = Responder::new(Kind::SplitRegion, Box::new(|_| {}));
        (!keys.is_empty()).then(|| Self {
            context: Box::new(context),
            keys,
            responder,
        })
    }
}

/// A request for a consistency check.
#[derive(Debug)]
pub struct CheckTask {
    pub context: Box<Context>,
    pub responder: Responder,
}

/// A request to PD for the ids of a split's new regions and peers.
#[derive(Debug)]
pub struct SplitIdRequest {
    pub region: Region,
    /// The split keys, ascending.
    pub keys: Vec<Bytes>,
    /// `None` for an automatic split.
    pub responder: Option<Responder>,
}

/// A split whose ids have been allocated.
#[derive(Debug)]
pub struct AllocatedSplit {
    /// The descriptor when the ids were requested. The split is dropped if the epoch has changed.
    pub region: Region,
    /// The new regions.
    pub parts: Vec<SplitPart>,
    pub responder: Option<Responder>,
}

impl SplitIdRequest {
    /// Gives the split up, and tells its caller to try again.
    pub fn reject(self, reason: &str) {
        let region = self.region.id;
        tracing::info!(region, reason, "cannot allocate split ids");
        if let Some(responder) = self.responder {
            let reason =
                format!("the placement driver did not allocate ids for the split: {reason}");
            responder.reject(region_error::busy(&reason));
        }
    }

    /// Pairs each split key with its ids. Returns `None` if the counts differ.
    pub fn with_ids(self, ids: Vec<SplitId>) -> Option<AllocatedSplit> {
        if ids.len() != self.keys.len() {
            return None;
        }
        let part = |(end_key, id): (Bytes, SplitId)| SplitPart {
            end_key,
            region_id: id.new_region_id,
            peer_ids: id.new_peer_ids,
        };
        Some(AllocatedSplit {
            region: self.region,
            parts: self.keys.into_iter().zip(ids).map(part).collect(),
            responder: self.responder,
        })
    }
}
