//! The request and response types that all layers share.
//!
//! A request fails in one of three ways. A [`region_error`] makes the client refresh its route or
//! back off. An [`Invalid`](read_result::Invalid) request gets a message that the client reports. A
//! transaction can also get a per-key error ([`crate::mvcc::errors`]).

pub(crate) mod prefetch;
pub mod read_result;
pub mod region_error;
pub mod responder;
pub mod stage;
pub mod tenant;
pub mod urgency;

use responder::Kind;
use std::sync::LazyLock;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::kvrpcpb::Context;

/// Stands in for a missing context, so that the ordinary checks report what is missing.
pub(crate) static NO_CONTEXT: LazyLock<Context> = LazyLock::new(Context::default);

/// Returns whether a request asks to be served although its disk or its keyspace is full, because it makes room.
pub fn may_use_reserve(request: &StoreRequest) -> bool {
    let StoreRequest::KvPrewrite(prewrite) = request else {
        return false;
    };
    let context = prewrite.context.as_deref();
    context.is_some_and(|context| {
        context.disk_full_opt() != yadkv_proto::kvrpcpb::DiskFullOpt::NotAllowedOnFull
    })
}

/// The kind and context of a request that is routed to a region; `None` for the others.
pub fn describe(request: &StoreRequest) -> Option<(Kind, &Context)> {
    let (kind, context) = responder::kind_and_context(request)?;
    Some((kind, context.unwrap_or(&NO_CONTEXT)))
}

/// Takes the context out of a write; `None` for everything else.
pub(crate) fn take_context(request: &mut StoreRequest) -> Option<Box<Context>> {
    let context = responder::context_of_write(request)?.take();
    Some(context.unwrap_or_default())
}
