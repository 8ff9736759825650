//! `service-gc-safepoint`, whose service safe points are the GC barriers.

use super::reply::{Reply, done};
use crate::http::Http;
use axum::Json;
use axum::extract::Path;
use serde_json::json;
use yadkv_proto::pdpb::{DeleteGcBarrierRequest, DeleteGcBarrierResponse};

pub(super) async fn list(http: Http) -> Reply {
    let overview = http.dispatcher.handle.summary().await?;
    let gc = &overview.gc;
    let now = (overview.wall_ms / 1000) as i64;
    let services = gc.barriers.iter().map(|barrier| {
        json!({
            "service_id": barrier.barrier_id,
            "expired_at": now.saturating_add(barrier.ttl_seconds),
            "safe_point": barrier.barrier_ts,
        })
    });
    Ok(Json(json!({
        "service_gc_safe_points": Vec::from_iter(services),
        "min_service_gc_safe_point": gc.barriers.iter().map(|barrier| barrier.barrier_ts).min().unwrap_or(0),
        "gc_safe_point": gc.safe_point.0,
    })))
}

pub(super) async fn remove(http: Http, Path(barrier_id): Path<String>) -> Reply {
    let request = DeleteGcBarrierRequest {
        header: http.header(),
        barrier_id,
        ..Default::default()
    };
    let _: DeleteGcBarrierResponse = http.call(request).await?;
    done("The service's safe point is deleted.")
}
