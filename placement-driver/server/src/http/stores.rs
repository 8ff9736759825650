//! The store endpoints. An unknown id gets status 404.

use super::parameters::{Parameters, invalid};
use super::{Http, balance, compat, parse_id};
use crate::clock;
use axum::extract::Path;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use humantime_serde::re::humantime::format_rfc3339_seconds;
use serde_json::json;
use std::time::{Duration, UNIX_EPOCH};
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::store::{self as api, Label, StoreInfo, Stores};
use yadkv_placement_core::Overview;
use yadkv_placement_core::cluster::reports::StoreStatus;
use yadkv_placement_core::service::query::overview::StoreOverview;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::StoreState;
use yadkv_proto::pdpb::StoreStats;
use yadkv_proto::release;

/// Lists the stores, or those with one of the numbers in `state`.
pub(super) async fn list(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    let states = match Parameters::of(&uri).all::<i32>("state") {
        Ok(states)
            if states
                .iter()
                .all(|state| StoreState::try_from(*state).is_ok()) =>
        {
            states
        }
        _ => return *invalid("a state is 0 for Up, 1 for Offline or 2 for Tombstone"),
    };
    list_some(http, headers, uri, |entry| {
        states.is_empty() || states.contains(&entry.store.state)
    })
    .await
}

/// Lists the stores whose `state_name` is one of those in `state`.
pub(super) async fn check(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    use StoreStatus::{Disconnected, Down, Draining, Offline, Tombstone, Up};
    let named = |name: &String| {
        [Up, Disconnected, Down, Draining, Offline, Tombstone]
            .into_iter()
            .find(|status| status.name().eq_ignore_ascii_case(name))
    };
    let names: Vec<String> = Parameters::of(&uri).all("state").unwrap_or_default();
    let Some(states) = names.iter().map(named).collect::<Option<Vec<_>>>() else {
        return *invalid("a state is Up, Disconnected, Down, Draining, Offline or Tombstone");
    };
    list_some(http, headers, uri, |entry| {
        states.is_empty() || states.contains(&entry.status)
    })
    .await
}

async fn list_some(
    http: Http,
    headers: HeaderMap,
    uri: Uri,
    is_wanted: impl Fn(&StoreOverview) -> bool,
) -> Response {
    http.render(&headers, &uri, |overview| {
        let stores = overview.stores.iter().filter(|entry| is_wanted(entry));
        let stores = Vec::from_iter(
            stores.map(|entry| compat::for_caller(json!(show_store(overview, entry)), &headers)),
        );
        Stores {
            count: stores.len(),
            stores,
        }
    })
    .await
}

pub(super) async fn get(
    http: Http,
    Path(store): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let id = match parse_id("store", &store) {
        Ok(id) => id,
        Err(error) => return *error,
    };
    http.render_one(&headers, &uri, |overview| {
        let found = overview.stores.iter().find(|entry| entry.store.id == id);
        let none = || format!("store {id} was not found: list the stores");
        let found = found
            .map(|store| show_store(overview, store))
            .ok_or_else(none)?;
        Ok(compat::for_caller(json!(found), &headers))
    })
    .await
}

pub(super) fn show_store(overview: &Overview, entry: &StoreOverview) -> StoreInfo {
    let now = Duration::from_millis(clock::now().wall_ms);
    let stats = entry.stats.as_ref();
    let reported = |field: fn(&StoreStats) -> u64| stats.map(field);
    let interval = stats.and_then(|stats| stats.interval);
    let store = &entry.store;
    let [leader_weight, region_weight] = overview.tuning.weights(StoreId(store.id));
    let labels = store.labels.iter().map(|label| {
        Verbatim::from(Label {
            key: label.key.clone(),
            value: label.value.clone(),
        })
    });
    StoreInfo {
        store: api::Store {
            id: store.id,
            address: store.address.clone(),
            status_address: store.status_address.clone(),
            version: release::own(store).into(),
            state: store.state,
            state_name: show_state(entry.status),
            labels: labels.collect(),
        },
        status: api::StoreStatus {
            capacity: reported(|stats| stats.capacity),
            available: reported(|stats| stats.available),
            used_size: reported(|stats| stats.used_size),
            region_count: entry.regions,
            peer_count: reported(|stats| stats.region_count.into()),
            leader_count: entry.leaders,
            leader_weight,
            region_weight,
            evicts_leaders: overview.tuning.evicts_leaders(StoreId(store.id)),
            leader_share: entry.leader_share,
            data_share: entry.data_share,
            load: Some(entry.load),
            load_share: entry.load_share,
            leaving: balance::drain_progress(overview, entry).map(Verbatim::from),
            sending_snap_count: reported(|stats| stats.sending_snap_count.into()),
            receiving_snap_count: reported(|stats| stats.receiving_snap_count.into()),
            applying_snap_count: reported(|stats| stats.applying_snap_count.into()),
            is_busy: stats.map(|stats| stats.is_busy),
            is_slow: entry.is_slow,
            is_hung: entry.is_hung,
            is_apply_busy: stats.map(|stats| stats.is_apply_busy),
            bytes_written: reported(|stats| stats.bytes_written),
            keys_written: reported(|stats| stats.keys_written),
            interval_seconds: interval
                .map(|time| time.end_timestamp.saturating_sub(time.start_timestamp)),
            start_time: reported(|stats| stats.start_time.into()),
            start_ts: stats.map(|stats| format_time(Duration::from_secs(stats.start_time.into()))),
            last_heartbeat_ts: stats.map(|_| format_time(now.saturating_sub(entry.heartbeat_age))),
            uptime: stats.map(|stats| {
                compat::time(now.saturating_sub(Duration::from_secs(stats.start_time.into())))
            }),
            heartbeat_known: entry.stats.is_some(),
            silence_seconds: entry.heartbeat_age.as_secs_f64(),
        },
    }
}

fn show_state(status: StoreStatus) -> api::StoreState {
    match status {
        StoreStatus::Up => api::StoreState::Up,
        StoreStatus::Disconnected => api::StoreState::Disconnected,
        StoreStatus::Down => api::StoreState::Down,
        StoreStatus::Draining => api::StoreState::Draining,
        StoreStatus::Offline => api::StoreState::Offline,
        StoreStatus::Tombstone => api::StoreState::Tombstone,
    }
}

/// Formats a Unix time such as `2026-01-31T12:00:00Z`.
pub(super) fn format_time(since_epoch: Duration) -> String {
    // No real time overflows, but a store may report any value.
    let time = UNIX_EPOCH.checked_add(since_epoch).unwrap_or(UNIX_EPOCH);
    format_rfc3339_seconds(time).to_string()
}
