//! The `pdpb.PD`, `keyspacepb.Keyspace` and `yadkvpb.Placement` services. `proto/README.md`
//! describes what clients expect of their headers and timestamps.

use super::{Service, heartbeats, keyspaces, streams};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};
use yadkv_proto::accesspb::{
    ChangeAccessRequest, ChangeAccessResponse, GetAccessRequest, GetAccessResponse,
};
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
use yadkv_proto::recoverypb::{
    RemoveLostStoreRequest, RemoveLostStoreResponse, SyncMetadataRequest, SyncMetadataResponse,
};
use yadkv_proto::yadkvpb::placement_server::Placement;
use yadkv_proto::yadkvpb::{
    Announcement, ClaimV1Request, ClaimV1Response, DeleteKeyspaceRequest, DeleteKeyspaceResponse,
    GetJobsRequest, GetJobsResponse, GetMetadataRequest, GetMetadataResponse, JoinMemberRequest,
    JoinMemberResponse, MakeKeyspaceRequest, MakeKeyspaceResponse, RemoveRuleRequest,
    RemoveRuleResponse, ReportFrontRequest, ReportFrontResponse, ReportResolvedRequest,
    ReportResolvedResponse, ReportWaitsRequest, ReportWaitsResponse, SaveJobRequest,
    SaveJobResponse, SetRuleRequest, SetRuleResponse, SetScheduleRequest, SetScheduleResponse,
    ShareSettingsRequest, ShareSettingsResponse,
};

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Pd for Service {
    async fn get_members(
        &self,
        request: Request<GetMembersRequest>,
    ) -> RpcResult<GetMembersResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_cluster_info(
        &self,
        request: Request<GetClusterInfoRequest>,
    ) -> RpcResult<GetClusterInfoResponse> {
        self.dispatcher.unary(request).await
    }

    async fn tso(
        &self,
        request: Request<Streaming<TsoRequest>>,
    ) -> RpcResult<BoxStream<TsoResponse>> {
        Ok(streams::serve(self, request))
    }

    async fn query_region(
        &self,
        request: Request<Streaming<QueryRegionRequest>>,
    ) -> RpcResult<BoxStream<QueryRegionResponse>> {
        Ok(streams::serve(self, request))
    }

    async fn region_heartbeat(
        &self,
        request: Request<Streaming<RegionHeartbeatRequest>>,
    ) -> RpcResult<BoxStream<RegionHeartbeatResponse>> {
        Ok(heartbeats::serve(self, request.into_inner()))
    }

    async fn bootstrap(&self, request: Request<BootstrapRequest>) -> RpcResult<BootstrapResponse> {
        self.dispatcher.unary(request).await
    }

    async fn is_bootstrapped(
        &self,
        request: Request<IsBootstrappedRequest>,
    ) -> RpcResult<IsBootstrappedResponse> {
        self.dispatcher.unary(request).await
    }

    async fn alloc_id(&self, request: Request<AllocIdRequest>) -> RpcResult<AllocIdResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_store(&self, request: Request<GetStoreRequest>) -> RpcResult<GetStoreResponse> {
        self.dispatcher.unary(request).await
    }

    async fn put_store(&self, request: Request<PutStoreRequest>) -> RpcResult<PutStoreResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_all_stores(
        &self,
        request: Request<GetAllStoresRequest>,
    ) -> RpcResult<GetAllStoresResponse> {
        self.dispatcher.unary(request).await
    }

    async fn store_heartbeat(
        &self,
        request: Request<StoreHeartbeatRequest>,
    ) -> RpcResult<StoreHeartbeatResponse> {
        let mut response: Response<StoreHeartbeatResponse> = self.dispatcher.unary(request).await?;
        // A forwarded response has the leader's choice already.
        let shows_keys = &mut response.get_mut().shows_keys;
        *shows_keys = Some(self.shows_keys && shows_keys.unwrap_or(true));
        Ok(response)
    }

    async fn ask_batch_split(
        &self,
        request: Request<AskBatchSplitRequest>,
    ) -> RpcResult<AskBatchSplitResponse> {
        self.dispatcher.unary(request).await
    }

    async fn report_batch_split(
        &self,
        request: Request<ReportBatchSplitRequest>,
    ) -> RpcResult<ReportBatchSplitResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_region(&self, request: Request<GetRegionRequest>) -> RpcResult<GetRegionResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_prev_region(
        &self,
        request: Request<GetRegionRequest>,
    ) -> RpcResult<GetRegionResponse> {
        let result: RpcResult<GetPrevRegionResponse> =
            self.dispatcher.unary(request.map(GetPrevRegion)).await;
        result.map(|response| response.map(|wrapped| wrapped.0))
    }

    async fn get_region_by_id(
        &self,
        request: Request<GetRegionByIdRequest>,
    ) -> RpcResult<GetRegionResponse> {
        let result: RpcResult<GetRegionById> = self.dispatcher.unary(request).await;
        result.map(|response| response.map(|wrapped| wrapped.0))
    }

    async fn scan_regions(
        &self,
        request: Request<ScanRegionsRequest>,
    ) -> RpcResult<ScanRegionsResponse> {
        self.dispatcher.unary(request).await
    }

    async fn batch_scan_regions(
        &self,
        request: Request<BatchScanRegionsRequest>,
    ) -> RpcResult<BatchScanRegionsResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_gc_safe_point(
        &self,
        request: Request<GetGcSafePointRequest>,
    ) -> RpcResult<GetGcSafePointResponse> {
        self.dispatcher.unary(request).await
    }

    async fn update_gc_safe_point(
        &self,
        request: Request<UpdateGcSafePointRequest>,
    ) -> RpcResult<UpdateGcSafePointResponse> {
        self.dispatcher.unary(request).await
    }

    async fn scatter_region(
        &self,
        request: Request<ScatterRegionRequest>,
    ) -> RpcResult<ScatterRegionResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_operator(
        &self,
        request: Request<GetOperatorRequest>,
    ) -> RpcResult<GetOperatorResponse> {
        self.dispatcher.unary(request).await
    }

    async fn update_service_gc_safe_point(
        &self,
        request: Request<UpdateServiceGcSafePointRequest>,
    ) -> RpcResult<UpdateServiceGcSafePointResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_gc_state(
        &self,
        request: Request<GetGcStateRequest>,
    ) -> RpcResult<GetGcStateResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_all_keyspaces_gc_states(
        &self,
        request: Request<GetAllKeyspacesGcStatesRequest>,
    ) -> RpcResult<GetAllKeyspacesGcStatesResponse> {
        self.dispatcher.unary(request).await
    }

    async fn advance_txn_safe_point(
        &self,
        request: Request<AdvanceTxnSafePointRequest>,
    ) -> RpcResult<AdvanceTxnSafePointResponse> {
        self.dispatcher.unary(request).await
    }

    async fn advance_gc_safe_point(
        &self,
        request: Request<AdvanceGcSafePointRequest>,
    ) -> RpcResult<AdvanceGcSafePointResponse> {
        self.dispatcher.unary(request).await
    }

    async fn set_gc_barrier(
        &self,
        request: Request<SetGcBarrierRequest>,
    ) -> RpcResult<SetGcBarrierResponse> {
        self.dispatcher.unary(request).await
    }

    async fn delete_gc_barrier(
        &self,
        request: Request<DeleteGcBarrierRequest>,
    ) -> RpcResult<DeleteGcBarrierResponse> {
        self.dispatcher.unary(request).await
    }

    async fn split_regions(
        &self,
        request: Request<SplitRegionsRequest>,
    ) -> RpcResult<SplitRegionsResponse> {
        self.dispatcher.unary(request).await
    }

    async fn split_and_scatter_regions(
        &self,
        request: Request<SplitAndScatterRegionsRequest>,
    ) -> RpcResult<SplitAndScatterRegionsResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_min_ts(&self, request: Request<GetMinTsRequest>) -> RpcResult<GetMinTsResponse> {
        self.dispatcher.unary(request).await
    }
}

#[tonic::async_trait]
impl Keyspace for Service {
    async fn load_keyspace(
        &self,
        request: Request<LoadKeyspaceRequest>,
    ) -> RpcResult<LoadKeyspaceResponse> {
        self.dispatcher.unary(request).await
    }

    async fn load_keyspace_by_id(
        &self,
        request: Request<LoadKeyspaceByIdRequest>,
    ) -> RpcResult<LoadKeyspaceResponse> {
        let result: RpcResult<LoadKeyspaceById> = self.dispatcher.unary(request).await;
        result.map(|response| response.map(|wrapped| wrapped.0))
    }

    async fn get_all_keyspaces(
        &self,
        request: Request<GetAllKeyspacesRequest>,
    ) -> RpcResult<GetAllKeyspacesResponse> {
        self.dispatcher.unary(request).await
    }

    async fn lookup_keyspace(
        &self,
        request: Request<LookupKeyspaceRequest>,
    ) -> RpcResult<LookupKeyspaceResponse> {
        self.dispatcher.unary(request).await
    }

    async fn update_keyspace_state(
        &self,
        request: Request<UpdateKeyspaceStateRequest>,
    ) -> RpcResult<UpdateKeyspaceStateResponse> {
        self.dispatcher.unary(request).await
    }

    async fn watch_keyspaces(
        &self,
        request: Request<WatchKeyspacesRequest>,
    ) -> RpcResult<BoxStream<WatchKeyspacesResponse>> {
        Ok(keyspaces::watch(self, request))
    }
}

#[tonic::async_trait]
impl Placement for Service {
    async fn claim_v1(&self, request: Request<ClaimV1Request>) -> RpcResult<ClaimV1Response> {
        self.dispatcher.unary(request).await
    }

    async fn report_front(
        &self,
        request: Request<ReportFrontRequest>,
    ) -> RpcResult<ReportFrontResponse> {
        self.dispatcher.unary(request).await
    }

    async fn share_settings(
        &self,
        request: Request<ShareSettingsRequest>,
    ) -> RpcResult<ShareSettingsResponse> {
        self.dispatcher.unary(request).await
    }

    async fn set_rule(&self, request: Request<SetRuleRequest>) -> RpcResult<SetRuleResponse> {
        self.dispatcher.unary(request).await
    }

    async fn join_member(
        &self,
        request: Request<JoinMemberRequest>,
    ) -> RpcResult<JoinMemberResponse> {
        self.dispatcher.unary(request).await
    }

    async fn remove_rule(
        &self,
        request: Request<RemoveRuleRequest>,
    ) -> RpcResult<RemoveRuleResponse> {
        self.dispatcher.unary(request).await
    }

    async fn report_resolved(
        &self,
        request: Request<ReportResolvedRequest>,
    ) -> RpcResult<ReportResolvedResponse> {
        self.dispatcher.unary(request).await
    }

    async fn make_keyspace(
        &self,
        request: Request<MakeKeyspaceRequest>,
    ) -> RpcResult<MakeKeyspaceResponse> {
        self.dispatcher.unary(request).await
    }

    async fn delete_keyspace(
        &self,
        request: Request<DeleteKeyspaceRequest>,
    ) -> RpcResult<DeleteKeyspaceResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_access(&self, request: Request<GetAccessRequest>) -> RpcResult<GetAccessResponse> {
        self.dispatcher.get_access(request).await
    }

    async fn change_access(
        &self,
        request: Request<ChangeAccessRequest>,
    ) -> RpcResult<ChangeAccessResponse> {
        self.dispatcher.unary(request).await
    }

    async fn get_metadata(
        &self,
        request: Request<GetMetadataRequest>,
    ) -> RpcResult<GetMetadataResponse> {
        self.dispatcher.unary(request).await
    }

    async fn sync_metadata(
        &self,
        request: Request<SyncMetadataRequest>,
    ) -> RpcResult<SyncMetadataResponse> {
        self.dispatcher.unary(request).await
    }

    async fn remove_lost_store(
        &self,
        request: Request<RemoveLostStoreRequest>,
    ) -> RpcResult<RemoveLostStoreResponse> {
        self.dispatcher.unary(request).await
    }

    async fn announce(&self, request: Request<Announcement>) -> RpcResult<Announcement> {
        self.discovery.receive(request.get_ref());
        Ok(Response::new(self.discovery.announcement()))
    }

    async fn get_jobs(&self, request: Request<GetJobsRequest>) -> RpcResult<GetJobsResponse> {
        self.dispatcher.unary(request).await
    }

    async fn save_job(&self, request: Request<SaveJobRequest>) -> RpcResult<SaveJobResponse> {
        self.dispatcher.unary(request).await
    }

    async fn set_schedule(
        &self,
        request: Request<SetScheduleRequest>,
    ) -> RpcResult<SetScheduleResponse> {
        self.dispatcher.unary(request).await
    }

    async fn report_waits(
        &self,
        request: Request<ReportWaitsRequest>,
    ) -> RpcResult<ReportWaitsResponse> {
        self.dispatcher.unary(request).await
    }
}
