//! Read-only queries: pure functions from a request and the leader's state to a response.
//!
//! The leader calls [`read`] and holds the response until its lease covers a later clock reading.
//! The requests in [`members`] need no leader.
//!
//! Every response header carries the cluster id, and has no `error` on success. An unknown region
//! leader is omitted rather than sent as an empty peer, except in the parallel lists of
//! `ScanRegions`. See the headers and start-up probes in `proto/README.md`.

pub mod backups;
pub mod fences;
pub(crate) mod gc;
pub(crate) mod keyspaces;
pub mod members;
pub mod overview;
pub mod regions;
pub mod stores;
pub(crate) mod unsupported;

use crate::cluster::Cluster;
use crate::cluster::reports::Reports;
use yadkv_proto::api::PdRequest;
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::{ClusterId, PeerId, RegionId, StoreId};
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::pdpb::{self, ErrorType, PeerStats, ResponseHeader};
use yadkv_proto::time::Moment;

/// The state that queries read.
#[derive(Clone, Copy)]
pub struct QueryContext<'a> {
    pub cluster: &'a Cluster,
    /// The log index below which a store's copy of the metadata may be out of date.
    pub metadata_index: u64,
    /// The heartbeats received in this leader's term.
    pub reports: &'a Reports,
    pub now: Moment,
    /// The same instant as `now`, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
}

impl QueryContext<'_> {
    /// Returns the cluster id, or 0 before one has been chosen.
    pub fn cluster_id(&self) -> u64 {
        self.cluster.id().unwrap_or(ClusterId::NONE).0
    }

    /// Returns a success header.
    pub fn header(&self) -> Option<ResponseHeader> {
        header(self.cluster_id())
    }

    /// Returns an error header, which clients distinguish from a failed RPC.
    pub fn error(&self, kind: ErrorType, message: impl Into<String>) -> Option<ResponseHeader> {
        error(self.cluster_id(), kind, message)
    }

    /// Returns the region's reported leader, or else its persisted leader hint. A leader that is no
    /// longer a peer is ignored.
    pub fn leader(&self, region: &Region) -> Option<Peer> {
        let id = RegionId(region.id);
        let reported = self.reports.region(id).map(|report| report.leader);
        let noted = self.cluster.leader_hint(id).and_then(|hint| hint.peer);
        let is_peer = |leader: &Peer| {
            let same = |peer: &Peer| (peer.id, peer.store_id) == (leader.id, leader.store_id);
            leader.id != 0 && region.peers.iter().any(same)
        };
        reported.filter(is_peer).or(noted.filter(is_peer))
    }

    /// Returns the peers that the region's leader reports as lagging.
    pub fn pending(&self, region: &Region) -> Vec<Peer> {
        let Some(report) = self.reports.region(RegionId(region.id)) else {
            return Vec::new();
        };
        let lags = |peer: &&Peer| report.is_pending(PeerId(peer.id));
        region.peers.iter().filter(lags).copied().collect()
    }

    /// Returns the peers that the region's leader reports as down, with their downtime.
    pub fn down(&self, region: &Region) -> Vec<PeerStats> {
        let Some(report) = self.reports.region(RegionId(region.id)) else {
            return Vec::new();
        };
        let unresponsive = region.peers.iter().filter_map(|peer| {
            let downtime = report.downtime(PeerId(peer.id), self.now)?;
            Some(PeerStats {
                peer: Some(*peer),
                down_seconds: downtime.as_secs(),
            })
        });
        unresponsive.collect()
    }
}

/// Returns a success header.
pub fn header(cluster_id: u64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        cluster_id,
        error: None,
    })
}

/// Returns an error header.
pub fn error(
    cluster_id: u64,
    kind: ErrorType,
    message: impl Into<String>,
) -> Option<ResponseHeader> {
    let error = Some(pdpb::Error {
        r#type: kind as i32,
        message: message.into(),
    });
    Some(ResponseHeader { cluster_id, error })
}

/// Returns the cluster id in a request, or `None` if the request does not require one.
pub fn request_cluster_id(request: &PdRequest) -> Option<u64> {
    match request {
        PdRequest::GetMembers(_) | PdRequest::GetClusterInfo(_) | PdRequest::JoinMember(_) => None,
        _ => Some(request.header().map_or(0, |header| header.cluster_id)),
    }
}

/// Returns the store that has sent a request.
pub(crate) fn sender(header: &Option<pdpb::RequestHeader>) -> StoreId {
    StoreId(header.as_ref().map_or(0, |header| header.sender_id))
}

/// Executes a read-only request. Returns `None` for any other request.
pub fn read(ctx: &QueryContext<'_>, request: &PdRequest) -> Option<PdResponse> {
    Some(match request {
        PdRequest::GetRegion(request) => PdResponse::GetRegion(regions::by_key(ctx, request)),
        PdRequest::GetPrevRegion(request) => {
            PdResponse::GetPrevRegion(regions::previous(ctx, request))
        }
        PdRequest::GetRegionById(request) => {
            PdResponse::GetRegionById(regions::by_id(ctx, request))
        }
        PdRequest::ScanRegions(request) => PdResponse::ScanRegions(regions::scan(ctx, request)),
        PdRequest::BatchScanRegions(request) => {
            PdResponse::BatchScanRegions(regions::batch_scan(ctx, request))
        }
        PdRequest::QueryRegion(request) => PdResponse::QueryRegion(regions::query(ctx, request)),
        PdRequest::GetStore(request) => PdResponse::GetStore(stores::get(ctx, request)),
        PdRequest::GetAllStores(request) => PdResponse::GetAllStores(stores::all(ctx, request)),
        PdRequest::LoadKeyspace(request) => {
            PdResponse::LoadKeyspace(keyspaces::by_name(ctx, &request.name))
        }
        PdRequest::LoadKeyspaceById(request) => {
            PdResponse::LoadKeyspaceById(keyspaces::by_id(ctx, request))
        }
        PdRequest::GetAllKeyspaces(request) => {
            PdResponse::GetAllKeyspaces(keyspaces::all(ctx, request))
        }
        PdRequest::LookupKeyspace(request) => {
            PdResponse::LookupKeyspace(keyspaces::look_up(ctx, request))
        }
        PdRequest::IsBootstrapped(_) => PdResponse::IsBootstrapped(pdpb::IsBootstrappedResponse {
            header: ctx.header(),
            bootstrapped: ctx.cluster.is_bootstrapped(),
        }),
        PdRequest::GetGcSafePoint(_) => PdResponse::GetGcSafePoint(pdpb::GetGcSafePointResponse {
            header: ctx.header(),
            safe_point: ctx.cluster.safe_point().0,
            pauses: ctx.cluster.pauses().to_vec(),
        }),
        PdRequest::GetGcState(request) => PdResponse::GetGcState(gc::state(ctx, request)),
        PdRequest::GetAllKeyspacesGcStates(request) => {
            PdResponse::GetAllKeyspacesGcStates(gc::all_states(ctx, request))
        }
        PdRequest::AdvanceTxnSafePoint(_) => PdResponse::AdvanceTxnSafePoint(gc::advance_txn(ctx)),
        PdRequest::AdvanceGcSafePoint(_) => PdResponse::AdvanceGcSafePoint(gc::advance_gc(ctx)),
        _ => return None,
    })
}
