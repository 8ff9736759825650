//! The two etcd RPCs that Go clients send to PD.
//!
//! Old clients poll the GC safe point with `KV/Range`, reject older transactions, and stop reading
//! after 99 s without a response. Newer ones do not start without `Cluster/MemberList`, which any
//! member serves. See the start-up probes in `proto/README.md`.

use super::LeaderDispatcher;
use super::access::principal_of;
use tonic::{Request, Response, Status};
use yadkv_placement_core::MemberAddress;
use yadkv_proto::etcdserverpb::cluster_server::Cluster;
use yadkv_proto::etcdserverpb::kv_server::Kv;
use yadkv_proto::etcdserverpb::{
    Member, MemberListRequest, MemberListResponse, RangeRequest, RangeResponse, ResponseHeader,
};
use yadkv_proto::mvccpb::KeyValue;
use yadkv_proto::pdpb::{GetGcSafePointRequest, GetGcSafePointResponse, RequestHeader};

/// The etcd shims of a member. Cheap to clone.
#[derive(Clone)]
pub struct Etcd {
    pub dispatcher: LeaderDispatcher,
    pub member_id: u64,
}

/// The key under which TiDB stores the safe point.
const SAFE_POINT: &str = "/tidb/store/gcworker/saved_safe_point";

impl Etcd {
    /// Reads the safe point from the leader. A failure must reach the client, which would take a missing key for safe point 0.
    async fn safe_point(&self, header: Option<ResponseHeader>) -> Result<u64, Status> {
        let cluster_id = header.map_or(0, |header| header.cluster_id);
        let request = GetGcSafePointRequest {
            header: Some(RequestHeader {
                cluster_id,
                ..RequestHeader::default()
            }),
        };
        let response: Result<Response<GetGcSafePointResponse>, _> =
            self.dispatcher.unary(Request::new(request)).await;
        response.map(|response| response.into_inner().safe_point)
    }

    fn header(&self) -> Option<ResponseHeader> {
        let state = self.dispatcher.handle.state();
        let state = state.borrow();
        Some(ResponseHeader {
            cluster_id: state.cluster_id,
            member_id: self.member_id,
            revision: 1,
            raft_term: state.term,
        })
    }
}

fn uses_revisions(request: &RangeRequest) -> bool {
    let revisions = [
        request.revision,
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    revisions.iter().any(|revision| *revision > 0)
}

/// Returns whether the requested range contains the safe-point key. In etcd, an empty end selects one key and a single zero byte
/// means infinity.
fn covers_safe_point(request: &RangeRequest) -> bool {
    let start = &request.key[..];
    let key = SAFE_POINT.as_bytes();
    match &request.range_end[..] {
        [] => start == key,
        [0] => start <= key,
        end => (start..end).contains(&key),
    }
}

#[tonic::async_trait]
impl Kv for Etcd {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let header = self.header();
        let request = request.into_inner();
        if uses_revisions(&request) {
            let reason = "PD keeps no etcd revisions: leave the revision and its filters unset";
            return Err(Status::invalid_argument(reason));
        }
        let safe_point = if covers_safe_point(&request) {
            self.safe_point(header).await?
        } else {
            0
        };
        // The key does not exist until the safe point has first advanced.
        let exists = safe_point != 0;
        let pair = (exists && !request.count_only).then(|| KeyValue {
            key: SAFE_POINT.into(),
            value: if request.keys_only {
                Default::default()
            } else {
                safe_point.to_string().into()
            },
            ..KeyValue::default()
        });
        Ok(Response::new(RangeResponse {
            header,
            count: i64::from(exists),
            kvs: pair.into_iter().collect(),
            ..RangeResponse::default()
        }))
    }
}

#[tonic::async_trait]
impl Cluster for Etcd {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let principal = principal_of(&request);
        let show = |member: &MemberAddress| Member {
            id: member.id.0,
            name: member.name.clone(),
            peer_ur_ls: vec![self.dispatcher.url_for(&principal, &member.peer_url)],
            client_ur_ls: vec![self.dispatcher.url_for(&principal, &member.client_url)],
            is_learner: member.is_learner,
        };
        let members = self.dispatcher.handle.members();
        let members = members.iter().map(show).collect();
        Ok(Response::new(MemberListResponse {
            header: self.header(),
            members,
        }))
    }
}
