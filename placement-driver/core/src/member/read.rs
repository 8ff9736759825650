//! Executes read-only calls against the services, and passes them through the read queue.

use super::leader::{Leader, Services};
use crate::error::RequestError;
use crate::replica::read::Read;
use crate::replica::write::Callback;
use crate::schedule::View;
use crate::schedule::dry_run::DryRun;
use crate::service::access;
use crate::service::admin::dry_run;
use crate::service::call::{Call, ReadResponse};
use crate::service::context::Context;
use crate::service::query::overview::{self, Imbalance, Overview, RuleOverview};
use crate::service::query::{self, backups};
use yadkv_consensus::{ReadReady, ReadToken};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::tenant;

const NOT_A_READ: RequestError =
    RequestError::Unavailable("the leader cannot serve this request as a read");

/// Executes a read and holds its response for the lease check of the next round.
pub(super) fn hold(leader: &mut Leader<'_>, call: Call) {
    match execute(leader, &call) {
        Some(response) => leader.state.reads.hold(call, response),
        None => call.reject(NOT_A_READ),
    }
}

/// Executes and answers the reads whose read index is confirmed and applied.
pub(super) fn on_read_index(leader: &mut Leader<'_>, ready: Vec<ReadReady>, lost: &[ReadToken]) {
    let applied = leader.replica.cluster().applied().0;
    for call in leader.state.reads.advance(ready, lost, applied) {
        match execute(leader, &call) {
            Some(response) => call.respond(response),
            None => call.reject(NOT_A_READ),
        }
    }
}

fn execute(leader: &mut Leader<'_>, call: &Call) -> Option<ReadResponse> {
    let (services, ctx) = &leader.services();
    let scheduler = &services.scheduler;
    Some(match call {
        Call::Pd(PdRequest::GetMetadata(request), _) => {
            let mut response = backups::metadata(&ctx.query(), request);
            response.wall_ms = ctx.replica.clock().median_wall_ms();
            if tenant::of_request(request.header.as_ref()).is_some() {
                response.quotas = ctx.cluster.policy().quotas.clone();
                response.usage = services.quotas.totals();
            }
            if let Some(size) = scheduler.smallest_split_size() {
                response.split_bytes = size.bytes;
                response.split_keys = size.keys;
            }
            ReadResponse::Pd(Box::new(PdResponse::GetMetadata(response)))
        }
        Call::Pd(PdRequest::GetJobs(request), _) => {
            let response = backups::jobs(&ctx.query(), request);
            ReadResponse::Pd(Box::new(PdResponse::GetJobs(response)))
        }
        Call::Pd(PdRequest::SyncMetadata(request), _) => {
            let mut response = query::stores::sync_metadata(&ctx.query(), request);
            response.usage = services.quotas.usage_for(query::sender(&request.header));
            ReadResponse::Pd(Box::new(PdResponse::SyncMetadata(response)))
        }
        Call::Pd(PdRequest::GetAccess(_), _) => ReadResponse::Pd(Box::new(PdResponse::GetAccess(
            access::get(ctx, &services.quotas),
        ))),
        Call::Pd(request, _) => ReadResponse::Pd(Box::new(query::read(&ctx.query(), request)?)),
        Call::Admin(..) | Call::Tune(..) => return None,
        Call::Explain(id, _) => ReadResponse::Explanation(Box::new(scheduler.explain(ctx, *id))),
        Call::DryRun(run, _) => ReadResponse::DryRun(Box::new(dry_run::advance(
            ctx,
            scheduler,
            DryRun::clone(run),
        ))),
        Call::Regions(from, _) => {
            let page = |view: Option<&View<'_>>| {
                overview::regions(&ctx.query(), scheduler.projected(), view, from)
            };
            ReadResponse::Regions(if ctx.cluster.rules().is_empty() {
                page(None)
            } else {
                scheduler.with_view(ctx, |view| page(Some(view)))
            })
        }
        Call::Overview(_) => ReadResponse::Overview(Box::new(cluster_overview(ctx, services))),
    })
}

fn cluster_overview(ctx: &Context<'_>, services: &Services) -> Overview {
    let scheduler = &services.scheduler;
    let (stores, imbalance) = scheduler.with_view(ctx, |view| {
        let stores = overview::stores(&ctx.query(), view, |id| scheduler.drain_start(id));
        (stores, Imbalance::of(view))
    });
    let rules = ctx.cluster.rules().values();
    let operators = scheduler.operators();
    Overview {
        gc: services.gc.overview(ctx),
        backup: backups::overview(&ctx.query()),
        fronts: services.fronts.overview(ctx),
        cluster_id: ctx.cluster.id().unwrap_or_default(),
        leader: ctx.config.member,
        members: ctx.config.members.clone(),
        stores,
        imbalance,
        rebalance: scheduler.rebalance(),
        waits: services.deadlocks.longest(ctx.now.moment),
        deadlocks: services.deadlocks.deadlocks(ctx.now.moment),
        rules: rules.cloned().map(RuleOverview::new).collect(),
        stuck: scheduler.stuck().clone(),
        region_count: ctx.cluster.regions().len(),
        regions: Vec::new(),
        replicas: ctx.config.schedule.replicas,
        levels: ctx.config.schedule.levels.clone(),
        operators: operators
            .running()
            .chain(operators.finished())
            .cloned()
            .collect(),
        finished: operators.counts(),
        tuning: ctx.cluster.tuning().clone(),
        wall_ms: ctx.now.wall_ms,
        tso_bound_ms: ctx.cluster.tso_bound_ms(),
        v1_owner: ctx.cluster.v1_owner(),
    }
}
