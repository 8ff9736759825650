//! `yadkv ctl store`: shows, drains and decommissions stores.
//!
//! `region_count` comes from PD's region map, and `peer_count` from the store's own heartbeat. A
//! field that the store has not reported is null.

use super::pd_api;
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::table::{
    Output, bytes, cell, columns, date_time, duration, load, optional, percent, text,
    whole_duration,
};
use hyper::Method;
use serde_json::{Value, json};
use yadkv_admin_api::store::{DrainProgress, StoreInfo, StoreStatus};

/// Asks PD to change a store's state.
pub(super) async fn set_state(pd: &Endpoints, id: u64, state: &str) -> CliResult<Output> {
    let path = format!("/pd/api/v1/store/{id}/state?state={state}");
    pd_api::execute(pd, Method::POST, &path).await?;
    Ok(Output::rows(vec![json!({ "store": id, "ordered": state })]))
}

pub(super) async fn list(pd: &Endpoints) -> CliResult<Output> {
    let stores = pd_api::stores(pd).await?;
    let names = [
        "ID",
        "STATE",
        "ADDRESS",
        "LEADERS",
        "REGIONS",
        "CAPACITY",
        "FREE",
        "USED",
        "SNAPSHOTS",
        "BUSY",
        "HEARTBEAT",
        "STARTED",
        "VERSION",
    ];
    let cells: Vec<_> = stores.iter().map(cells).collect();
    let rows = stores.iter().map(row).collect();
    Ok(Output::both(rows, columns(&names, &cells)))
}

pub(super) async fn one(pd: &Endpoints, id: u64) -> CliResult<Output> {
    let shown = pd_api::store(pd, id).await?;
    Ok(Output::both(vec![row(&shown)], describe(&shown)))
}

fn row(StoreInfo { store, status }: &StoreInfo) -> Value {
    json!({
        "id": store.id,
        "address": store.address,
        "status_address": store.status_address,
        "state": store.state_name,
        "version": store.version,
        "labels": store.labels,
        "region_count": status.region_count,
        "leader_count": status.leader_count,
        "leader_weight": status.leader_weight,
        "region_weight": status.region_weight,
        "evicts_leaders": status.evicts_leaders,
        "leader_share": status.leader_share,
        "data_share": status.data_share,
        "load": status.load,
        "load_share": status.load_share,
        "leaving": status.leaving,
        "peer_count": status.peer_count,
        "capacity": status.capacity,
        "available": status.available,
        "used_size": status.used_size,
        "sending_snap_count": status.sending_snap_count,
        "receiving_snap_count": status.receiving_snap_count,
        "applying_snap_count": status.applying_snap_count,
        "is_busy": status.is_busy,
        "is_apply_busy": status.is_apply_busy,
        "is_slow": status.is_slow,
        "is_hung": status.is_hung,
        "bytes_written": status.bytes_written,
        "keys_written": status.keys_written,
        "interval_seconds": status.interval_seconds,
        "start_time": status.start_time,
        "silence_seconds": status.silence_seconds,
    })
}

fn busy(status: &StoreStatus) -> String {
    match (status.is_busy, status.is_apply_busy) {
        (Some(true), _) => "yes",
        (_, Some(true)) => "apply",
        _ if status.is_slow => "slow disk",
        (Some(false), _) => "no",
        _ => "-",
    }
    .into()
}

fn ago(status: &StoreStatus) -> String {
    format!("{} ago", duration(status.silence_seconds))
}

fn snapshots(status: &StoreStatus) -> String {
    let counts = [
        status.sending_snap_count,
        status.receiving_snap_count,
        status.applying_snap_count,
    ];
    counts.map(optional).join("/")
}

fn cells(StoreInfo { store, status }: &StoreInfo) -> Vec<String> {
    vec![
        store.id.to_string(),
        store.state_name.to_string(),
        cell(&store.address),
        status.leader_count.to_string(),
        status.region_count.to_string(),
        bytes(status.capacity),
        bytes(status.available),
        bytes(status.used_size),
        snapshots(status),
        busy(status),
        ago(status),
        date_time(status.start_time),
        cell(&store.version),
    ]
}

fn describe(StoreInfo { store, status }: &StoreInfo) -> Vec<String> {
    let written = |amount: String| {
        let time = whole_duration(status.interval_seconds);
        format!("{amount} in the last {time}")
    };
    let lines = [
        ("store", store.id.to_string()),
        ("state", store.state_name.to_string()),
        ("address", cell(&store.address)),
        ("status address", cell(&store.status_address)),
        ("version", cell(&store.version)),
        ("started", date_time(status.start_time)),
        ("last heartbeat", ago(status)),
        ("capacity", bytes(status.capacity)),
        ("available", bytes(status.available)),
        ("used", bytes(status.used_size)),
        ("regions", status.region_count.to_string()),
        ("leaders", status.leader_count.to_string()),
        ("share of leaders", percent(status.leader_share)),
        ("leaders evicted", status.evicts_leaders.to_string()),
        (
            "weights of leaders and data",
            format!(
                "{}, {}",
                text(&json!(status.leader_weight)),
                text(&json!(status.region_weight))
            ),
        ),
        ("share of data", percent(status.data_share)),
        ("load", load(status.load)),
        ("share of load", percent(status.load_share)),
        ("local replicas", optional(status.peer_count)),
        ("snapshots sending/receiving/applying", snapshots(status)),
        ("busy", busy(status)),
        ("written", written(bytes(status.bytes_written))),
        ("keys written", written(optional(status.keys_written))),
    ];
    let rows = lines.map(|(name, value)| vec![format!("{name}:"), value]);
    let mut shown = columns(&["", ""], &rows);
    shown.remove(0);
    shown.extend(status.leaving.iter().flat_map(|progress| leaving(progress)));
    shown
}

/// Describes the progress of a drain or decommission, and lists the regions that cannot be moved.
fn leaving(leaving: &DrainProgress) -> Vec<String> {
    let regions = leaving.regions;
    if regions == 0 {
        return vec!["drain complete: no replicas left".into()];
    }
    let time = match leaving.seconds_left {
        None => "no progress yet".into(),
        seconds => format!(
            "{}/s, about {} left",
            bytes(leaving.bytes_a_second),
            duration(seconds)
        ),
    };
    let mut lines = vec![format!(
        "draining {regions} replicas, {}: {time}",
        bytes(leaving.bytes)
    )];
    let stuck = leaving.stuck.iter();
    lines.extend(
        stuck.map(|one| format!("region {} cannot be moved: {}", one.region_id, one.reason)),
    );
    lines
}
