//! Responses to the calls of TiKV that the store does not implement.
//!
//! Each has the type that its client expects, with an error that the client reports. client-go
//! panics on a response of another type, and retries a gRPC error until its deadline.

use prost::Message;
use yadkv_proto::kvrpcpb as kv;
use yadkv_proto::tikvpb::BatchCommandsEmptyResponse;
use yadkv_proto::tikvpb::batch_commands_request::request::Cmd as Request;
use yadkv_proto::tikvpb::batch_commands_response::response::Cmd as Response;
use yadkv_storage_core::mvcc::errors::abort;

const PIPELINED: &str = "pipelined transactions are not supported: use an ordinary transaction";
const FLASHBACK: &str = "flashback is not supported";

/// The response to a `BatchCommands` command that the core does not serve. Without one, the client
/// fails that command alone.
pub(super) fn batch_response(command: Request) -> Option<Response> {
    Some(match command {
        Request::Empty(ping) => Response::Empty(BatchCommandsEmptyResponse {
            test_id: ping.test_id,
        }),
        // The request only fills a cache in TiKV.
        Request::BroadcastTxnStatus(_) => Response::BroadcastTxnStatus(Default::default()),
        Request::Flush(_) => Response::Flush(flush()),
        Request::BufferBatchGet(_) => Response::BufferBatchGet(buffer_batch_get()),
        Request::Gc(_) => Response::Gc(gc()),
        Request::RawCoprocessor(_) => Response::RawCoprocessor(raw_coprocessor()),
        Request::Import(_) => Response::Import(kv::ImportResponse {
            error: "import is not supported: use a transaction".into(),
            ..Default::default()
        }),
        Request::FlashbackToVersion(_) => {
            Response::FlashbackToVersion(kv::FlashbackToVersionResponse {
                error: FLASHBACK.into(),
                ..Default::default()
            })
        }
        Request::PrepareFlashbackToVersion(_) => {
            Response::PrepareFlashbackToVersion(kv::PrepareFlashbackToVersionResponse {
                error: FLASHBACK.into(),
                ..Default::default()
            })
        }
        _ => return None,
    })
}

/// The encoded response to a unary call with this path. Calls without one end with `UNIMPLEMENTED`.
pub(super) fn unary_response(path: &str) -> Option<Vec<u8>> {
    Some(match path.strip_prefix("/tikvpb.Tikv/")? {
        "KvFlush" => flush().encode_to_vec(),
        "KvBufferBatchGet" => buffer_batch_get().encode_to_vec(),
        "KvGC" => gc().encode_to_vec(),
        "RawCoprocessor" => raw_coprocessor().encode_to_vec(),
        _ => return None,
    })
}

fn flush() -> kv::FlushResponse {
    kv::FlushResponse {
        errors: vec![abort(PIPELINED)],
        ..Default::default()
    }
}

fn buffer_batch_get() -> kv::BufferBatchGetResponse {
    kv::BufferBatchGetResponse {
        error: Some(abort(PIPELINED).into()),
        ..Default::default()
    }
}

fn gc() -> kv::GcResponse {
    kv::GcResponse {
        error: Some(abort("KvGC is not supported: stores run GC by themselves").into()),
        ..Default::default()
    }
}

fn raw_coprocessor() -> kv::RawCoprocessorResponse {
    kv::RawCoprocessorResponse {
        error: "raw coprocessors are not supported".into(),
        ..Default::default()
    }
}
