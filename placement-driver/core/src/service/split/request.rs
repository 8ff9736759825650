//! `SplitRegions` and `SplitAndScatterRegions`, with which clients pre-split a range.
//!
//! PD repeatedly asks the region leaders to split until every key is a boundary or [`TIMEOUT`] has
//! passed. The response gives the finished percentage, and the client can retry for the rest.
//! Scattering also waits for the new regions to report their leaders.

use super::scatter::scatter_regions;
use crate::error::RequestError;
use crate::service::call::Reply;
use crate::service::context::Context;
use crate::service::query::header;
use crate::service::scheduler::Scheduler;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::api::{CUTS_MAX, PdResponse};
use yadkv_proto::id::RegionId;
use yadkv_proto::pdpb::{RequestHeader, SplitAndScatterRegionsResponse, SplitRegionsResponse};
use yadkv_proto::time::Moment;
use yadkv_proto::{codec, tenant};

const KEYS_MAX: usize = 4096;

/// The limit on waiting requests, each of which is examined after every map change.
const CALLS_MAX: usize = 64;

/// The part of those that one tenant may have.
const TENANT_CALLS_MAX: usize = 8;

/// Shorter than the timeout of a follower that forwards the request.
const TIMEOUT: Duration = Duration::from_millis(1200);

/// About the duration of an election or another region change.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// What a caller asks for.
pub(crate) struct Split {
    keys: Vec<Bytes>,
    scatters: bool,
    tenant: Option<String>,
}

impl Split {
    pub(crate) fn new(header: Option<&RequestHeader>, keys: Vec<Bytes>) -> Self {
        Self {
            keys,
            scatters: false,
            tenant: tenant::of_request(header).map(str::to_owned),
        }
    }

    pub(crate) fn and_scatter(self) -> Self {
        Self {
            scatters: true,
            ..self
        }
    }
}

/// A request that waits for its splits.
struct SplitRequest {
    tenant: Option<String>,
    keys: Vec<Bytes>,
    deadline: Moment,
    /// The time at which the region leaders are asked again.
    next: Moment,
    scatters: bool,
    reply: Reply,
}

#[derive(Default)]
pub(crate) struct SplitRequests {
    waiting: Vec<SplitRequest>,
}

impl SplitRequests {
    /// Starts a split request.
    pub(crate) fn start(
        &mut self,
        ctx: &mut Context<'_>,
        scheduler: &mut Scheduler,
        split: Split,
        reply: Reply,
    ) {
        let Split {
            mut keys,
            scatters,
            tenant,
        } = split;
        keys.sort();
        keys.dedup();
        let is_boundary = |key: &Bytes| !key.is_empty() && codec::is_legal_border(key);
        if !(1..=KEYS_MAX).contains(&keys.len()) || !keys.iter().all(is_boundary) {
            let reason = format!("specify 1 to {KEYS_MAX} valid split keys");
            return reply(Err(RequestError::Invalid(reason)));
        }
        if !ctx.cluster.is_bootstrapped() {
            let reason = "there are no regions yet: retry once the stores have joined";
            return reply(Err(RequestError::Unavailable(reason)));
        }
        let own = self
            .waiting
            .iter()
            .filter(|one| tenant.is_some() && one.tenant == tenant);
        if self.waiting.len() >= CALLS_MAX || own.count() >= TENANT_CALLS_MAX {
            let reason = "too many split requests are in progress: retry later";
            return reply(Err(RequestError::Unavailable(reason)));
        }
        self.waiting.push(SplitRequest {
            tenant,
            keys,
            deadline: ctx.now.moment.after(TIMEOUT),
            next: ctx.now.moment,
            scatters,
            reply,
        });
        self.advance(ctx, scheduler);
    }

    /// Responds to finished and expired requests, and repeats the split instructions of the others.
    pub(crate) fn advance(&mut self, ctx: &mut Context<'_>, scheduler: &mut Scheduler) {
        if self.waiting.is_empty() {
            return;
        }
        let mut ended = Vec::new();
        for mut request in std::mem::take(&mut self.waiting) {
            let map = ctx.cluster.regions();
            let holder = |key: &Bytes| map.by_key(key).filter(|region| region.start_key != key);
            let mut missing: BTreeMap<RegionId, Vec<Bytes>> = BTreeMap::new();
            for key in &request.keys {
                if let Some(region) = holder(key) {
                    missing
                        .entry(RegionId(region.id))
                        .or_default()
                        .push(key.clone());
                }
            }
            let has_leader = |key: &Bytes| {
                let part = map.by_key(key);
                part.is_some_and(|part| {
                    let reports = &ctx.reports;
                    reports.region(RegionId(part.id)).is_some()
                        && reports.unhealthy_peers(part).is_empty()
                })
            };
            let is_done =
                missing.is_empty() && (!request.scatters || request.keys.iter().all(has_leader));
            if is_done || ctx.now.moment >= request.deadline {
                let left = missing.values().map(Vec::len).sum::<usize>();
                ended.push((request, left));
                continue;
            }
            if ctx.now.moment >= request.next {
                request.next = ctx.now.moment.after(RETRY_INTERVAL);
                for (id, mut keys) in missing {
                    keys.truncate(CUTS_MAX);
                    if let Some(region) = map.by_id(id) {
                        scheduler.controller().request_split(ctx, region, keys);
                    }
                }
            }
            self.waiting.push(request);
        }
        for (request, left) in ended {
            respond(ctx, scheduler, request, left);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn reject_all(self, error: &RequestError) {
        for request in self.waiting {
            (request.reply)(Err(error.clone()));
        }
    }
}

fn respond(ctx: &mut Context<'_>, scheduler: &mut Scheduler, request: SplitRequest, left: usize) {
    let map = ctx.cluster.regions();
    let parts = request.keys.iter().filter_map(|key| map.by_key(key));
    let mut regions_id: Vec<u64> = parts.map(|region| region.id).collect();
    regions_id.dedup();
    let all = request.keys.len();
    let finished = ((all - left) * 100 / all) as u64;
    let header = header(ctx.cluster_id());
    let response = if request.scatters {
        let later = scatter_regions(ctx, scheduler, &regions_id);
        let scattered = (all - left).saturating_sub(later) * 100 / all;
        PdResponse::SplitAndScatterRegions(SplitAndScatterRegionsResponse {
            header,
            split_finished_percentage: finished,
            scatter_finished_percentage: scattered as u64,
            regions_id,
        })
    } else {
        PdResponse::SplitRegions(SplitRegionsResponse {
            header,
            finished_percentage: finished,
            regions_id,
        })
    };
    (request.reply)(Ok(response));
}
