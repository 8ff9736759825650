//! A front that has loaded the log, and its calls in the terms of the [history](crate::etcd::history).

use super::process::Process;
use crate::etcd::history::{Body, Request, Response, ServerId, inner_header};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_etcd_core::Renewal;
use yadkv_etcd_core::proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, ResponseHeader, request_op, response_op,
};
use yadkv_etcd_core::{Front, Result};

/// The fronts that accept connections, by their number.
pub(super) type Listening = Arc<Mutex<BTreeMap<usize, Server>>>;

#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) id: ServerId,
    pub(crate) process: Process,
    pub(crate) front: Front,
}

fn response(header: Option<ResponseHeader>, body: Body) -> Response {
    let revision = header.unwrap_or_default().revision;
    Response { revision, body }
}

/// Reduces a header to its revision, and returns that.
fn reduce(header: &mut Option<ResponseHeader>) -> i64 {
    let revision = header.unwrap_or_default().revision;
    *header = inner_header(revision);
    revision
}

impl Server {
    /// Calls the front. It must be polled by a task of the front's process.
    pub(crate) async fn execute(&self, request: Request) -> Result<Response> {
        let front = &self.front;
        Ok(match request {
            Request::Keys(operation) => self.execute_on_keys(operation).await?,
            Request::Compact { revision } => {
                let request = CompactionRequest {
                    revision,
                    physical: false,
                };
                response(front.compact(request).await?.header, Body::Empty)
            }
            Request::Grant { lease, ttl } => {
                let request = LeaseGrantRequest { id: lease, ttl };
                let granted = front.lease_grant(request).await?;
                let promise = Body::Promise {
                    lease: granted.id,
                    ttl: granted.ttl,
                };
                response(granted.header, promise)
            }
            Request::Revoke { lease } => {
                let revoked = front.lease_revoke(LeaseRevokeRequest { id: lease }).await?;
                response(revoked.header, Body::Empty)
            }
            Request::KeepAlive { lease } => {
                let request = LeaseKeepAliveRequest { id: lease };
                let Renewal {
                    response: renewed,
                    revision,
                } = front.lease_keep_alive(request).await?;
                let promise = Body::Promise {
                    lease: renewed.id,
                    ttl: renewed.ttl,
                };
                Response {
                    revision,
                    body: promise,
                }
            }
            Request::TimeToLive { lease } => {
                let request = LeaseTimeToLiveRequest {
                    id: lease,
                    keys: true,
                };
                let found = front.lease_time_to_live(request).await?;
                let lease = Body::Lease {
                    granted_ttl: found.granted_ttl,
                    keys: found.keys,
                };
                response(found.header, lease)
            }
        })
    }

    async fn execute_on_keys(&self, operation: request_op::Request) -> Result<Response> {
        use {request_op::Request as Asked, response_op::Response as Given};
        let front = &self.front;
        let (revision, given) = match operation {
            Asked::RequestRange(request) => {
                let mut range = front.range(request).await?;
                (reduce(&mut range.header), Given::ResponseRange(range))
            }
            Asked::RequestPut(request) => {
                let mut put = front.put(request).await?;
                (reduce(&mut put.header), Given::ResponsePut(put))
            }
            Asked::RequestDeleteRange(request) => {
                let mut deletion = front.delete_range(request).await?;
                let revision = reduce(&mut deletion.header);
                (revision, Given::ResponseDeleteRange(deletion))
            }
            Asked::RequestTxn(request) => {
                let mut txn = front.txn(request).await?;
                let revision = reduce(&mut txn.header);
                // The header of a nested transaction is empty.
                txn.header = inner_header(0);
                (revision, Given::ResponseTxn(txn))
            }
        };
        let body = Body::Keys(given);
        Ok(Response { revision, body })
    }
}
