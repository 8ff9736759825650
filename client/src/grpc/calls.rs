//! Chooses between the `BatchCommands` stream and a unary call for each store request.

use super::call_error;
use super::connection::Connection;
use crate::runtime::CallError;
use tonic::Code;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::grpc::call_store;
use yadkv_proto::overload;
use yadkv_proto::tikvpb::batch_commands_request::request::Cmd as Command;
use yadkv_proto::tikvpb::batch_commands_response::response::Cmd as Answer;

macro_rules! framed {
    ($($request:ident => $command:ident),* $(,)?) => {
        /// Converts a request to a stream command, or returns it if it needs a unary call.
        pub(super) fn framed(request: StoreRequest) -> Result<Command, Box<StoreRequest>> {
            match request {
                $(StoreRequest::$request(request) => Ok(Command::$command(request)),)*
                StoreRequest::KvPrewrite(request) => Ok(Command::Prewrite(*request)),
                other => Err(Box::new(other)),
            }
        }

        /// Returns the response with which an overloaded store would refuse a command.
        pub(super) fn refusal(command: &Command) -> Result<StoreResponse, CallError> {
            let reason = "the request has waited too long for the connection";
            let mut response = match command {
                $(Command::$command(_) => StoreResponse::$request(Default::default()),)*
                Command::Prewrite(_) => StoreResponse::KvPrewrite(Default::default()),
                _ => return Err(CallError::NotSent(reason.into())),
            };
            response.set_region_error(overload::error(reason));
            Ok(response)
        }

        /// Converts a stream response. Returns `None` for a type that the SDK never requests.
        pub(super) fn unframed(answer: Answer) -> Option<StoreResponse> {
            match answer {
                $(Answer::$command(response) => Some(StoreResponse::$request(response)),)*
                Answer::Prewrite(response) => Some(StoreResponse::KvPrewrite(response)),
                _ => None,
            }
        }
    };
}

framed!(
    RawGet => RawGet,
    RawBatchGet => RawBatchGet,
    RawPut => RawPut,
    RawBatchPut => RawBatchPut,
    RawDelete => RawDelete,
    RawBatchDelete => RawBatchDelete,
    RawDeleteRange => RawDeleteRange,
    RawScan => RawScan,
    RawBatchScan => RawBatchScan,
    KvScanLock => ScanLock,
    KvGet => Get,
    KvBatchGet => BatchGet,
    KvScan => Scan,
    KvCommit => Commit,
    KvCleanup => Cleanup,
    KvBatchRollback => BatchRollback,
    KvResolveLock => ResolveLock,
    KvDeleteRange => DeleteRange,
    KvCheckTxnStatus => CheckTxnStatus,
    KvCheckSecondaryLocks => CheckSecondaryLocks,
    KvTxnHeartBeat => TxnHeartBeat,
    KvPessimisticLock => PessimisticLock,
    KvPessimisticRollback => PessimisticRollback,
    GetHealthFeedback => GetHealthFeedback,
);

pub(super) async fn unary(
    connection: &Connection,
    request: StoreRequest,
) -> Result<StoreResponse, CallError> {
    let (channel, generation) = connection.channel().await?;
    let result = call_store(channel, request).await;
    result.map_err(|status| {
        if status.code() == Code::Unavailable {
            connection.mark_broken(generation);
        }
        call_error(connection, &status)
    })
}
