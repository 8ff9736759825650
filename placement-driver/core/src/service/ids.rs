//! The `AllocID` request, served from the leader's id allocator.

use super::call::{Call, Reply};
use super::context::Context;
use super::query::header;
use crate::cluster::id_allocator;
use crate::error::RequestError;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::pdpb;
use yadkv_proto::time::Moment;

/// Handles `AllocID`. The response has the first of `count` consecutive ids.
pub(crate) fn alloc_id(
    ctx: &mut Context<'_>,
    request: pdpb::AllocIdRequest,
    reply: Reply,
    deadline: Moment,
) {
    let count = u64::from(request.count.max(1));
    if count > id_allocator::COUNT_MAX {
        return reply(Err(RequestError::Invalid(format!(
            "{count} ids requested, but the limit is {}",
            id_allocator::COUNT_MAX
        ))));
    }
    let header = header(ctx.cluster_id());
    let Some(ids) = ctx.ids.allocate(count) else {
        ctx.reserve_ids(count);
        return ctx
            .parked
            .park(Call::Pd(PdRequest::AllocId(request), reply), deadline);
    };
    let response = pdpb::AllocIdResponse {
        header,
        id: ids.start,
        count: count as u32,
    };
    reply(Ok(PdResponse::AllocId(response)));
}
