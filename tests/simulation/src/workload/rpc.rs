//! Handcrafted RPCs to PD and stores, for workloads that send requests which the SDK never would.

use super::ClientTask;
use crate::calls::{RpcRequest, call};
use crate::event::RpcResult;
use crate::machine::{Machine, PD_MEMBERS};
use bytes::Bytes;
use std::time::Duration;
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::{ApiVersion, Context, Mutation, Op};
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::pdpb::{
    GetMembersRequest, GetMembersResponse, GetMinTsRequest, GetMinTsResponse, GetRegionRequest,
    GetRegionResponse, GetStoreRequest, GetStoreResponse, RequestHeader,
};
use yadkv_proto::ts::Ts;

pub(super) const TIMEOUT: Duration = Duration::from_secs(3);

/// Adds the transactional prefix of keyspace DEFAULT to a key.
pub(super) fn stored(key: &str) -> Bytes {
    Bytes::from([b"x\0\0\0", key.as_bytes()].concat())
}

/// Builds a put whose value is the transaction's `start_ts`.
pub(super) fn put(key: &Bytes, start_version: u64) -> Mutation {
    Mutation {
        op: Op::Put as i32,
        key: key.clone(),
        value: Bytes::from(start_version.to_string()),
        ..Default::default()
    }
}

impl ClientTask {
    pub(super) async fn header(&self) -> Option<Option<RequestHeader>> {
        let members: GetMembersResponse = self.pd(GetMembersRequest::default()).await?;
        let cluster_id = members.header?.cluster_id;
        Some(Some(RequestHeader {
            cluster_id,
            ..Default::default()
        }))
    }

    pub(super) async fn now(&self, header: &Option<RequestHeader>) -> Option<u64> {
        let header = header.clone();
        let now: GetMinTsResponse = self.pd(GetMinTsRequest { header }).await?;
        let now = now.timestamp?;
        Some(Ts::from(now).0)
    }

    async fn pd<T: TryFrom<PdResponse>>(&self, request: impl Into<PdRequest>) -> Option<T> {
        let (request, machine) = (request.into(), Machine::Client(self.client));
        for member in 0..PD_MEMBERS {
            let rpc_request = RpcRequest::Pd(request.clone());
            let asked = call(
                &self.scheduler,
                machine,
                Machine::Pd(member),
                rpc_request,
                TIMEOUT,
            );
            if let RpcResult::Pd(answer) = asked.await {
                return T::try_from(*answer).ok();
            }
        }
        None
    }

    /// Sends a request to the leader that PD reports for a key.
    pub(super) async fn store<T: TryFrom<StoreResponse>, R: Into<StoreRequest>>(
        &self,
        header: &Option<RequestHeader>,
        key: &Bytes,
        request: impl Fn(Option<Box<Context>>) -> R,
    ) -> Option<T> {
        let (region, leader) = self.region(header, key).await?;
        self.replica(header, (&region, leader), request, TIMEOUT)
            .await
    }

    /// Looks up a key's region and leader in PD.
    pub(super) async fn region(
        &self,
        header: &Option<RequestHeader>,
        key: &Bytes,
    ) -> Option<(Region, Peer)> {
        let found: GetRegionResponse = self
            .pd(GetRegionRequest {
                header: header.clone(),
                region_key: codec::encode(key),
                ..Default::default()
            })
            .await?;
        Some((found.region?, found.leader?))
    }

    /// Sends a request to a specific replica, leader or not.
    pub(super) async fn replica<T: TryFrom<StoreResponse>, R: Into<StoreRequest>>(
        &self,
        header: &Option<RequestHeader>,
        (region, peer): (&Region, Peer),
        request: impl Fn(Option<Box<Context>>) -> R,
        timeout: Duration,
    ) -> Option<T> {
        let found: GetStoreResponse = self
            .pd(GetStoreRequest {
                header: header.clone(),
                store_id: peer.store_id,
            })
            .await?;
        let to = Machine::at(&found.store?.address)?;
        let mut context = Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: Some(peer),
            ..Default::default()
        };
        context.set_api_version(ApiVersion::V2);
        let rpc_request = RpcRequest::Store(request(Some(Box::new(context))).into());
        let asked = call(
            &self.scheduler,
            Machine::Client(self.client),
            to,
            rpc_request,
            timeout,
        );
        match asked.await {
            RpcResult::Store(answer) => T::try_from(*answer).ok(),
            _ => None,
        }
    }
}
