//! The `pdpb.PD`, `keyspacepb.Keyspace` and `yadkvpb.Placement` services. `proto/README.md`
//! describes what clients expect of their headers and timestamps.

use super::{Service, heartbeats, keyspaces, streams};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};
use yadkv_proto::api::{GetPrevRegion, GetPrevRegionResponse, GetRegionById, LoadKeyspaceById};
use yadkv_proto::keyspacepb::keyspace_server::Keyspace;
use yadkv_proto::keyspacepb::{
    GetAllKeyspacesRequest, GetAllKeyspacesResponse, LoadKeyspaceByIdRequest, LoadKeyspaceRequest,
    LoadKeyspaceResponse, LookupKeyspaceRequest, LookupKeyspaceResponse,
    UpdateKeyspaceStateRequest, UpdateKeyspaceStateResponse, WatchKeyspacesRequest,
    WatchKeyspacesResponse,
};
use yadkv_proto::pdpb::pd_server::Pd;
use yadkv_proto::pdpb::*;
use yadkv_proto::yadkvpb::placement_server::Placement;
use yadkv_proto::yadkvpb::{
    ClaimV1Request, ClaimV1Response, JoinMemberRequest, JoinMemberResponse, MakeKeyspaceRequest,
    MakeKeyspaceResponse, RemoveRuleRequest, RemoveRuleResponse, ReportResolvedRequest,
    ReportResolvedResponse, ReportWaitsRequest, ReportWaitsResponse, SetRuleRequest,
    SetRuleResponse, ShareSettingsRequest, ShareSettingsResponse,
};

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Pd for Service {
    async fn get_members(&self, request: Request<GetMembersRequest>) -> Answer<GetMembersResponse> {
        self.door.unary(request).await
    }

    async fn get_cluster_info(
        &self,
        request: Request<GetClusterInfoRequest>,
    ) -> Answer<GetClusterInfoResponse> {
        self.door.unary(request).await
    }

    async fn tso(&self, request: Request<Streaming<TsoRequest>>) -> Answer<BoxStream<TsoResponse>> {
        Ok(streams::converse(self, request.into_inner()))
    }

    async fn query_region(
        &self,
        request: Request<Streaming<QueryRegionRequest>>,
    ) -> Answer<BoxStream<QueryRegionResponse>> {
        Ok(streams::converse(self, request.into_inner()))
    }

    async fn region_heartbeat(
        &self,
        request: Request<Streaming<RegionHeartbeatRequest>>,
    ) -> Answer<BoxStream<RegionHeartbeatResponse>> {
        Ok(heartbeats::converse(self, request.into_inner()))
    }

    async fn bootstrap(&self, request: Request<BootstrapRequest>) -> Answer<BootstrapResponse> {
        self.door.unary(request).await
    }

    async fn is_bootstrapped(
        &self,
        request: Request<IsBootstrappedRequest>,
    ) -> Answer<IsBootstrappedResponse> {
        self.door.unary(request).await
    }

    async fn alloc_id(&self, request: Request<AllocIdRequest>) -> Answer<AllocIdResponse> {
        self.door.unary(request).await
    }

    async fn get_store(&self, request: Request<GetStoreRequest>) -> Answer<GetStoreResponse> {
        self.door.unary(request).await
    }

    async fn put_store(&self, request: Request<PutStoreRequest>) -> Answer<PutStoreResponse> {
        self.door.unary(request).await
    }

    async fn get_all_stores(
        &self,
        request: Request<GetAllStoresRequest>,
    ) -> Answer<GetAllStoresResponse> {
        self.door.unary(request).await
    }

    async fn store_heartbeat(
        &self,
        request: Request<StoreHeartbeatRequest>,
    ) -> Answer<StoreHeartbeatResponse> {
        self.door.unary(request).await
    }

    async fn ask_batch_split(
        &self,
        request: Request<AskBatchSplitRequest>,
    ) -> Answer<AskBatchSplitResponse> {
        self.door.unary(request).await
    }

    async fn report_batch_split(
        &self,
        request: Request<ReportBatchSplitRequest>,
    ) -> Answer<ReportBatchSplitResponse> {
        self.door.unary(request).await
    }

    async fn get_region(&self, request: Request<GetRegionRequest>) -> Answer<GetRegionResponse> {
        self.door.unary(request).await
    }

    async fn get_prev_region(
        &self,
        request: Request<GetRegionRequest>,
    ) -> Answer<GetRegionResponse> {
        let answer: Answer<GetPrevRegionResponse> =
            self.door.unary(request.map(GetPrevRegion)).await;
        answer.map(|response| response.map(|wrapped| wrapped.0))
    }

    async fn get_region_by_id(
        &self,
        request: Request<GetRegionByIdRequest>,
    ) -> Answer<GetRegionResponse> {
        let answer: Answer<GetRegionById> = self.door.unary(request).await;
        answer.map(|response| response.map(|wrapped| wrapped.0))
    }

    async fn scan_regions(
        &self,
        request: Request<ScanRegionsRequest>,
    ) -> Answer<ScanRegionsResponse> {
        self.door.unary(request).await
    }

    async fn batch_scan_regions(
        &self,
        request: Request<BatchScanRegionsRequest>,
    ) -> Answer<BatchScanRegionsResponse> {
        self.door.unary(request).await
    }

    async fn get_gc_safe_point(
        &self,
        request: Request<GetGcSafePointRequest>,
    ) -> Answer<GetGcSafePointResponse> {
        self.door.unary(request).await
    }

    async fn update_gc_safe_point(
        &self,
        request: Request<UpdateGcSafePointRequest>,
    ) -> Answer<UpdateGcSafePointResponse> {
        self.door.unary(request).await
    }

    async fn scatter_region(
        &self,
        request: Request<ScatterRegionRequest>,
    ) -> Answer<ScatterRegionResponse> {
        self.door.unary(request).await
    }

    async fn get_operator(
        &self,
        request: Request<GetOperatorRequest>,
    ) -> Answer<GetOperatorResponse> {
        self.door.unary(request).await
    }

    async fn update_service_gc_safe_point(
        &self,
        request: Request<UpdateServiceGcSafePointRequest>,
    ) -> Answer<UpdateServiceGcSafePointResponse> {
        self.door.unary(request).await
    }

    async fn get_gc_state(
        &self,
        request: Request<GetGcStateRequest>,
    ) -> Answer<GetGcStateResponse> {
        self.door.unary(request).await
    }

    async fn get_all_keyspaces_gc_states(
        &self,
        request: Request<GetAllKeyspacesGcStatesRequest>,
    ) -> Answer<GetAllKeyspacesGcStatesResponse> {
        self.door.unary(request).await
    }

    async fn advance_txn_safe_point(
        &self,
        request: Request<AdvanceTxnSafePointRequest>,
    ) -> Answer<AdvanceTxnSafePointResponse> {
        self.door.unary(request).await
    }

    async fn advance_gc_safe_point(
        &self,
        request: Request<AdvanceGcSafePointRequest>,
    ) -> Answer<AdvanceGcSafePointResponse> {
        self.door.unary(request).await
    }

    async fn set_gc_barrier(
        &self,
        request: Request<SetGcBarrierRequest>,
    ) -> Answer<SetGcBarrierResponse> {
        self.door.unary(request).await
    }

    async fn delete_gc_barrier(
        &self,
        request: Request<DeleteGcBarrierRequest>,
    ) -> Answer<DeleteGcBarrierResponse> {
        self.door.unary(request).await
    }

    async fn split_regions(
        &self,
        request: Request<SplitRegionsRequest>,
    ) -> Answer<SplitRegionsResponse> {
        self.door.unary(request).await
    }

    async fn split_and_scatter_regions(
        &self,
        request: Request<SplitAndScatterRegionsRequest>,
    ) -> Answer<SplitAndScatterRegionsResponse> {
        self.door.unary(request).await
    }

    async fn get_min_ts(&self, request: Request<GetMinTsRequest>) -> Answer<GetMinTsResponse> {
        self.door.unary(request).await
    }
}

#[tonic::async_trait]
impl Keyspace for Service {
    async fn load_keyspace(
        &self,
        request: Request<LoadKeyspaceRequest>,
    ) -> Answer<LoadKeyspaceResponse> {
        self.door.unary(request).await
    }

    async fn load_keyspace_by_id(
        &self,
        request: Request<LoadKeyspaceByIdRequest>,
    ) -> Answer<LoadKeyspaceResponse> {
        let answer: Answer<LoadKeyspaceById> = self.door.unary(request).await;
        answer.map(|response| response.map(|wrapped| wrapped.0))
    }

    async fn get_all_keyspaces(
        &self,
        request: Request<GetAllKeyspacesRequest>,
    ) -> Answer<GetAllKeyspacesResponse> {
        self.door.unary(request).await
    }

    async fn lookup_keyspace(
        &self,
        request: Request<LookupKeyspaceRequest>,
    ) -> Answer<LookupKeyspaceResponse> {
        self.door.unary(request).await
    }

    async fn update_keyspace_state(
        &self,
        request: Request<UpdateKeyspaceStateRequest>,
    ) -> Answer<UpdateKeyspaceStateResponse> {
        self.door.unary(request).await
    }

    async fn watch_keyspaces(
        &self,
        request: Request<WatchKeyspacesRequest>,
    ) -> Answer<BoxStream<WatchKeyspacesResponse>> {
        Ok(keyspaces::watch(self, request.into_inner()))
    }
}

#[tonic::async_trait]
impl Placement for Service {
    async fn claim_v1(&self, request: Request<ClaimV1Request>) -> Answer<ClaimV1Response> {
        self.door.unary(request).await
    }

    async fn share_settings(
        &self,
        request: Request<ShareSettingsRequest>,
    ) -> Answer<ShareSettingsResponse> {
        self.door.unary(request).await
    }

    async fn set_rule(&self, request: Request<SetRuleRequest>) -> Answer<SetRuleResponse> {
        self.door.unary(request).await
    }

    async fn join_member(&self, request: Request<JoinMemberRequest>) -> Answer<JoinMemberResponse> {
        self.door.unary(request).await
    }

    async fn remove_rule(&self, request: Request<RemoveRuleRequest>) -> Answer<RemoveRuleResponse> {
        self.door.unary(request).await
    }

    async fn report_resolved(
        &self,
        request: Request<ReportResolvedRequest>,
    ) -> Answer<ReportResolvedResponse> {
        self.door.unary(request).await
    }

    async fn make_keyspace(
        &self,
        request: Request<MakeKeyspaceRequest>,
    ) -> Answer<MakeKeyspaceResponse> {
        self.door.unary(request).await
    }

    async fn report_waits(
        &self,
        request: Request<ReportWaitsRequest>,
    ) -> Answer<ReportWaitsResponse> {
        self.door.unary(request).await
    }
}
