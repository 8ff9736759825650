//! `GET /activity`, from which PD fills the console. Only an admin sees keys. Those of watches are hexadecimal routing keys.

use super::{StatusState, watches};
use crate::clock;
use axum::extract::State;
use axum::{Extension, Json};
use serde_json::{Map, Value, json};
use yadkv_access_server::Principal;
use yadkv_storage_core::feed::SessionStatus;

/// The number of watches that are listed, furthest behind first.
const WATCHES_MAX: usize = 32;

pub(super) async fn show(
    State(state): State<StatusState>,
    Extension(principal): Extension<Principal>,
) -> Json<Value> {
    let mut sessions = state.feed.status().await.unwrap_or_default();
    sessions.sort_by_key(|session| std::cmp::Reverse(session.lag));
    let hides_keys = state.hides_keys(&principal);
    let watch = |session: &SessionStatus| {
        watches::describe(session, |key| {
            if hides_keys {
                "?".into()
            } else {
                hex::encode_upper(key)
            }
        })
    };
    let table = state.gate.table();
    let samples = &state.requests.samples;
    let view = samples.view(&table, !hides_keys);
    let rates = state.requests.rates().map(|rates| {
        let errors = rates
            .errors
            .iter()
            .map(|(kind, rate)| (kind.to_string(), json!(rate)));
        json!({
            "window_s": rates.window.as_secs_f64(),
            "requests": rates.requests,
            "p99_s": rates.p99,
            "errors": Map::from_iter(errors),
        })
    });
    Json(json!({
        "store_id": state.store.0,
        "protection": state.gate.protection(),
        "rates": rates,
        "slow": samples.slow(view, clock::moment()),
        "hot_keys": samples.hot_keys(view, clock::moment()),
        "watch_count": sessions.len(),
        "watches": Vec::from_iter(sessions.iter().take(WATCHES_MAX).map(watch)),
    }))
}
