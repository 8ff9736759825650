//! Advances the safe point of MVCC garbage collection (GC), and manages GC barriers.
//!
//! PD gives the stores a *GC target*, the current time less `gc.life`. They resolve locks up to it
//! and report their progress. The minimum over all keys becomes the safe point through a log entry,
//! unless a barrier is lower, and the stores then delete older versions. All keyspaces share one
//! safe point.
//!
//! A client sets a *barrier* to protect the versions that it is about to read. The barrier lasts
//! until it is deleted or its TTL expires without renewal.
//!
//! # Invariants
//!
//! - The safe point never decreases, and a barrier below it is rejected. Both are checked at apply,
//!   in log order.
//! - No request can raise the safe point above the GC target or store a future timestamp.

pub(crate) mod barriers;
mod resolved;

use super::call::Reply;
use super::completion::Completion;
use super::context::Context;
use super::query::overview::GcOverview;
use super::query::{self, header};
use super::tso::TsoService;
use bytes::Bytes;
use resolved::ResolvedRanges;
use std::time::Duration;
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::StoreId;
use yadkv_proto::pdpb::{UpdateGcSafePointRequest, UpdateGcSafePointResponse};
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{RaiseGcSafePoint, RaiseSafePoint};
use yadkv_proto::tenant;
use yadkv_proto::time::Now;
use yadkv_proto::transaction::LIFE_MAX;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{ReportResolvedRequest, ReportResolvedResponse, ResolvedRange};

/// The number of times that the safe point advances per `gc.life`.
const STEPS: u32 = 10;

#[derive(Default)]
pub(crate) struct GcService {
    ranges: ResolvedRanges,
    /// The last safe point that this leader proposed.
    proposed: Ts,
}

impl GcService {
    /// Handles `ReportResolved`: records a store's progress and returns the next GC target.
    pub(crate) fn report_resolved(
        &mut self,
        ctx: &mut Context<'_>,
        tso: &mut TsoService,
        mut request: ReportResolvedRequest,
        reply: Reply,
    ) {
        let life = ctx.config.gc.life;
        let store = StoreId(request.header.map_or(0, |header| header.sender_id));
        let safe_point = ctx.cluster.safe_point();
        // Use the oracle rather than the clock. Stores commit nothing below the target, so it must
        // not be ahead of the timestamps.
        let current_ms = tso.current_ms(ctx.now);
        let target = target(current_ms, life);
        drop_future_ranges(&mut request.ranges, store, current_ms);
        // The cap applies to what is recorded, or an excessive report would keep raising the safe point as the target advances.
        for range in &mut request.ranges {
            range.ts = range.ts.min(target.0);
        }
        self.ranges.report(store, request.ranges, request.garbage);
        let step = (life / STEPS).as_millis() as u64;
        // Earlier reports lie above the target if `gc.life` has been raised since.
        let reached = self.ranges.resolved().1.min(target);
        let last = safe_point.max(self.proposed);
        // The safe point may pass only resolved locks. GC could otherwise delete the commit record that decides
        // one.
        if reached.physical_ms() >= last.physical_ms() + step.max(1) {
            self.proposed = reached;
            let raise = Operation::RaiseSafePoint(RaiseSafePoint {
                safe_point: reached.0,
            });
            ctx.propose(raise, Completion::Nothing);
        }
        if ctx.now.wall_ms.saturating_sub(current_ms) > step / 2 {
            // Without TSO requests, as in a raw-only cluster, the oracle's time would stall at the
            // bound.
            tso.raise_bound(ctx);
        }
        let again = (life / STEPS / 2).clamp(Duration::from_millis(100), Duration::from_secs(10));
        reply(Ok(PdResponse::ReportResolved(ReportResolvedResponse {
            target: target.0,
            safe_point: safe_point.0,
            again_ms: again.as_millis() as u64,
            life_ms: life.as_millis() as u64,
            lock_floor: lock_floor(ctx, current_ms).0,
        })));
    }

    pub(crate) fn overview(&self, ctx: &Context<'_>) -> GcOverview {
        let (slowest, resolved) = self.ranges.resolved();
        GcOverview {
            safe_point: ctx.cluster.safe_point(),
            age: age(ctx.cluster.safe_point(), ctx.now),
            life: ctx.config.gc.life,
            resolved,
            slowest_key: Bytes::copy_from_slice(slowest),
            barriers: query::gc::barriers(&ctx.query()),
            garbage: self.ranges.garbage(),
        }
    }
}

/// `UpdateGCSafePoint`: records the client's request, capped at the current timestamp. GC does not depend on it.
pub(crate) fn update_safe_point(
    ctx: &mut Context<'_>,
    tso: &mut TsoService,
    request: &UpdateGcSafePointRequest,
    reply: Reply,
) {
    let requested = Ts(request.safe_point).min(Ts::last_of_ms(tso.current_ms(ctx.now)));
    if tenant::of_request(request.header.as_ref()).is_some() {
        // Other clients would get the tenant's value back as the cluster's.
        return on_safe_point_updated(ctx, tso, requested, reply);
    }
    let raise = Operation::RaiseGcSafePoint(RaiseGcSafePoint {
        safe_point: requested.0,
    });
    ctx.propose(raise, Completion::GcSafePoint(requested, reply));
}

/// Responds to `UpdateGCSafePoint` once the request has been applied.
///
/// A request within `gc.life` of the present allows more than GC removes, so PD confirms it; the Rust client's `gc` reports
/// anything else as a failure. An older request expects history that GC does not keep, so PD returns the real safe point.
pub(crate) fn on_safe_point_updated(
    ctx: &Context<'_>,
    tso: &mut TsoService,
    requested: Ts,
    reply: Reply,
) {
    let life = ctx.config.gc.life;
    let current_ms = tso.current_ms(ctx.now);
    let confirmed = target(current_ms, life)..=Ts::last_of_ms(current_ms);
    // An older release may have recorded a future timestamp, which must not be returned for ever.
    let requests = [ctx.cluster.requested_safe_point(), requested];
    let highest = requests.into_iter().find(|ts| confirmed.contains(ts));
    let response = UpdateGcSafePointResponse {
        header: header(ctx.cluster_id()),
        new_safe_point: highest.unwrap_or(Ts::ZERO).max(ctx.cluster.safe_point()).0,
    };
    reply(Ok(PdResponse::UpdateGcSafePoint(response)));
}

/// Returns the age of a safe point, or zero if there is none.
fn age(safe_point: Ts, now: Now) -> Duration {
    if safe_point.is_zero() {
        return Duration::ZERO;
    }
    Duration::from_millis(now.wall_ms.saturating_sub(safe_point.physical_ms()))
}

/// Returns the GC target: the highest safe point that `gc.life` allows.
fn target(current_ms: u64, life: Duration) -> Ts {
    Ts::first_of_ms(current_ms.saturating_sub(life.as_millis() as u64))
}

/// Returns the timestamp up to which transactions may take no further locks. They have expired, and neither
/// `gc.life` nor a barrier protects their snapshots.
fn lock_floor(ctx: &Context<'_>, current_ms: u64) -> Ts {
    let expired = target(current_ms, ctx.config.gc.life.max(LIFE_MAX));
    let barriers = ctx.cluster.barriers().iter();
    barriers.fold(expired, |floor, barrier| floor.min(Ts(barrier.ts).prev()))
}

/// Removes the ranges that are reported as resolved up to a future timestamp, which no store can know.
fn drop_future_ranges(ranges: &mut Vec<ResolvedRange>, store: StoreId, current_ms: u64) {
    let reported = ranges.len();
    ranges.retain(|range| Ts(range.ts) <= Ts::last_of_ms(current_ms));
    if ranges.len() < reported {
        tracing::warn!(
            store = store.0,
            ranges = reported - ranges.len(),
            "ignored a report that locks are resolved up to a future timestamp"
        );
    }
}
