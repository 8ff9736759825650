//! `GET /contention`: the keys for which transactions compete most. Only an admin sees the keys themselves.

use super::StatusState;
use crate::clock;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Value, json};
use yadkv_access_server::Principal;
use yadkv_admin_api::contention::{ContendedKey, Contention};
use yadkv_proto::codec;
use yadkv_storage_core::region::contended_keys;
use yadkv_util::text::escape;

/// The number of keys that are listed.
const KEYS_MAX: usize = 100;

pub(super) async fn show(
    State(state): State<StatusState>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Value>, (StatusCode, &'static str)> {
    let stopping = (StatusCode::SERVICE_UNAVAILABLE, "the store is stopping\n");
    let dispatcher = state.dispatcher.upgrade().ok_or(stopping)?;
    let contended = dispatcher.store_state.regions.contended_set();
    let report = contended.keys.report(clock::moment(), KEYS_MAX);
    let hides_keys = state.hides_keys(&principal);
    let describe = |one: &contended_keys::ContendedKey| {
        let key = codec::decode(&one.key).ok().filter(|_| !hides_keys);
        ContendedKey {
            key: key.map(|key| escape(&key)),
            region_id: one.region.0,
            conflicts: one.counts.conflicts,
            locked: one.counts.locked,
            queued: one.counts.queued,
        }
    };
    Ok(Json(json!(Contention {
        store_id: state.store.0,
        window_s: report.covers.as_secs_f64(),
        keys: report.keys.iter().map(describe).collect(),
    })))
}
