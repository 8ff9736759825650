//! The request and response types that all layers share.
//!
//! A request fails in one of three ways. A [`region_error`] makes the client refresh its route or
//! back off. An [`Invalid`](read_result::Invalid) request gets a message that the client reports. A
//! transaction can also get a per-key error ([`crate::mvcc::errors`]).

pub mod read_result;
pub mod region_error;
pub mod responder;

use responder::Kind;
use std::sync::LazyLock;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::kvrpcpb::Context;

/// Stands in for a missing context, so that the ordinary checks report what is missing.
pub(crate) static NO_CONTEXT: LazyLock<Context> = LazyLock::new(Context::default);

/// The kind and context of a request that is routed to a region; `None` for the others.
pub fn describe(request: &StoreRequest) -> Option<(Kind, &Context)> {
    macro_rules! routed {
        ($($name:ident),*) => {
            match request {
                $(StoreRequest::$name(request) => (Kind::$name, request.context.as_deref()),)*
                StoreRequest::UnsafeDestroyRange(_)
                | StoreRequest::RunTask(_)
                | StoreRequest::Recover(_)
                | StoreRequest::PollFeed(_)
                | StoreRequest::GetStoreSafeTs(_)
                | StoreRequest::GetHealthFeedback(_) => return None,
            }
        };
    }
    let (kind, context) = routed!(
        RawGet,
        RawBatchGet,
        RawPut,
        RawBatchPut,
        RawDelete,
        RawBatchDelete,
        RawDeleteRange,
        RawScan,
        RawBatchScan,
        RawGetKeyTtl,
        RawCompareAndSwap,
        RawChecksum,
        KvGet,
        KvBatchGet,
        KvScan,
        KvScanLock,
        MvccGetByKey,
        MvccGetByStartTs,
        KvPrewrite,
        KvCommit,
        KvBatchRollback,
        KvCleanup,
        KvCheckTxnStatus,
        KvCheckSecondaryLocks,
        KvResolveLock,
        KvTxnHeartBeat,
        KvDeleteRange,
        KvPessimisticLock,
        KvPessimisticRollback,
        SplitRegion,
        CheckRegion,
        Sweep,
        Export,
        Fence,
        Ingest
    );
    Some((kind, context.unwrap_or(&NO_CONTEXT)))
}

/// Takes the context out of a write; `None` for everything else.
pub(crate) fn take_context(request: &mut StoreRequest) -> Option<Box<Context>> {
    macro_rules! take {
        ($($name:ident),*) => {
            match request {
                $(StoreRequest::$name(request) => request.context.take(),)*
                _ => return None,
            }
        };
    }
    let context = take!(
        RawPut,
        RawBatchPut,
        RawDelete,
        RawBatchDelete,
        RawDeleteRange,
        RawCompareAndSwap,
        KvPrewrite,
        KvCommit,
        KvBatchRollback,
        KvCleanup,
        KvCheckTxnStatus,
        KvCheckSecondaryLocks,
        KvResolveLock,
        KvTxnHeartBeat,
        KvDeleteRange,
        KvPessimisticLock,
        KvPessimisticRollback,
        Sweep,
        Fence,
        Ingest
    );
    Some(context.unwrap_or_default())
}
