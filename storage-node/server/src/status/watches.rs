//! `GET /watches`. Keys are routing keys in escaped ASCII, which only an admin sees.

use super::StatusState;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Value, json};
use yadkv_access_server::Principal;
use yadkv_admin_api::watch::{RecordedRegion, Watch, Watches};
use yadkv_engine::Engine;
use yadkv_proto::id::RegionId;
use yadkv_storage_core::feed::SessionStatus;
use yadkv_storage_core::region::records::{self, StoreError};
use yadkv_util::text::escape;

pub(super) async fn list(
    State(state): State<StatusState>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Value>, (StatusCode, String)> {
    let busy = || {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "the store is busy or stopping\n".to_owned(),
        )
    };
    let (sessions, kv) = state
        .feed
        .status()
        .await
        .zip(state.kv.upgrade())
        .ok_or_else(busy)?;
    let recorded = tokio::task::spawn_blocking(move || recorded(&*kv))
        .await
        .map_err(|_| busy())?;
    let mut recorded =
        recorded.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let mut watches: Vec<_> = sessions.iter().map(|one| describe(one, escape)).collect();
    if state.hides_keys(&principal) {
        for watch in &mut watches {
            watch.start = "?".into();
            watch.end = "?".into();
        }
        for region in &mut recorded {
            region.start = "?".into();
            region.end = "?".into();
        }
    }
    Ok(Json(json!(Watches {
        store_id: state.store.0,
        watches,
        recorded,
    })))
}

pub(super) fn describe(session: &SessionStatus, show_key: impl Fn(&[u8]) -> String) -> Watch {
    Watch {
        id: format!("{:016x}", session.id),
        transactional: session.options.kind().is_txn(),
        start: show_key(&session.range.start),
        end: show_key(&session.range.end),
        ranges: session.spans,
        catching_up: session.catching_up,
        queued_bytes: session.bytes,
        lag_s: session.lag.as_secs_f64(),
        blocked_by: session.delay.clone(),
    }
}

fn recorded(kv: &dyn Engine) -> Result<Vec<RecordedRegion>, StoreError> {
    let mut found = Vec::new();
    for (region, _) in records::active_regions(kv)? {
        if records::load_apply_state(kv, RegionId(region.id))?
            .is_some_and(|state| state.history.recording)
        {
            let start = escape(&region.start_key);
            let end = escape(&region.end_key);
            found.push(RecordedRegion {
                region_id: region.id,
                start,
                end,
            });
        }
    }
    Ok(found)
}
