//! `yadkv ctl store`: shows, drains and decommissions stores.
//!
//! `region_count` comes from PD's region map, and `peer_count` from the store's own heartbeat. A
//! field that the store has not reported is null.

use super::StoreAction;
use super::pd_api;
use crate::connection::Endpoints;
use crate::connection::http::request_json;
use crate::error::CliResult;
use crate::table::{Output, bytes, columns, date_time, duration, load, text};
use hyper::Method;
use serde_json::{Value, json};

/// The status fields that PD derives from heartbeats.
const STATUS: [&str; 26] = [
    "region_count",
    "leader_count",
    "leader_weight",
    "region_weight",
    "evicts_leaders",
    "leader_share",
    "data_share",
    "load",
    "load_share",
    "leaving",
    "peer_count",
    "capacity",
    "available",
    "used_size",
    "sending_snap_count",
    "receiving_snap_count",
    "applying_snap_count",
    "is_busy",
    "is_apply_busy",
    "is_slow",
    "is_hung",
    "bytes_written",
    "keys_written",
    "interval_seconds",
    "start_time",
    "silence_seconds",
];

/// Asks PD to change a store's state.
pub(super) async fn order(pd: &Endpoints, action: &StoreAction) -> CliResult<Vec<Value>> {
    let (id, state) = match action {
        StoreAction::Remove { id } => (id, "Offline"),
        StoreAction::Drain { id } => (id, "Draining"),
        StoreAction::Keep { id } => (id, "Up"),
    };
    let path = format!("/pd/api/v1/store/{id}/state?state={state}");
    request_json(pd, Method::POST, &path, None).await?;
    Ok(vec![json!({ "store": id, "ordered": state })])
}

pub(super) async fn list(pd: &Endpoints) -> CliResult<Output> {
    let rows: Vec<Value> = pd_api::stores(pd).await?.iter().map(row).collect();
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
    let cells: Vec<_> = rows.iter().map(cells).collect();
    Ok(Output::both(rows, columns(&names, &cells)))
}

pub(super) async fn one(pd: &Endpoints, id: u64) -> CliResult<Output> {
    let row = row(&pd_api::store(pd, id).await?);
    let human_lines = describe(&row);
    Ok(Output::both(vec![row], human_lines))
}

fn row(shown: &Value) -> Value {
    let (store, status) = (&shown["store"], &shown["status"]);
    let mut row = json!({
        "id": store["id"],
        "address": store["address"],
        "status_address": store["status_address"],
        "state": store["state_name"],
        "version": store["version"],
        "labels": store["labels"],
    });
    for field in STATUS {
        row[field] = status[field].clone();
    }
    row
}

fn busy(row: &Value) -> String {
    match (&row["is_busy"], &row["is_apply_busy"]) {
        (Value::Bool(true), _) => "yes",
        (_, Value::Bool(true)) => "apply",
        _ if row["is_slow"] == true => "slow disk",
        (Value::Bool(false), _) => "no",
        _ => "-",
    }
    .into()
}

fn ago(row: &Value) -> String {
    format!("{} ago", duration(&row["silence_seconds"]))
}

fn snapshots(row: &Value) -> String {
    let counts = ["sending", "receiving", "applying"];
    counts
        .map(|kind| text(&row[format!("{kind}_snap_count")]))
        .join("/")
}

fn cells(row: &Value) -> Vec<String> {
    vec![
        text(&row["id"]),
        text(&row["state"]),
        text(&row["address"]),
        text(&row["leader_count"]),
        text(&row["region_count"]),
        bytes(&row["capacity"]),
        bytes(&row["available"]),
        bytes(&row["used_size"]),
        snapshots(row),
        busy(row),
        ago(row),
        date_time(&row["start_time"]),
        text(&row["version"]),
    ]
}

fn describe(row: &Value) -> Vec<String> {
    let written = |amount: String| {
        let time = duration(&row["interval_seconds"]);
        format!("{amount} in the last {time}")
    };
    let lines = [
        ("store", text(&row["id"])),
        ("state", text(&row["state"])),
        ("address", text(&row["address"])),
        ("status address", text(&row["status_address"])),
        ("version", text(&row["version"])),
        ("started", date_time(&row["start_time"])),
        ("last heartbeat", ago(row)),
        ("capacity", bytes(&row["capacity"])),
        ("available", bytes(&row["available"])),
        ("used", bytes(&row["used_size"])),
        ("regions", text(&row["region_count"])),
        ("leaders", text(&row["leader_count"])),
        ("share of leaders", share(&row["leader_share"])),
        ("leaders evicted", text(&row["evicts_leaders"])),
        (
            "weights of leaders and data",
            format!(
                "{}, {}",
                text(&row["leader_weight"]),
                text(&row["region_weight"])
            ),
        ),
        ("share of data", share(&row["data_share"])),
        ("load", load(&row["load"])),
        ("share of load", share(&row["load_share"])),
        ("local replicas", text(&row["peer_count"])),
        ("snapshots sending/receiving/applying", snapshots(row)),
        ("busy", busy(row)),
        ("written", written(bytes(&row["bytes_written"]))),
        ("keys written", written(text(&row["keys_written"]))),
    ];
    let rows = lines.map(|(name, value)| vec![format!("{name}:"), value]);
    let mut shown = columns(&["", ""], &rows);
    shown.remove(0);
    shown.extend(leaving(&row["leaving"]));
    shown
}

/// Formats the ratio of a store's actual share to its target share, such as `104 %`.
fn share(share: &Value) -> String {
    match share.as_f64() {
        Some(share) => format!("{:.0} %", 100.0 * share),
        None => text(share),
    }
}

/// Describes the progress of a drain or decommission, and lists the regions that cannot be moved.
fn leaving(leaving: &Value) -> Vec<String> {
    let Some(regions) = leaving["regions"].as_u64() else {
        return Vec::new();
    };
    if regions == 0 {
        return vec!["drain complete: no replicas left".into()];
    }
    let (left, rate) = (&leaving["bytes"], &leaving["bytes_a_second"]);
    let time = match &leaving["seconds_left"] {
        Value::Null => "no progress yet".into(),
        seconds => format!("{}/s, about {} left", bytes(rate), duration(seconds)),
    };
    let mut lines = vec![format!(
        "draining {regions} replicas, {}: {time}",
        bytes(left)
    )];
    let stuck = leaving["stuck"].as_array().into_iter().flatten();
    lines.extend(stuck.map(|one| {
        let (region, reason) = (text(&one["region_id"]), text(&one["reason"]));
        format!("region {region} cannot be moved: {reason}")
    }));
    lines
}
