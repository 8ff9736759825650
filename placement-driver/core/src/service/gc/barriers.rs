//! GC barriers, which hold the safe point back until they are deleted or expire.

use crate::cluster::{ApplyResult, CommandError};
use crate::error::RequestError;
use crate::replica::write::Callback;
use crate::schedule::is_nearly_full;
use crate::service::call::Reply;
use crate::service::completion::{BarrierReply, Completion};
use crate::service::context::Context;
use crate::service::query::gc::info;
use crate::service::query::{error, header};
use std::time::Duration;
use yadkv_proto::api::PdResponse;
use yadkv_proto::backuppb::Schedule;
use yadkv_proto::job::{HISTORY_BARRIER, SCHEDULE_BARRIER};
use yadkv_proto::pdpb::{
    DeleteGcBarrierResponse, ErrorType, RequestHeader, SetGcBarrierRequest, SetGcBarrierResponse,
    UpdateServiceGcSafePointRequest, UpdateServiceGcSafePointResponse,
};
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{DeleteBarrier, GcBarrier, SetBarrier};
use yadkv_proto::tenant;
use yadkv_proto::time::Now;
use yadkv_proto::ts::Ts;

const NAME_BYTES_MAX: usize = 256;

/// The distance that a barrier may lie in the future, for clients that derive its timestamp from their own clocks.
const BARRIER_AHEAD_MAX_MS: u64 = 60_000;

/// The age from which a store's last heartbeat says nothing about its disk.
const REPORT_AGE_MAX: Duration = Duration::from_secs(60);

/// The service id of TiDB's GC worker. It is not a reader, and a barrier for it would block GC
/// forever.
const TIDB_GC_WORKER: &[u8] = b"gc_worker";

/// Handles `UpdateServiceGCSafePoint`, the older API for barriers.
pub(crate) fn update_service_safe_point(
    ctx: &mut Context<'_>,
    request: UpdateServiceGcSafePointRequest,
    reply: Reply,
) {
    let name = String::from_utf8_lossy(&request.service_id).into_owned();
    if request.service_id == TIDB_GC_WORKER {
        return respond(ctx, BarrierReply::Service(request, reply), Ok(()));
    }
    let barrier = GcBarrier {
        name,
        ts: request.safe_point,
        expires_ms: expires_ms(request.ttl, ctx.now),
    };
    let header = request.header.clone();
    if request.ttl > 0 {
        set_barrier(ctx, header, barrier, |_| {
            BarrierReply::Service(request, reply)
        });
    } else {
        delete_barrier(ctx, &barrier.name, |_| {
            BarrierReply::Service(request, reply)
        });
    }
}

/// Handles `SetGCBarrier`.
pub(crate) fn set_gc_barrier(ctx: &mut Context<'_>, request: SetGcBarrierRequest, reply: Reply) {
    if request.ttl_seconds <= 0 || request.barrier_id.is_empty() || request.barrier_ts == 0 {
        let reason = "a GC barrier needs a name, a timestamp and a time to live";
        return reply(Err(RequestError::Invalid(reason.into())));
    }
    let barrier = GcBarrier {
        name: request.barrier_id,
        ts: request.barrier_ts,
        expires_ms: expires_ms(request.ttl_seconds, ctx.now),
    };
    set_barrier(ctx, request.header, barrier, |barrier| {
        BarrierReply::Set(barrier, reply)
    });
}

fn set_barrier(
    ctx: &mut Context<'_>,
    header: Option<RequestHeader>,
    barrier: GcBarrier,
    reply: impl FnOnce(GcBarrier) -> BarrierReply,
) {
    let reply = reply(barrier.clone());
    if barrier.name.len() > NAME_BYTES_MAX {
        let reason = format!("the name of a GC barrier has at most {NAME_BYTES_MAX} bytes");
        return reply.reject(RequestError::Invalid(reason));
    }
    // Capping it instead would stop GC at a timestamp that the client did not ask for.
    let latest_ms = ctx.now.wall_ms.max(ctx.cluster.tso_bound_ms());
    if Ts(barrier.ts).physical_ms() > latest_ms.saturating_add(BARRIER_AHEAD_MAX_MS) {
        let reason = format!(
            "GC barrier timestamp {} is in the future: use a timestamp that PD has issued",
            barrier.ts
        );
        return reply.reject(RequestError::Invalid(reason));
    }
    let set = Operation::SetBarrier(SetBarrier {
        barrier: Some(barrier),
        tenant: tenant::of_request(header.as_ref())
            .unwrap_or_default()
            .to_owned(),
    });
    ctx.propose(set, Completion::Barrier(reply));
}

/// Handles `DeleteGCBarrier`.
pub(crate) fn delete_gc_barrier(ctx: &mut Context<'_>, name: &str, reply: Reply) {
    delete_barrier(ctx, name, |barrier| BarrierReply::Deleted(barrier, reply));
}

fn delete_barrier(
    ctx: &mut Context<'_>,
    name: &str,
    reply: impl FnOnce(Option<GcBarrier>) -> BarrierReply,
) {
    let known = ctx.cluster.barriers().iter();
    let known = known.into_iter().find(|barrier| barrier.name == name);
    let Some(barrier) = known.cloned() else {
        return respond(ctx, reply(None), Ok(()));
    };
    let delete = Operation::DeleteBarrier(DeleteBarrier {
        barrier: Some(barrier.clone()),
    });
    ctx.propose(delete, Completion::Barrier(reply(Some(barrier))));
}

/// Deletes the barriers whose TTL has expired, those that no schedule needs any more, and those of backups that
/// keep history on a nearly full disk.
pub(crate) fn expire(ctx: &mut Context<'_>) {
    let mut over = Vec::new();
    for barrier in ctx.cluster.barriers() {
        let holds_history =
            barrier.name.starts_with(HISTORY_BARRIER) && Ts(barrier.ts) <= ctx.cluster.safe_point();
        if barrier.expires_ms <= ctx.now.wall_ms || has_lost_its_schedule(ctx, barrier) {
            over.push(barrier.clone());
        } else if holds_history && is_short_of_disk(ctx) {
            tracing::warn!(
                barrier.name,
                "dropping a backup's GC barrier, because a store's disk is nearly full"
            );
            over.push(barrier.clone());
        }
    }
    for barrier in over {
        let delete = Operation::DeleteBarrier(DeleteBarrier {
            barrier: Some(barrier),
        });
        ctx.propose(delete, Completion::Nothing);
    }
}

fn has_lost_its_schedule(ctx: &Context<'_>, barrier: &GcBarrier) -> bool {
    let Some(name) = barrier.name.strip_prefix(SCHEDULE_BARRIER) else {
        return false;
    };
    let schedule = ctx.cluster.jobs().schedule(name);
    !schedule.is_some_and(Schedule::keeps_history)
}

fn is_short_of_disk(ctx: &Context<'_>) -> bool {
    ctx.reports.stores().any(|report| {
        ctx.now.moment.since(report.at) < REPORT_AGE_MAX && is_nearly_full(&report.stats)
    })
}

/// Responds to a barrier request with its apply result.
pub(crate) fn respond(ctx: &Context<'_>, reply: BarrierReply, result: ApplyResult) {
    let id = ctx.cluster_id();
    let header = match &result {
        Ok(()) => header(id),
        Err(reject) => error(id, ErrorType::InvalidValue, reject.to_string()),
    };
    match reply {
        BarrierReply::Service(request, reply) => {
            // Clients detect that versions are gone by comparing the response with their
            // request.
            let header = match result {
                Err(CommandError::BelowSafePoint { .. }) => self::header(id),
                _ => header,
            };
            let barriers = ctx.cluster.barriers().iter().map(|barrier| barrier.ts);
            // TiDB's GC worker has no barrier, and collects up to the value that it gets back.
            let own = (request.service_id == TIDB_GC_WORKER).then_some(request.safe_point);
            let lowest = barriers.chain(own).min().unwrap_or(0);
            let response = UpdateServiceGcSafePointResponse {
                header,
                service_id: request.service_id,
                ttl: request.ttl,
                min_safe_point: lowest.max(ctx.cluster.safe_point().0),
            };
            reply(Ok(PdResponse::UpdateServiceGcSafePoint(response)));
        }
        BarrierReply::Set(barrier, reply) => {
            let set = result.is_ok().then(|| info(&barrier, ctx.now.wall_ms));
            let response = SetGcBarrierResponse {
                header,
                new_barrier_info: set,
            };
            reply(Ok(PdResponse::SetGcBarrier(response)));
        }
        BarrierReply::Deleted(barrier, reply) => {
            let response = DeleteGcBarrierResponse {
                header,
                deleted_barrier_info: barrier.map(|barrier| info(&barrier, ctx.now.wall_ms)),
            };
            reply(Ok(PdResponse::DeleteGcBarrier(response)));
        }
    }
}

fn expires_ms(ttl_s: i64, now: Now) -> u64 {
    let ttl_ms = u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1000);
    now.wall_ms.saturating_add(ttl_ms)
}
