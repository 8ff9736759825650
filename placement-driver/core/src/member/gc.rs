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

use super::Member;
use super::call::{Refusal, Reply};
use super::write::Purpose;
use crate::cluster::{Cluster, Outcome, Reject};
use crate::schedule::checker::merge::Amount;
use crate::service::query::gc::info;
use crate::service::query::{error, header};
use std::time::Duration;
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::StoreId;
use yadkv_proto::pdpb::{
    DeleteGcBarrierResponse, ErrorType, SetGcBarrierRequest, SetGcBarrierResponse,
    UpdateGcSafePointResponse, UpdateServiceGcSafePointRequest, UpdateServiceGcSafePointResponse,
};
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{
    DeleteBarrier, GcBarrier, RaiseGcSafePoint, RaiseSafePoint, SetBarrier,
};
use yadkv_proto::time::Now;
use yadkv_proto::yadkvpb::{ReportResolvedRequest, ReportResolvedResponse, ResolvedRange};

const LOGICAL_BITS: u32 = 18;
/// The number of times that the safe point advances per `gc.life`.
const STEPS: u32 = 10;
const NAME_BYTES_MAX: usize = 256;
/// How far a barrier may lie in the future, for clients that derive its timestamp from their own clocks.
const BARRIER_AHEAD_MAX_MS: u64 = 60_000;
/// The service id of TiDB's GC worker. It is not a reader, and a barrier for it would block GC
/// forever.
const COLLECTOR: &[u8] = b"gc_worker";

/// The request that waits for a barrier change.
pub(super) enum BarrierReply {
    /// UpdateServiceGCSafePoint.
    Service(UpdateServiceGcSafePointRequest, Reply),
    /// SetGCBarrier.
    Set(GcBarrier, Reply),
    /// DeleteGCBarrier.
    Deleted(Option<GcBarrier>, Reply),
}

impl BarrierReply {
    pub(super) fn refuse(self, refusal: Refusal) {
        let (Self::Service(_, reply) | Self::Set(_, reply) | Self::Deleted(_, reply)) = self;
        reply(Err(refusal));
    }

    /// Responds to a barrier request with its apply result.
    pub(super) fn answer(self, cluster: &Cluster, outcome: Outcome, now: Now) {
        let id = cluster.id().unwrap_or_default().0;
        let header = match &outcome {
            Ok(()) => header(id),
            Err(reject) => error(id, ErrorType::InvalidValue, reject.to_string()),
        };
        match self {
            Self::Service(request, reply) => {
                // Clients detect that versions are gone by comparing the response with their
                // request.
                let header = match outcome {
                    Err(Reject::Collected { .. }) => self::header(id),
                    _ => header,
                };
                let barriers = cluster.barriers().iter().map(|barrier| barrier.ts);
                // TiDB's GC worker has no barrier, and collects up to the value that it gets back.
                let own = (request.service_id == COLLECTOR).then_some(request.safe_point);
                let lowest = barriers.chain(own).min().unwrap_or(0);
                let answer = UpdateServiceGcSafePointResponse {
                    header,
                    service_id: request.service_id,
                    ttl: request.ttl,
                    min_safe_point: lowest.max(cluster.safe_point()),
                };
                reply(Ok(PdResponse::UpdateServiceGcSafePoint(answer)));
            }
            Self::Set(barrier, reply) => {
                let set = outcome.is_ok().then(|| info(&barrier, now.wall_ms));
                let answer = SetGcBarrierResponse {
                    header,
                    new_barrier_info: set,
                };
                reply(Ok(PdResponse::SetGcBarrier(answer)));
            }
            Self::Deleted(barrier, reply) => {
                let answer = DeleteGcBarrierResponse {
                    header,
                    deleted_barrier_info: barrier.map(|barrier| info(&barrier, now.wall_ms)),
                };
                reply(Ok(PdResponse::DeleteGcBarrier(answer)));
            }
        }
    }
}

/// Returns the age of a safe point, or zero if there is none.
pub(super) fn age(safe_point: u64, now: Now) -> Duration {
    let age_ms = now.wall_ms.saturating_sub(safe_point >> LOGICAL_BITS);
    Duration::from_millis(match safe_point {
        0 => 0,
        _ => age_ms,
    })
}

fn expires_ms(ttl_s: i64, now: Now) -> u64 {
    let ttl_ms = u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1000);
    now.wall_ms.saturating_add(ttl_ms)
}

/// Returns the last timestamp of a millisecond.
fn last_timestamp(physical_ms: u64) -> u64 {
    physical_ms << LOGICAL_BITS | ((1 << LOGICAL_BITS) - 1)
}

/// Returns the GC target: the highest safe point that `gc.life` allows.
fn target(present_ms: u64, life: Duration) -> u64 {
    present_ms.saturating_sub(life.as_millis() as u64) << LOGICAL_BITS
}

/// Removes the ranges that are reported as resolved up to a future timestamp, which no store can know.
fn drop_future_ranges(ranges: &mut Vec<ResolvedRange>, store: StoreId, present_ms: u64) {
    let reported = ranges.len();
    ranges.retain(|range| range.ts <= last_timestamp(present_ms));
    if ranges.len() < reported {
        tracing::warn!(
            store = store.0,
            ranges = reported - ranges.len(),
            "ignored a report that locks are resolved up to a future timestamp"
        );
    }
}

impl Member {
    /// Handles `ReportResolved`: records a store's progress and returns the next GC target.
    pub(super) fn report_resolved(
        &mut self,
        mut request: ReportResolvedRequest,
        reply: Reply,
        now: Now,
    ) {
        let life = self.config.gc.life;
        let store = StoreId(request.header.map_or(0, |header| header.sender_id));
        let (safe_point, knows) = (self.cluster.safe_point(), self.all_collect());
        let Some(office) = self.office() else { return };
        // Use the oracle rather than the clock. Stores commit nothing below the target, so it must
        // not be ahead of the timestamps.
        let present_ms = office.oracle.present_ms(now);
        let target = target(present_ms, life);
        drop_future_ranges(&mut request.ranges, store, present_ms);
        // The cap applies to what is recorded, or an excessive report would keep raising the safe point as the target advances.
        for range in &mut request.ranges {
            range.ts = range.ts.min(target);
        }
        let gc = &mut office.gc;
        gc.report(store, request.ranges, request.garbage);
        if request.split_bytes > 0 {
            let (bytes, keys) = (request.split_bytes, request.split_keys);
            let limits = &mut office.scheduling.limits;
            limits.insert(store, Amount { bytes, keys });
        }
        let step = (life / STEPS).as_millis() as u64;
        // Earlier reports lie above the target if `gc.life` has been raised since.
        let reached = gc.resolved().1.min(target);
        let last = safe_point.max(gc.proposed);
        if knows && reached >> LOGICAL_BITS >= (last >> LOGICAL_BITS) + step.max(1) {
            gc.proposed = reached;
            let raise = Operation::RaiseSafePoint(RaiseSafePoint {
                safe_point: reached,
            });
            self.write(raise, Purpose::Nothing);
        }
        if now.wall_ms.saturating_sub(present_ms) > step / 2 {
            // Without TSO requests, as in a raw-only cluster, the oracle's time would stall at the
            // bound.
            self.raise_tso(now);
        }
        let again = (life / STEPS / 2).clamp(Duration::from_millis(100), Duration::from_secs(10));
        reply(Ok(PdResponse::ReportResolved(ReportResolvedResponse {
            target,
            safe_point,
            again_ms: again.as_millis() as u64,
            life_ms: life.as_millis() as u64,
        })));
    }

    /// `UpdateGCSafePoint`: records the client's request, capped at the current timestamp. GC does not depend on it.
    pub(super) fn update_gc_safe_point(&mut self, requested: u64, reply: Reply, now: Now) {
        let Some(office) = self.office() else { return };
        let present = last_timestamp(office.oracle.present_ms(now));
        let raise = Operation::RaiseGcSafePoint(RaiseGcSafePoint {
            safe_point: requested.min(present),
        });
        self.write(raise, Purpose::GcSafePoint(requested.min(present), reply));
    }

    /// Responds to `UpdateGCSafePoint` once the request has been applied.
    ///
    /// A request within `gc.life` of the present allows more than GC removes, so PD confirms it; the Rust client's `gc` reports
    /// anything else as a failure. An older request expects history that GC does not keep, so PD returns the real safe point.
    pub(super) fn answer_gc_safe_point(&mut self, requested: u64, reply: Reply, now: Now) {
        let life = self.config.gc.life;
        let Some(office) = self.office() else { return };
        let present_ms = office.oracle.present_ms(now);
        let confirmed = target(present_ms, life)..=last_timestamp(present_ms);
        // An older release may have recorded a future timestamp, which must not be returned for ever.
        let requests = [self.cluster.named_safe_point(), requested];
        let highest = requests.into_iter().find(|ts| confirmed.contains(ts));
        let response = UpdateGcSafePointResponse {
            header: header(self.cluster_id_on_wire()),
            new_safe_point: highest.unwrap_or(0).max(self.cluster.safe_point()),
        };
        reply(Ok(PdResponse::UpdateGcSafePoint(response)));
    }

    /// Handles `UpdateServiceGCSafePoint`, the older API for barriers.
    pub(super) fn update_service_safe_point(
        &mut self,
        request: UpdateServiceGcSafePointRequest,
        reply: Reply,
        now: Now,
    ) {
        let name = String::from_utf8_lossy(&request.service_id).into_owned();
        if request.service_id == COLLECTOR {
            return BarrierReply::Service(request, reply).answer(&self.cluster, Ok(()), now);
        }
        let barrier = GcBarrier {
            name,
            ts: request.safe_point,
            expires_ms: expires_ms(request.ttl, now),
        };
        match request.ttl > 0 {
            true => self.set_barrier(barrier, now, |_| BarrierReply::Service(request, reply)),
            false => self.delete_barrier(&barrier.name, now, |_| {
                BarrierReply::Service(request, reply)
            }),
        }
    }

    /// Handles `SetGCBarrier`.
    pub(super) fn set_gc_barrier(&mut self, request: SetGcBarrierRequest, reply: Reply, now: Now) {
        if request.ttl_seconds <= 0 || request.barrier_id.is_empty() || request.barrier_ts == 0 {
            let reason = "a GC barrier needs a name, a timestamp and a time to live";
            return reply(Err(Refusal::Invalid(reason.into())));
        }
        let barrier = GcBarrier {
            name: request.barrier_id,
            ts: request.barrier_ts,
            expires_ms: expires_ms(request.ttl_seconds, now),
        };
        self.set_barrier(barrier, now, |barrier| BarrierReply::Set(barrier, reply));
    }

    fn set_barrier(
        &mut self,
        barrier: GcBarrier,
        now: Now,
        reply: impl FnOnce(GcBarrier) -> BarrierReply,
    ) {
        let reply = reply(barrier.clone());
        if barrier.name.len() > NAME_BYTES_MAX {
            let reason = format!("the name of a GC barrier has at most {NAME_BYTES_MAX} bytes");
            return reply.refuse(Refusal::Invalid(reason));
        }
        // Capping it instead would stop GC at a timestamp that the client did not ask for.
        let latest_ms = now.wall_ms.max(self.cluster.tso_bound_ms());
        if barrier.ts >> LOGICAL_BITS > latest_ms.saturating_add(BARRIER_AHEAD_MAX_MS) {
            let reason = format!(
                "GC barrier timestamp {} is in the future: use a timestamp that PD has issued",
                barrier.ts
            );
            return reply.refuse(Refusal::Invalid(reason));
        }
        if !self.all_collect() {
            let reason = "GC barriers are unavailable until every PD member runs this release";
            return reply.refuse(Refusal::Unavailable(reason));
        }
        let set = Operation::SetBarrier(SetBarrier {
            barrier: Some(barrier),
        });
        self.write(set, Purpose::Barrier(reply));
    }

    pub(super) fn delete_barrier(
        &mut self,
        name: &str,
        now: Now,
        reply: impl FnOnce(Option<GcBarrier>) -> BarrierReply,
    ) {
        let known = self.cluster.barriers().iter();
        let known = known.into_iter().find(|barrier| barrier.name == name);
        let Some(barrier) = known.cloned() else {
            return reply(None).answer(&self.cluster, Ok(()), now);
        };
        let delete = Operation::DeleteBarrier(DeleteBarrier {
            barrier: Some(barrier.clone()),
        });
        self.write(delete, Purpose::Barrier(reply(Some(barrier))));
    }

    /// Deletes the barriers whose TTL has expired.
    pub(super) fn expire_barriers(&mut self, now: Now) {
        let barriers = self.cluster.barriers().iter();
        let over = barriers.filter(|barrier| barrier.expires_ms <= now.wall_ms);
        let over: Vec<GcBarrier> = over.cloned().collect();
        for barrier in over {
            let delete = Operation::DeleteBarrier(DeleteBarrier {
                barrier: Some(barrier),
            });
            self.write(delete, Purpose::Nothing);
        }
    }

    /// Returns whether every member supports the GC commands: all have announced it, or one has
    /// been applied already.
    fn all_collect(&self) -> bool {
        let begun = self.cluster.safe_point() > 0 || !self.cluster.barriers().is_empty();
        begun || (self.all_heard() && self.nobody_lags())
    }
}
