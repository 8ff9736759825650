//! Enums of all store and PD requests, so that routing, retries and the simulation can treat them
//! uniformly.
//!
//! A request's response is the variant with the same name.

use crate::{accesspb, backuppb, feedpb, keyspacepb, kvrpcpb, pdpb, recoverypb, yadkvpb};
use prost::Message;

/// The key in `StoreStats::op_latencies` for the latency of Raft log syncs, in microseconds.
pub const LOG_SYNC: &str = "log sync";
/// The key in `StoreStats::op_latencies` for the age of a hung Raft log write, in microseconds.
pub const LOG_HANG: &str = "log hang";

/// The maximum number of split keys in one request.
pub const CUTS_MAX: usize = 1024;

macro_rules! calls {
    ($(#[$doc:meta])* $request:ident / $response:ident { $($name:ident ( $in:ty ) -> $out:ty),* $(,)? }) => {
        $(#[$doc])*
        // Unboxed on purpose: a request moves a few times, an allocation each would cost more.
        #[derive(Clone, Debug, PartialEq)]
        #[allow(clippy::large_enum_variant)]
        pub enum $request { $($name($in)),* }

        #[doc = concat!("The response to the [`", stringify!($request), "`] of the same name.")]
        #[derive(Clone, Debug, PartialEq)]
        #[allow(clippy::large_enum_variant)]
        pub enum $response { $($name($out)),* }

        impl $request {
            /// The names of all calls.
            pub const NAMES: &'static [&'static str] = &[$(stringify!($name)),*];

            /// Returns the name that metrics and logs use.
            pub fn name(&self) -> &'static str {
                Self::NAMES[self.number()]
            }

            /// Returns the call's index in [`Self::NAMES`].
            pub fn number(&self) -> usize {
                enum Number { $($name),* }
                match self { $(Self::$name(_) => Number::$name as usize),* }
            }
        }

        impl $response {
            /// Returns the name that metrics and logs use.
            pub fn name(&self) -> &'static str {
                match self { $(Self::$name(_) => stringify!($name)),* }
            }
        }

        $(
            impl From<$in> for $request {
                fn from(request: $in) -> Self { Self::$name(request) }
            }

            impl TryFrom<$response> for $out {
                type Error = $response;
                fn try_from(response: $response) -> Result<Self, $response> {
                    match response {
                        $response::$name(response) => Ok(response),
                        #[allow(unreachable_patterns)]
                        other => Err(other),
                    }
                }
            }
        )*
    };
}

/// Extends `calls!` by the encoding of messages, which only the calls of a store need.
macro_rules! store_calls {
    ($(#[$doc:meta])* $request:ident / $response:ident { $($name:ident ( $in:ty ) -> $out:ty),* $(,)? }) => {
        calls! { $(#[$doc])* $request / $response { $($name($in) -> $out),* } }

        impl $request {
            /// Returns the encoded size.
            pub fn encoded_len(&self) -> usize {
                match self { $(Self::$name(request) => request.encoded_len(),)* }
            }
        }

        impl $response {
            /// Returns the encoded size.
            pub fn encoded_len(&self) -> usize {
                match self { $(Self::$name(response) => response.encoded_len(),)* }
            }

            /// Appends the encoded response.
            pub fn encode(&self, bytes: &mut Vec<u8>) {
                match self { $(Self::$name(response) => response.encode_raw(bytes),)* }
            }
        }
    };
}

store_calls! {
    // ANCHOR: store-calls
    /// A request to a store.
    StoreRequest / StoreResponse {
        RawGet(kvrpcpb::RawGetRequest) -> kvrpcpb::RawGetResponse,
        RawBatchGet(kvrpcpb::RawBatchGetRequest) -> kvrpcpb::RawBatchGetResponse,
        RawPut(kvrpcpb::RawPutRequest) -> kvrpcpb::RawPutResponse,
        RawBatchPut(kvrpcpb::RawBatchPutRequest) -> kvrpcpb::RawBatchPutResponse,
        RawDelete(kvrpcpb::RawDeleteRequest) -> kvrpcpb::RawDeleteResponse,
        RawBatchDelete(kvrpcpb::RawBatchDeleteRequest) -> kvrpcpb::RawBatchDeleteResponse,
        RawDeleteRange(kvrpcpb::RawDeleteRangeRequest) -> kvrpcpb::RawDeleteRangeResponse,
        RawScan(kvrpcpb::RawScanRequest) -> kvrpcpb::RawScanResponse,
        RawBatchScan(kvrpcpb::RawBatchScanRequest) -> kvrpcpb::RawBatchScanResponse,
        RawGetKeyTtl(kvrpcpb::RawGetKeyTtlRequest) -> kvrpcpb::RawGetKeyTtlResponse,
        RawCompareAndSwap(kvrpcpb::RawCasRequest) -> kvrpcpb::RawCasResponse,
        RawChecksum(kvrpcpb::RawChecksumRequest) -> kvrpcpb::RawChecksumResponse,
        KvGet(kvrpcpb::GetRequest) -> kvrpcpb::GetResponse,
        KvBatchGet(kvrpcpb::BatchGetRequest) -> kvrpcpb::BatchGetResponse,
        KvScan(kvrpcpb::ScanRequest) -> kvrpcpb::ScanResponse,
        KvScanLock(kvrpcpb::ScanLockRequest) -> kvrpcpb::ScanLockResponse,
        MvccGetByKey(kvrpcpb::MvccGetByKeyRequest) -> kvrpcpb::MvccGetByKeyResponse,
        MvccGetByStartTs(kvrpcpb::MvccGetByStartTsRequest) -> kvrpcpb::MvccGetByStartTsResponse,
        KvPrewrite(Box<kvrpcpb::PrewriteRequest>) -> kvrpcpb::PrewriteResponse,
        KvCommit(kvrpcpb::CommitRequest) -> kvrpcpb::CommitResponse,
        KvBatchRollback(kvrpcpb::BatchRollbackRequest) -> kvrpcpb::BatchRollbackResponse,
        KvCleanup(kvrpcpb::CleanupRequest) -> kvrpcpb::CleanupResponse,
        KvCheckTxnStatus(kvrpcpb::CheckTxnStatusRequest) -> kvrpcpb::CheckTxnStatusResponse,
        KvCheckSecondaryLocks(kvrpcpb::CheckSecondaryLocksRequest) -> kvrpcpb::CheckSecondaryLocksResponse,
        KvResolveLock(kvrpcpb::ResolveLockRequest) -> kvrpcpb::ResolveLockResponse,
        KvTxnHeartBeat(kvrpcpb::TxnHeartBeatRequest) -> kvrpcpb::TxnHeartBeatResponse,
        KvDeleteRange(kvrpcpb::DeleteRangeRequest) -> kvrpcpb::DeleteRangeResponse,
        KvPessimisticLock(kvrpcpb::PessimisticLockRequest) -> kvrpcpb::PessimisticLockResponse,
        KvPessimisticRollback(kvrpcpb::PessimisticRollbackRequest) -> kvrpcpb::PessimisticRollbackResponse,
        SplitRegion(kvrpcpb::SplitRegionRequest) -> kvrpcpb::SplitRegionResponse,
        CheckRegion(yadkvpb::CheckRegionRequest) -> yadkvpb::CheckRegionResponse,
        Sweep(yadkvpb::SweepRequest) -> yadkvpb::SweepResponse,
        Export(yadkvpb::ExportRequest) -> yadkvpb::ExportResponse,
        Fence(yadkvpb::FenceRequest) -> yadkvpb::FenceResponse,
        Ingest(yadkvpb::IngestRequest) -> yadkvpb::IngestResponse,
        RunTask(Box<backuppb::TaskRequest>) -> backuppb::TaskResponse,
        Recover(recoverypb::RecoverRequest) -> recoverypb::RecoverResponse,
        Witness(recoverypb::WitnessRequest) -> recoverypb::WitnessResponse,
        PollFeed(feedpb::PollRequest) -> feedpb::PollResponse,
        UnsafeDestroyRange(kvrpcpb::UnsafeDestroyRangeRequest) -> kvrpcpb::UnsafeDestroyRangeResponse,
        GetStoreSafeTs(kvrpcpb::StoreSafeTsRequest) -> kvrpcpb::StoreSafeTsResponse,
        GetHealthFeedback(kvrpcpb::GetHealthFeedbackRequest) -> kvrpcpb::GetHealthFeedbackResponse,
    }
    // ANCHOR_END: store-calls
}

calls! {
    /// A request to PD. Each message of a stream is one request.
    PdRequest / PdResponse {
        GetMembers(pdpb::GetMembersRequest) -> pdpb::GetMembersResponse,
        GetClusterInfo(pdpb::GetClusterInfoRequest) -> pdpb::GetClusterInfoResponse,
        Tso(pdpb::TsoRequest) -> pdpb::TsoResponse,
        Bootstrap(pdpb::BootstrapRequest) -> pdpb::BootstrapResponse,
        IsBootstrapped(pdpb::IsBootstrappedRequest) -> pdpb::IsBootstrappedResponse,
        AllocId(pdpb::AllocIdRequest) -> pdpb::AllocIdResponse,
        GetStore(pdpb::GetStoreRequest) -> pdpb::GetStoreResponse,
        PutStore(pdpb::PutStoreRequest) -> pdpb::PutStoreResponse,
        GetAllStores(pdpb::GetAllStoresRequest) -> pdpb::GetAllStoresResponse,
        StoreHeartbeat(pdpb::StoreHeartbeatRequest) -> pdpb::StoreHeartbeatResponse,
        RegionHeartbeat(pdpb::RegionHeartbeatRequest) -> pdpb::RegionHeartbeatResponse,
        AskBatchSplit(pdpb::AskBatchSplitRequest) -> pdpb::AskBatchSplitResponse,
        ReportBatchSplit(pdpb::ReportBatchSplitRequest) -> pdpb::ReportBatchSplitResponse,
        GetRegion(pdpb::GetRegionRequest) -> pdpb::GetRegionResponse,
        GetRegionById(pdpb::GetRegionByIdRequest) -> GetRegionById,
        GetPrevRegion(GetPrevRegion) -> GetPrevRegionResponse,
        ScanRegions(pdpb::ScanRegionsRequest) -> pdpb::ScanRegionsResponse,
        BatchScanRegions(pdpb::BatchScanRegionsRequest) -> pdpb::BatchScanRegionsResponse,
        QueryRegion(pdpb::QueryRegionRequest) -> pdpb::QueryRegionResponse,
        LoadKeyspace(keyspacepb::LoadKeyspaceRequest) -> keyspacepb::LoadKeyspaceResponse,
        LoadKeyspaceById(keyspacepb::LoadKeyspaceByIdRequest) -> LoadKeyspaceById,
        GetAllKeyspaces(keyspacepb::GetAllKeyspacesRequest) -> keyspacepb::GetAllKeyspacesResponse,
        LookupKeyspace(keyspacepb::LookupKeyspaceRequest) -> keyspacepb::LookupKeyspaceResponse,
        UpdateKeyspaceState(keyspacepb::UpdateKeyspaceStateRequest) -> keyspacepb::UpdateKeyspaceStateResponse,
        MakeKeyspace(yadkvpb::MakeKeyspaceRequest) -> yadkvpb::MakeKeyspaceResponse,
        ShareSettings(yadkvpb::ShareSettingsRequest) -> yadkvpb::ShareSettingsResponse,
        ReportFront(yadkvpb::ReportFrontRequest) -> yadkvpb::ReportFrontResponse,
        SetRule(yadkvpb::SetRuleRequest) -> yadkvpb::SetRuleResponse,
        RemoveRule(yadkvpb::RemoveRuleRequest) -> yadkvpb::RemoveRuleResponse,
        JoinMember(yadkvpb::JoinMemberRequest) -> yadkvpb::JoinMemberResponse,
        GetGcSafePoint(pdpb::GetGcSafePointRequest) -> pdpb::GetGcSafePointResponse,
        UpdateGcSafePoint(pdpb::UpdateGcSafePointRequest) -> pdpb::UpdateGcSafePointResponse,
        GetMinTs(pdpb::GetMinTsRequest) -> pdpb::GetMinTsResponse,
        ScatterRegion(pdpb::ScatterRegionRequest) -> pdpb::ScatterRegionResponse,
        SplitRegions(pdpb::SplitRegionsRequest) -> pdpb::SplitRegionsResponse,
        SplitAndScatterRegions(pdpb::SplitAndScatterRegionsRequest) -> pdpb::SplitAndScatterRegionsResponse,
        GetOperator(pdpb::GetOperatorRequest) -> pdpb::GetOperatorResponse,
        ClaimV1(yadkvpb::ClaimV1Request) -> yadkvpb::ClaimV1Response,
        ReportWaits(yadkvpb::ReportWaitsRequest) -> yadkvpb::ReportWaitsResponse,
        ReportResolved(yadkvpb::ReportResolvedRequest) -> yadkvpb::ReportResolvedResponse,
        UpdateServiceGcSafePoint(pdpb::UpdateServiceGcSafePointRequest) -> pdpb::UpdateServiceGcSafePointResponse,
        GetGcState(pdpb::GetGcStateRequest) -> pdpb::GetGcStateResponse,
        GetAllKeyspacesGcStates(pdpb::GetAllKeyspacesGcStatesRequest) -> pdpb::GetAllKeyspacesGcStatesResponse,
        AdvanceTxnSafePoint(pdpb::AdvanceTxnSafePointRequest) -> pdpb::AdvanceTxnSafePointResponse,
        AdvanceGcSafePoint(pdpb::AdvanceGcSafePointRequest) -> pdpb::AdvanceGcSafePointResponse,
        SetGcBarrier(pdpb::SetGcBarrierRequest) -> pdpb::SetGcBarrierResponse,
        DeleteGcBarrier(pdpb::DeleteGcBarrierRequest) -> pdpb::DeleteGcBarrierResponse,
        GetMetadata(yadkvpb::GetMetadataRequest) -> yadkvpb::GetMetadataResponse,
        GetJobs(yadkvpb::GetJobsRequest) -> yadkvpb::GetJobsResponse,
        SaveJob(Box<yadkvpb::SaveJobRequest>) -> yadkvpb::SaveJobResponse,
        SetSchedule(yadkvpb::SetScheduleRequest) -> yadkvpb::SetScheduleResponse,
        SyncMetadata(recoverypb::SyncMetadataRequest) -> recoverypb::SyncMetadataResponse,
        RemoveLostStore(recoverypb::RemoveLostStoreRequest) -> recoverypb::RemoveLostStoreResponse,
        DeleteKeyspace(yadkvpb::DeleteKeyspaceRequest) -> yadkvpb::DeleteKeyspaceResponse,
        GetAccess(accesspb::GetAccessRequest) -> accesspb::GetAccessResponse,
        ChangeAccess(accesspb::ChangeAccessRequest) -> accesspb::ChangeAccessResponse,
    }
}

/// Prewrite is boxed because it is by far the largest request.
impl From<kvrpcpb::PrewriteRequest> for StoreRequest {
    fn from(request: kvrpcpb::PrewriteRequest) -> Self {
        Box::new(request).into()
    }
}

impl From<backuppb::TaskRequest> for StoreRequest {
    fn from(request: backuppb::TaskRequest) -> Self {
        Box::new(request).into()
    }
}

impl From<yadkvpb::SaveJobRequest> for PdRequest {
    fn from(request: yadkvpb::SaveJobRequest) -> Self {
        Box::new(request).into()
    }
}

/// A `GetPrevRegion` request, which shares its message type with `GetRegion`.
#[derive(Clone, Debug, PartialEq)]
pub struct GetPrevRegion(pub pdpb::GetRegionRequest);

/// A `GetPrevRegion` response.
#[derive(Clone, Debug, PartialEq)]
pub struct GetPrevRegionResponse(pub pdpb::GetRegionResponse);

/// A `LoadKeyspaceByID` response.
#[derive(Clone, Debug, PartialEq)]
pub struct LoadKeyspaceById(pub keyspacepb::LoadKeyspaceResponse);

/// A `GetRegionByID` response.
#[derive(Clone, Debug, PartialEq)]
pub struct GetRegionById(pub pdpb::GetRegionResponse);

impl PdRequest {
    /// Returns the header, if the request has one.
    pub fn header(&self) -> Option<&pdpb::RequestHeader> {
        macro_rules! headers {
        ($($name:ident),*) => {
            match self {
                Self::GetClusterInfo(_) => return None,
                Self::GetPrevRegion(request) => &request.0.header,
                $(Self::$name(request) => &request.header,)*
            }
        };
    }
        let header = headers!(
            Tso,
            Bootstrap,
            IsBootstrapped,
            AllocId,
            GetStore,
            PutStore,
            GetAllStores,
            StoreHeartbeat,
            RegionHeartbeat,
            AskBatchSplit,
            ReportBatchSplit,
            GetRegion,
            GetRegionById,
            ScanRegions,
            BatchScanRegions,
            QueryRegion,
            LoadKeyspace,
            GetGcSafePoint,
            UpdateGcSafePoint,
            GetMinTs,
            ScatterRegion,
            SplitRegions,
            SplitAndScatterRegions,
            LoadKeyspaceById,
            GetAllKeyspaces,
            LookupKeyspace,
            UpdateKeyspaceState,
            MakeKeyspace,
            ShareSettings,
            ReportFront,
            SetRule,
            RemoveRule,
            GetOperator,
            ClaimV1,
            ReportWaits,
            ReportResolved,
            UpdateServiceGcSafePoint,
            GetGcState,
            GetAllKeyspacesGcStates,
            AdvanceTxnSafePoint,
            AdvanceGcSafePoint,
            SetGcBarrier,
            DeleteGcBarrier,
            GetMetadata,
            GetJobs,
            SaveJob,
            SetSchedule,
            SyncMetadata,
            RemoveLostStore,
            DeleteKeyspace,
            GetAccess,
            ChangeAccess,
            GetMembers,
            JoinMember
        );
        header.as_ref()
    }
}
