//! Converts `Fence` and `Ingest` requests to Raft log operations.

use crate::mvcc::keys;
use crate::raw::keys::KeySpace;
use crate::region::fence::data_kind;
use crate::request::read_result::Invalid;
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{DataKind, FenceAction, FenceRequest, Ingest, IngestRequest};

pub fn fence(request: FenceRequest) -> Result<Operation, Invalid> {
    let fence = request.fence.unwrap_or_default();
    if FenceAction::try_from(fence.action).is_err() || DataKind::try_from(fence.kind).is_err() {
        return Err(Invalid("unknown fence action: upgrade the stores".into()));
    }
    if fence.token == 0 {
        return Err(Invalid("a fence needs a timestamp as its token".into()));
    }
    Ok(Operation::Fence(Box::new(fence)))
}

pub fn ingest(request: IngestRequest, context: &Context) -> Result<Operation, Invalid> {
    let raw = KeySpace::of(context, "")?;
    if request.txn && request.start_ts == 0 {
        return Err(Invalid("transactional rows need a timestamp".into()));
    }
    let mut rows = request.rows;
    for row in &mut rows {
        row.key = if request.txn {
            keys::writable(Some(context), &row.key)?
        } else {
            raw.stored(&row.key)?
        };
    }
    Ok(Operation::Ingest(Ingest {
        token: request.token,
        kind: data_kind(request.txn, context).into(),
        start_ts: request.start_ts,
        overwrites: request.overwrites,
        rows,
    }))
}
