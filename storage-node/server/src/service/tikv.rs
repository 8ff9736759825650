//! Maps gRPC paths to handlers. Unknown paths fail with `UNIMPLEMENTED`.

use super::client_go::FromClientGo;
use super::destroy_range::Destroyer;
use super::response_budget::tie;
use super::{RequestHandler, batch, unsupported};
use crate::backup::Backups;
use crate::feed::FeedHandle;
use crate::grpc::messages::{LargeMessageGate, framed};
use crate::grpc::{self, Call};
use crate::recovery::Recovery;
use bytes::Bytes;
use prost::Message;
use tonic::Status;
use tonic::service::Routes;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::feedpb;
use yadkv_proto::{backuppb, kvrpcpb as kv, yadkvpb};

const BATCH_COMMANDS: &str = "/tikvpb.Tikv/BatchCommands";

/// The service. Cheap to clone.
#[derive(Clone)]
pub struct Service {
    pub handler: RequestHandler,
    pub destroyer: Destroyer,
    pub backups: Backups,
    pub recovery: Recovery,
    pub feed: FeedHandle,
    pub gate: LargeMessageGate,
    /// The health, snapshot and watch services.
    pub others: Routes,
}

impl grpc::Service for Service {
    fn accept(&self, call: Call) -> Option<impl Future<Output = ()> + Send> {
        if let Some(method) = Unary::at(call.path()) {
            return Some(call.unary(&self.gate, move |message| self.serve_unary(method, message)));
        }
        if call.path() == BATCH_COMMANDS {
            let (messages, sending) = call.stream(&self.gate)?;
            batch::serve(self.handler.clone(), messages, sending);
        } else {
            call.route(self.others.clone());
        }
        None
    }
}

impl Service {
    async fn serve_unary(&self, method: Unary, message: Bytes) -> Result<Bytes, Status> {
        let decode = match method {
            Unary::Served(decode) => decode,
            Unary::Recover => return Box::pin(self.recovery.serve(message)).await,
            Unary::Unsupported(response) => {
                return Ok(framed(response.len(), |bytes| bytes.extend(&response)).into());
            }
        };
        let encoded = |response: StoreResponse| {
            framed(response.encoded_len(), |bytes| response.encode(bytes))
        };
        // ANCHOR: unary
        let (client, pending) = match decode(message)? {
            StoreRequest::UnsafeDestroyRange(request) => {
                let done = Box::pin(self.destroyer.destroy(request)).await;
                return Ok(encoded(StoreResponse::UnsafeDestroyRange(done)).into());
            }
            StoreRequest::RunTask(request) => {
                let done = self.backups.run_task(*request).await;
                return Ok(encoded(StoreResponse::RunTask(done)).into());
            }
            StoreRequest::PollFeed(request) => {
                return Ok(encoded(Box::pin(self.feed.poll(request)).await?).into());
            }
            request => (FromClientGo::of(&request), self.handler.execute(request)),
        };
        let (response, held) = pending.await?;
        Ok(tie(encoded(client.adapt(response)?), held))
        // ANCHOR_END: unary
    }
}

/// The handling of a unary call.
enum Unary {
    Served(Decode),
    Recover,
    /// The encoded response to a call that is not implemented.
    Unsupported(Vec<u8>),
}

impl Unary {
    fn at(path: &str) -> Option<Self> {
        let served = decoder(path).map(Self::Served);
        served
            .or_else(|| (path == Recovery::PATH).then_some(Self::Recover))
            .or_else(|| unsupported::unary_response(path).map(Self::Unsupported))
    }
}

type Decode = fn(Bytes) -> Result<StoreRequest, Status>;

fn decode<T: Message + Default + Into<StoreRequest>>(
    message: Bytes,
) -> Result<StoreRequest, Status> {
    super::decode::<T>(message).map(T::into)
}

/// Returns the request decoder of a supported unary call.
fn decoder(path: &str) -> Option<Decode> {
    let Some(method) = path.strip_prefix("/tikvpb.Tikv/") else {
        if path == "/feedpb.Feed/Poll" {
            return Some(decode::<feedpb::PollRequest>);
        }
        return Some(match path.strip_prefix("/yadkvpb.Operations/")? {
            "CheckRegion" => decode::<yadkvpb::CheckRegionRequest>,
            "Export" => decode::<yadkvpb::ExportRequest>,
            "Fence" => decode::<yadkvpb::FenceRequest>,
            "Ingest" => decode::<yadkvpb::IngestRequest>,
            "RunTask" => decode::<backuppb::TaskRequest>,
            _ => return None,
        });
    };
    Some(match method {
        "RawGet" => decode::<kv::RawGetRequest>,
        "RawBatchGet" => decode::<kv::RawBatchGetRequest>,
        "RawPut" => decode::<kv::RawPutRequest>,
        "RawBatchPut" => decode::<kv::RawBatchPutRequest>,
        "RawDelete" => decode::<kv::RawDeleteRequest>,
        "RawBatchDelete" => decode::<kv::RawBatchDeleteRequest>,
        "RawDeleteRange" => decode::<kv::RawDeleteRangeRequest>,
        "RawScan" => decode::<kv::RawScanRequest>,
        "RawBatchScan" => decode::<kv::RawBatchScanRequest>,
        "RawGetKeyTTL" => decode::<kv::RawGetKeyTtlRequest>,
        "RawCompareAndSwap" => decode::<kv::RawCasRequest>,
        "RawChecksum" => decode::<kv::RawChecksumRequest>,
        "SplitRegion" => decode::<kv::SplitRegionRequest>,
        "KvScanLock" => decode::<kv::ScanLockRequest>,
        "MvccGetByKey" => decode::<kv::MvccGetByKeyRequest>,
        "MvccGetByStartTs" => decode::<kv::MvccGetByStartTsRequest>,
        "KvGet" => decode::<kv::GetRequest>,
        "KvBatchGet" => decode::<kv::BatchGetRequest>,
        "KvScan" => decode::<kv::ScanRequest>,
        "KvPrewrite" => decode::<kv::PrewriteRequest>,
        "KvCommit" => decode::<kv::CommitRequest>,
        "KvCleanup" => decode::<kv::CleanupRequest>,
        "KvBatchRollback" => decode::<kv::BatchRollbackRequest>,
        "KvResolveLock" => decode::<kv::ResolveLockRequest>,
        "KvDeleteRange" => decode::<kv::DeleteRangeRequest>,
        "KvPessimisticLock" => decode::<kv::PessimisticLockRequest>,
        "KVPessimisticRollback" => decode::<kv::PessimisticRollbackRequest>,
        "KvCheckTxnStatus" => decode::<kv::CheckTxnStatusRequest>,
        "KvCheckSecondaryLocks" => decode::<kv::CheckSecondaryLocksRequest>,
        "KvTxnHeartBeat" => decode::<kv::TxnHeartBeatRequest>,
        "UnsafeDestroyRange" => decode::<kv::UnsafeDestroyRangeRequest>,
        "GetStoreSafeTS" => decode::<kv::StoreSafeTsRequest>,
        "GetHealthFeedback" => decode::<kv::GetHealthFeedbackRequest>,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The compiler cannot check the method names.
    #[test]
    fn each_call_of_the_protocol_becomes_the_request_of_its_name() {
        let protocol = include_str!("../../../../proto/proto/tikvpb.proto");
        let methods = protocol.lines().filter_map(|line| {
            let (method, _) = line.trim().strip_prefix("rpc ")?.split_once('(')?;
            Some(method)
        });
        let mut others = Vec::new();
        for method in methods {
            let path = format!("/tikvpb.Tikv/{method}");
            match decoder(&path).map(|decode| decode(Bytes::new())) {
                Some(request) => {
                    let name = request.expect("all fields may be absent").name();
                    assert!(name.eq_ignore_ascii_case(method), "{method} is {name}");
                }
                None if path == BATCH_COMMANDS || unsupported::unary_response(&path).is_some() => {}
                None => others.push(method),
            }
        }
        let unserved = "PhysicalScanLock ReadIndex";
        assert_eq!(others.join(" "), unserved);
    }
}
