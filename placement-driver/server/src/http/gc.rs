//! The status of MVCC garbage collection.

use super::{Http, KeyFormat};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use yadkv_admin_api::gc::{Barrier, Gc, HeldBy};
use yadkv_placement_core::Overview;
use yadkv_placement_core::service::query::overview::GcOverview;

pub(super) async fn show(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    let keys = http.keys;
    http.render(&headers, &uri, |overview| to_json(overview, keys))
        .await
}

pub(super) fn to_json(overview: &Overview, keys: KeyFormat) -> Gc {
    let gc = &overview.gc;
    let barriers = gc.barriers.iter().map(|barrier| Barrier {
        name: barrier.barrier_id.clone(),
        ts: barrier.barrier_ts,
        ttl_s: (barrier.ttl_seconds != i64::MAX).then_some(barrier.ttl_seconds),
    });
    Gc {
        safe_point: gc.safe_point.0,
        age_s: gc.age.as_secs(),
        life_s: gc.life.as_secs_f64(),
        resolved: gc.resolved.0,
        slowest_key: keys.show(&gc.slowest_key),
        held_by: held_by(gc),
        barriers: barriers.collect(),
        garbage_rows: gc.garbage,
    }
}

/// Returns what holds the safe point back beyond `gc.life`: a barrier, unresolved transactions, or
/// nothing.
fn held_by(gc: &GcOverview) -> Option<HeldBy> {
    // Allow some lag, because the safe point advances in steps and stores report periodically.
    if gc.age <= gc.life * 3 / 2 {
        return None;
    }
    let lowest = gc.barriers.iter().min_by_key(|barrier| barrier.barrier_ts);
    match lowest {
        Some(barrier) if barrier.barrier_ts <= gc.resolved.0 => Some(HeldBy::Barrier {
            barrier: barrier.barrier_id.clone(),
        }),
        _ => Some(HeldBy::Transactions),
    }
}
