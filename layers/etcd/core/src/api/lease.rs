//! The lease calls. The leader evaluates all of them, because only it has the deadlines.

use super::front::Front;
use super::write::unexpected_reply;
use crate::error::Result;
use crate::ids::Revision;
use crate::node;
use crate::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
};
use crate::proto::frontpb::command::Kind;
use crate::proto::frontpb::reply::Body;

pub struct Renewal {
    /// As in etcd, its header has the revision of this front, which may be behind.
    pub response: LeaseKeepAliveResponse,
    /// The revision at which the leader has renewed the lease.
    pub revision: i64,
}

impl Front {
    pub async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse> {
        match self.ask_leader(Kind::Grant(request)).await? {
            (header, Some(Body::Grant(response))) => Ok(LeaseGrantResponse { header, ..response }),
            _ => Err(unexpected_reply()),
        }
    }

    pub async fn lease_revoke(&self, request: LeaseRevokeRequest) -> Result<LeaseRevokeResponse> {
        let (header, _) = self.ask_leader(Kind::Revoke(request)).await?;
        Ok(LeaseRevokeResponse { header })
    }

    /// Answers one message of the stream `LeaseKeepAlive`.
    pub async fn lease_keep_alive(&self, request: LeaseKeepAliveRequest) -> Result<Renewal> {
        match self.ask_leader(Kind::KeepAlive(request)).await? {
            (Some(leaders), Some(Body::KeepAlive(response))) => {
                // A renewal does not wait until this front has its batch. A later serializable read could be below the
                // leader's revision, so the client must not see that.
                let header = self.current_header();
                Ok(Renewal {
                    response: LeaseKeepAliveResponse { header, ..response },
                    revision: leaders.revision,
                })
            }
            _ => Err(unexpected_reply()),
        }
    }

    pub async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse> {
        match self.ask_leader(Kind::TimeToLive(request)).await? {
            (header, Some(Body::TimeToLive(response))) => {
                Ok(LeaseTimeToLiveResponse { header, ..response })
            }
            _ => Err(unexpected_reply()),
        }
    }

    pub async fn lease_leases(&self, request: LeaseLeasesRequest) -> Result<LeaseLeasesResponse> {
        match self.ask_leader(Kind::Leases(request)).await? {
            (header, Some(Body::Leases(response))) => {
                Ok(LeaseLeasesResponse { header, ..response })
            }
            _ => Err(unexpected_reply()),
        }
    }

    async fn ask_leader(&self, kind: Kind) -> Result<(Option<ResponseHeader>, Option<Body>)> {
        let reply = node::execute(&self.node, &self.identity, &self.requester, kind).await?;
        Ok((self.node.header(Revision(reply.revision)), reply.body))
    }
}
