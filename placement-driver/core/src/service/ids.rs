//! The `AllocID` request, served from the leader's id allocator.

use super::call::{Call, Reply};
use super::context::Context;
use super::query::header;
use crate::cluster::id_allocator;
use crate::error::RequestError;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::time::Moment;
use yadkv_proto::{pdpb, tenant};

/// The number of a tenant's latest allocations from which it can create jobs.
const REMEMBERED_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct IdService {
    /// The latest allocations of each tenant that has a grant, oldest first.
    of_tenants: BTreeMap<String, VecDeque<Range<u64>>>,
}

impl IdService {
    /// Handles `AllocID`. The response has the first of `count` consecutive ids.
    pub(crate) fn alloc_id(
        &mut self,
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
        let Some(ids) = allocate(ctx, count) else {
            ctx.reserve_ids(count);
            return ctx
                .parked
                .park(Call::Pd(PdRequest::AllocId(request), reply), deadline);
        };
        let tenant = tenant::of_request(request.header.as_ref());
        if let Some(tenant) = tenant.filter(|name| ctx.cluster.rights(name).has_data()) {
            let latest = self.of_tenants.entry(tenant.to_owned()).or_default();
            if latest.len() >= REMEMBERED_MAX {
                latest.pop_front();
            }
            latest.push_back(ids.clone());
        }
        let response = pdpb::AllocIdResponse {
            header: header(ctx.cluster_id()),
            id: ids.start,
            count: count as u32,
        };
        reply(Ok(PdResponse::AllocId(response)));
    }

    /// Returns whether a caller may create a job with this id. A tenant could otherwise take the id that an
    /// admin has just been given, or is about to get.
    pub(crate) fn may_use(&self, ctx: &Context<'_>, tenant: Option<&str>, id: u64) -> bool {
        let Some(tenant) = tenant else {
            return ctx.ids.is_used(id);
        };
        let mut latest = self.of_tenants.get(tenant).into_iter().flatten();
        // The leader may have changed between the tenant's two calls.
        ctx.ids.is_of_earlier_term(id) || latest.any(|ids| ids.contains(&id))
    }
}

/// Allocates ids, and skips those of the jobs that 0.3 has accepted with a future id.
fn allocate(ctx: &mut Context<'_>, count: u64) -> Option<Range<u64>> {
    loop {
        let ids = ctx.ids.allocate(count)?;
        if ctx.cluster.jobs().get(ids.start).is_none() {
            return Some(ids);
        }
    }
}
