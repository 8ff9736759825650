//! Maps gRPC paths to handlers. Unknown paths fail with `UNIMPLEMENTED`.

use super::client_go::FromClientGo;
use super::destroy_range::Destroyer;
use super::response_budget::tie;
use super::{RequestHandler, batch, unsupported};
use crate::access::Denial;
use crate::backup::Backups;
use crate::clock;
use crate::feed::FeedHandle;
use crate::grpc::messages::{LargeMessageGate, framed};
use crate::grpc::{self, Call};
use crate::recovery::RecoveryService;
use bytes::Bytes;
use prost::Message;
use std::time::Duration;
use tonic::Status;
use tonic::service::Routes;
use yadkv_access_server::Principal;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::feedpb;
use yadkv_proto::{backuppb, kvrpcpb as kv, yadkvpb};
use yadkv_storage_core::request::responder::Kind;

const BATCH_COMMANDS: &str = "/tikvpb.Tikv/BatchCommands";

/// The service of one connection. Cheap to clone.
#[derive(Clone)]
pub struct Service {
    pub principal: Principal,
    pub handler: RequestHandler,
    pub destroyer: Destroyer,
    pub backups: Backups,
    pub recovery: RecoveryService,
    pub feed: FeedHandle,
    pub gate: LargeMessageGate,
    /// The health, snapshot and watch services.
    pub others: Routes,
}

impl grpc::Service for Service {
    fn accept(&self, mut call: Call) -> Option<impl Future<Output = ()> + Send> {
        if let Some(method) = Unary::at(call.path()) {
            let timeout = call.timeout();
            let serve = move |message| self.serve_unary(method, message, timeout);
            return Some(call.unary(&self.gate, serve));
        }
        if call.path() == BATCH_COMMANDS {
            let (messages, sending) = call.stream(&self.gate)?;
            batch::serve(
                self.handler.clone(),
                self.principal.clone(),
                messages,
                sending,
            );
        } else {
            call.attach(self.principal.clone());
            call.route(self.others.clone());
        }
        None
    }
}

impl Service {
    async fn serve_unary(
        &self,
        method: Unary,
        message: Bytes,
        timeout: Option<Duration>,
    ) -> Result<Bytes, Status> {
        let decode = match method {
            Unary::Served(decode) => decode,
            Unary::Recover => return Box::pin(self.recovery.serve(&self.principal, message)).await,
            Unary::Unsupported(response) => {
                return Ok(framed(response.len(), |bytes| bytes.extend(&response)).into());
            }
        };
        super::field_limit::check_request(&message)?;
        let encoded = |response: StoreResponse| {
            framed(response.encoded_len(), |bytes| response.encode(bytes))
        };
        // ANCHOR: unary
        let (client, pending) = match decode(message)? {
            StoreRequest::UnsafeDestroyRange(request) => {
                let done = Box::pin(self.destroy_range(request)).await;
                return Ok(encoded(StoreResponse::UnsafeDestroyRange(done)).into());
            }
            StoreRequest::RunTask(request) => {
                let done = self.backups.run_task(*request).await;
                return Ok(encoded(StoreResponse::RunTask(done)).into());
            }
            StoreRequest::SplitRegion(request) => {
                return Ok(encoded(Box::pin(self.split_region(request)).await?).into());
            }
            StoreRequest::PollFeed(request) => {
                let response = Box::pin(self.poll_feed(request)).await?;
                return Ok(
                    framed(response.len(), |bytes| bytes.extend_from_slice(&response)).into(),
                );
            }
            request => {
                let caller = self.handler.access.client(&self.principal);
                (
                    FromClientGo::of(&request),
                    self.handler.execute(Some(&caller), request, timeout),
                )
            }
        };
        let (response, held) = pending.await?;
        Ok(tie(encoded(client.adapt(response)?), held))
        // ANCHOR_END: unary
    }

    /// Authorizes a request that the handler does not run.
    fn screen(&self, mut request: StoreRequest) -> Result<(), Denial> {
        let access = &self.handler.access;
        access
            .screen(
                &access.client(&self.principal),
                &mut request,
                clock::moment(),
            )
            .map(drop)
    }

    /// The store deletes the range as a node, so the caller is authorized first.
    async fn destroy_range(
        &self,
        request: kv::UnsafeDestroyRangeRequest,
    ) -> kv::UnsafeDestroyRangeResponse {
        if let Err(denial) = self.screen(request.clone().into()) {
            return kv::UnsafeDestroyRangeResponse {
                error: denial.into_region_error().message,
                region_error: None,
            };
        }
        let arguments = format!("from {:?} to {:?}", request.start_key, request.end_key);
        let describe = |done: &kv::UnsafeDestroyRangeResponse| {
            if done.error.is_empty() {
                "ok".into()
            } else {
                done.error.clone()
            }
        };
        let gate = &self.handler.access.gate;
        gate.audited(
            &self.principal,
            ("UnsafeDestroyRange", &arguments),
            self.destroyer.destroy(request),
            describe,
        )
        .await
    }

    async fn split_region(&self, request: kv::SplitRegionRequest) -> Result<StoreResponse, Status> {
        let arguments = format!(
            "region {}",
            request
                .context
                .as_ref()
                .map_or(0, |context| context.region_id)
        );
        let access = &self.handler.access;
        let request = StoreRequest::from(request);
        if let Err(denial) = self.screen(request.clone()) {
            return Ok(Kind::SplitRegion.rejected(denial.into_region_error()));
        }
        let split = async {
            let client = FromClientGo::of(&request);
            let caller = access.client(&self.principal);
            client.adapt(self.handler.execute(Some(&caller), request, None).await?.0)
        };
        let describe = |result: &Result<StoreResponse, Status>| match result {
            Ok(StoreResponse::SplitRegion(split)) if !split.regions.is_empty() => "ok".into(),
            _ => "failed".into(),
        };
        access
            .gate
            .audited(
                &self.principal,
                ("SplitRegion", &arguments),
                split,
                describe,
            )
            .await
    }

    async fn poll_feed(&self, request: feedpb::PollRequest) -> Result<Bytes, Status> {
        let session = self.handler.access.session_id(&self.principal, &request);
        let poll = feedpb::PollRequest {
            session,
            ..request.clone()
        };
        self.screen(request.clone().into())
            .map_err(Denial::into_status)?;
        let tenant = self.handler.access.gate.session(&self.principal).tenant();
        let response = self.feed.poll(poll, tenant).await?;
        // A poll waits for changes, and the policy may have changed meanwhile.
        self.screen(request.into()).map_err(Denial::into_status)?;
        Ok(response)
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
            .or_else(|| (path == RecoveryService::PATH).then_some(Self::Recover))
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
            "Witness" => decode::<yadkv_proto::recoverypb::WitnessRequest>,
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
