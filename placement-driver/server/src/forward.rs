//! Forwards gRPC requests from a follower to the leader.
//!
//! If the leader is unreachable or deposed, the caller retries for up to
//! [`HOLD_MAX`]. A forwarded request is marked and never forwarded again, so it cannot loop between
//! members. A write may reach two leaders. At worst, the second wastes ids or refuses it as a duplicate.

use axum::http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};
use yadkv_access_server::{FORWARDED_FOR, Principal};
use yadkv_placement_core::KEYSPACE_NOT_SPLIT;
use yadkv_placement_core::config::HOLD_MAX;
use yadkv_proto::api::{
    GetPrevRegionResponse, GetRegionById, LoadKeyspaceById, PdRequest, PdResponse,
};
use yadkv_proto::keyspacepb::keyspace_client::KeyspaceClient;
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::yadkvpb::placement_client::PlacementClient;
use yadkv_tls::Tls;

/// The gRPC metadata key and HTTP header that mark a forwarded request.
pub const FORWARDED: &str = "yadkv-forwarded";
const RESPONSE_BYTES_MAX: usize = 256 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Lazily opened connections to the other members.
pub struct Forwarder {
    tls: Tls,
    /// One channel per member URL.
    channels: Mutex<BTreeMap<String, Channel>>,
}

pub fn is_retryable(status: &Status) -> bool {
    if status.message() == KEYSPACE_NOT_SPLIT {
        return false;
    }
    matches!(
        status.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown
    )
}

impl Forwarder {
    pub fn new(tls: Tls) -> Self {
        let channels = Mutex::default();
        Self { tls, channels }
    }

    pub fn tls(&self) -> &Tls {
        &self.tls
    }

    /// Sends a principal's request to the member at `url`, which authorizes it again with its newer policy.
    pub async fn forward(
        &self,
        url: &str,
        principal: &Principal,
        request: PdRequest,
    ) -> Result<PdResponse, Status> {
        let channel = self.channel(url)?;
        let timeout = match request {
            // The leader waits twice: for the commit, and then for the keyspace's splits.
            PdRequest::MakeKeyspace(_) => 2 * HOLD_MAX,
            _ => HOLD_MAX,
        };
        let requested = tokio::time::timeout(timeout, call(channel, principal, request));
        match requested.await {
            Ok(response) => response,
            Err(_) => {
                // A half-open connection would swallow the next request too.
                self.channels.lock().remove(url);
                Err(Status::deadline_exceeded(format!(
                    "the leader at {url} did not respond in time"
                )))
            }
        }
    }

    fn channel(&self, url: &str) -> Result<Channel, Status> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(url) {
            return Ok(channel.clone());
        }
        let endpoint = self
            .tls
            .endpoint(url)
            .map_err(|error| Status::internal(format!("member url {url}: {error}")))?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .tcp_nodelay(true);
        let channel = endpoint.connect_with_connector_lazy(self.tls.connector());
        channels.insert(url.to_owned(), channel.clone());
        Ok(channel)
    }
}

fn marked<T>(principal: &Principal, message: T) -> Request<T> {
    let mut headers = HeaderMap::new();
    headers.insert(FORWARDED, HeaderValue::from_static("1"));
    headers.insert(FORWARDED_FOR, principal.to_header());
    Request::from_parts(
        MetadataMap::from_headers(headers),
        Default::default(),
        message,
    )
}

async fn call(
    channel: Channel,
    caller: &Principal,
    request: PdRequest,
) -> Result<PdResponse, Status> {
    let mut pd = PdClient::new(channel.clone())
        .max_decoding_message_size(RESPONSE_BYTES_MAX)
        .max_encoding_message_size(RESPONSE_BYTES_MAX);
    let mut placement =
        PlacementClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
    macro_rules! calls {
        ($request:ident { $($name:ident => $method:ident,)* } { $($own:ident => $own_method:ident,)* }) => {
            match $request {
                $(PdRequest::$name(message) => {
                    pd.$method(marked(caller, message)).await.map(Response::into_inner).map(PdResponse::$name)
                })*
                PdRequest::GetRegionById(message) => {
                    let response = pd.get_region_by_id(marked(caller, message)).await?.into_inner();
                    Ok(PdResponse::GetRegionById(GetRegionById(response)))
                }
                PdRequest::GetPrevRegion(message) => {
                    let response = pd.get_prev_region(marked(caller, message.0)).await?.into_inner();
                    Ok(PdResponse::GetPrevRegion(GetPrevRegionResponse(response)))
                }
                PdRequest::LoadKeyspace(message) => {
                    let response = KeyspaceClient::new(channel).load_keyspace(marked(caller, message)).await?;
                    Ok(PdResponse::LoadKeyspace(response.into_inner()))
                }
                PdRequest::LoadKeyspaceById(message) => {
                    let response = KeyspaceClient::new(channel).load_keyspace_by_id(marked(caller, message)).await?;
                    Ok(PdResponse::LoadKeyspaceById(LoadKeyspaceById(response.into_inner())))
                }
                PdRequest::GetAllKeyspaces(message) => {
                    let response = KeyspaceClient::new(channel).get_all_keyspaces(marked(caller, message)).await?;
                    Ok(PdResponse::GetAllKeyspaces(response.into_inner()))
                }
                PdRequest::LookupKeyspace(message) => {
                    let response = KeyspaceClient::new(channel).lookup_keyspace(marked(caller, message)).await?;
                    Ok(PdResponse::LookupKeyspace(response.into_inner()))
                }
                PdRequest::UpdateKeyspaceState(message) => {
                    let response = KeyspaceClient::new(channel).update_keyspace_state(marked(caller, message)).await?;
                    Ok(PdResponse::UpdateKeyspaceState(response.into_inner()))
                }
                $(PdRequest::$own(message) => {
                    let response = placement.$own_method(marked(caller, message)).await?;
                    Ok(PdResponse::$own(response.into_inner()))
                })*
                PdRequest::SaveJob(message) => {
                    Ok(PdResponse::SaveJob(placement.save_job(marked(caller, *message)).await?.into_inner()))
                }
                PdRequest::Tso(_) | PdRequest::RegionHeartbeat(_) | PdRequest::QueryRegion(_) => {
                    Err(Status::unavailable("not leader: streams are not forwarded"))
                }
            }
        };
    }
    calls!(request {
        GetMembers => get_members,
        GetClusterInfo => get_cluster_info,
        Bootstrap => bootstrap,
        IsBootstrapped => is_bootstrapped,
        AllocId => alloc_id,
        GetStore => get_store,
        PutStore => put_store,
        GetAllStores => get_all_stores,
        StoreHeartbeat => store_heartbeat,
        AskBatchSplit => ask_batch_split,
        ReportBatchSplit => report_batch_split,
        GetRegion => get_region,
        ScanRegions => scan_regions,
        BatchScanRegions => batch_scan_regions,
        GetGcSafePoint => get_gc_safe_point,
        UpdateGcSafePoint => update_gc_safe_point,
        GetMinTs => get_min_ts,
        ScatterRegion => scatter_region,
        GetOperator => get_operator,
        SplitRegions => split_regions,
        SplitAndScatterRegions => split_and_scatter_regions,
        UpdateServiceGcSafePoint => update_service_gc_safe_point,
        GetGcState => get_gc_state,
        GetAllKeyspacesGcStates => get_all_keyspaces_gc_states,
        AdvanceTxnSafePoint => advance_txn_safe_point,
        AdvanceGcSafePoint => advance_gc_safe_point,
        SetGcBarrier => set_gc_barrier,
        DeleteGcBarrier => delete_gc_barrier,
    } {
        MakeKeyspace => make_keyspace,
        ShareSettings => share_settings,
        ReportFront => report_front,
        SetRule => set_rule,
        RemoveRule => remove_rule,
        JoinMember => join_member,
        ClaimV1 => claim_v1,
        ReportWaits => report_waits,
        ReportResolved => report_resolved,
        GetMetadata => get_metadata,
        GetJobs => get_jobs,
        SyncMetadata => sync_metadata,
        RemoveLostStore => remove_lost_store,
        SetSchedule => set_schedule,
        DeleteKeyspace => delete_keyspace,
        GetAccess => get_access,
        ChangeAccess => change_access,
    })
}
