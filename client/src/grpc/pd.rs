//! The gRPC calls to one PD member: a TSO stream, and unary calls for everything else.
//!
//! The stream has one request in flight, and is discarded after a failure or cancellation, so a
//! response can never reach the wrong caller.

use super::call_error;
use super::connection::Connection;
use crate::runtime::CallError;
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use yadkv_proto::api::{GetPrevRegionResponse, GetRegionById, PdRequest, PdResponse};
use yadkv_proto::keyspacepb::keyspace_client::KeyspaceClient;
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::pdpb::{TsoRequest, TsoResponse};
use yadkv_proto::yadkvpb::placement_client::PlacementClient;

pub(super) struct PdConnection {
    connection: Arc<Connection>,
    tso: Mutex<Option<TsoStream>>,
}

struct TsoStream {
    requests: mpsc::Sender<TsoRequest>,
    responses: Streaming<TsoResponse>,
}

impl PdConnection {
    pub(super) fn new(connection: Arc<Connection>) -> Self {
        Self {
            connection,
            tso: Mutex::new(None),
        }
    }

    pub(super) async fn call(&self, request: PdRequest) -> Result<PdResponse, CallError> {
        let (channel, generation) = self.connection.channel().await?;
        let result = match request {
            PdRequest::Tso(request) => self.timestamps(channel, request).await,
            request => unary(channel, request).await,
        };
        result.map_err(|failure| match failure {
            Failure::Status(status) => {
                if status.code() == Code::Unavailable {
                    self.connection.mark_broken(generation);
                }
                call_error(&self.connection, &status)
            }
            Failure::Stream(error) => error,
        })
    }

    async fn timestamps(
        &self,
        channel: Channel,
        request: TsoRequest,
    ) -> Result<PdResponse, Failure> {
        let mut slot = self.tso.lock().await;
        // Taking the stream out of its slot drops it if this call is cancelled.
        let mut stream = match slot.take() {
            Some(stream) if stream.requests.send(request.clone()).await.is_ok() => stream,
            _ => TsoStream::open(channel, request).await?,
        };
        let Some(response) = stream.responses.message().await? else {
            let error = CallError::Lost("the timestamp stream ended".into());
            return Err(Failure::Stream(error));
        };
        *slot = Some(stream);
        Ok(PdResponse::Tso(response))
    }
}

enum Failure {
    Status(Box<Status>),
    Stream(CallError),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}

impl TsoStream {
    /// Opens the stream with its first request, because some servers send their headers only with
    /// the first response.
    async fn open(channel: Channel, first: TsoRequest) -> Result<Self, Failure> {
        let (requests, outgoing) = mpsc::channel(1);
        // The new channel has capacity for this request.
        let _ = requests.try_send(first);
        let responses = PdClient::new(channel)
            .tso(ReceiverStream::new(outgoing))
            .await?
            .into_inner();
        Ok(Self {
            requests,
            responses,
        })
    }
}

async fn unary(channel: Channel, request: PdRequest) -> Result<PdResponse, Failure> {
    let mut keyspaces = KeyspaceClient::new(channel.clone());
    let mut placement = PlacementClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let mut client = PdClient::new(channel)
        .max_decoding_message_size(usize::MAX)
        .max_encoding_message_size(usize::MAX);
    macro_rules! send {
        ($($name:ident by $client:ident.$method:ident),* $(,)?) => {
            match request {
                $(PdRequest::$name(request) => {
                    PdResponse::$name($client.$method(request).await?.into_inner())
                })*
                PdRequest::GetRegionById(request) => PdResponse::GetRegionById(GetRegionById(
                    client.get_region_by_id(request).await?.into_inner(),
                )),
                PdRequest::GetPrevRegion(request) => PdResponse::GetPrevRegion(GetPrevRegionResponse(
                    client.get_prev_region(request.0).await?.into_inner(),
                )),
                PdRequest::SaveJob(request) => {
                    PdResponse::SaveJob(placement.save_job(*request).await?.into_inner())
                }
                other => {
                    let error = CallError::NotServed(format!("the SDK does not send {}", other.name()));
                    return Err(Failure::Stream(error));
                }
            }
        };
    }
    Ok(send!(
        GetMembers by client.get_members,
        GetClusterInfo by client.get_cluster_info,
        Bootstrap by client.bootstrap,
        IsBootstrapped by client.is_bootstrapped,
        AllocId by client.alloc_id,
        GetStore by client.get_store,
        PutStore by client.put_store,
        GetAllStores by client.get_all_stores,
        StoreHeartbeat by client.store_heartbeat,
        AskBatchSplit by client.ask_batch_split,
        ReportBatchSplit by client.report_batch_split,
        GetRegion by client.get_region,
        ScanRegions by client.scan_regions,
        BatchScanRegions by client.batch_scan_regions,
        GetGcSafePoint by client.get_gc_safe_point,
        UpdateGcSafePoint by client.update_gc_safe_point,
        GetMinTs by client.get_min_ts,
        ScatterRegion by client.scatter_region,
        GetOperator by client.get_operator,
        SplitRegions by client.split_regions,
        SplitAndScatterRegions by client.split_and_scatter_regions,
        DeleteGcBarrier by client.delete_gc_barrier,
        UpdateServiceGcSafePoint by client.update_service_gc_safe_point,
        LoadKeyspace by keyspaces.load_keyspace,
        UpdateKeyspaceState by keyspaces.update_keyspace_state,
        MakeKeyspace by placement.make_keyspace,
        ClaimV1 by placement.claim_v1,
        SetRule by placement.set_rule,
        ShareSettings by placement.share_settings,
        ReportFront by placement.report_front,
        GetMetadata by placement.get_metadata,
        GetJobs by placement.get_jobs,
        SyncMetadata by placement.sync_metadata,
        RemoveLostStore by placement.remove_lost_store,
        SetSchedule by placement.set_schedule,
    ))
}
