//! `yadkv ctl region`: lists regions with their ranges, leaders and peers, and splits them.
//!
//! `--json` output has at least
//! `id start_key end_key epoch leader peers[] {id store_id store_state role}`, with region
//! boundaries as escaped bytes. Human-readable output decodes them ([`super::key_encoding`]).

use super::health::{HealthChecker, RegionProblem};
use super::key_encoding::{KeyspaceNames, SpaceArgs};
use super::pd_api;
use crate::connection::Endpoints;
use crate::error::{CliError, CliResult, Context};
use crate::table::{Output, bytes, columns, text, truncated};
use crate::text::escape;
use bytes::Bytes;
use serde_json::{Value, json};
use yadkv_client::Api;
use yadkv_proto::metapb::{PeerRole, Region};

/// Lists regions, optionally filtered by key space, store and problem.
pub(super) async fn list(
    pd: &Endpoints,
    space: &SpaceArgs,
    store: Option<u64>,
    problem: Option<RegionProblem>,
) -> CliResult<Output> {
    let stores = pd_api::stores(pd).await?;
    let known = |id: u64| stores.iter().any(|shown| shown["store"]["id"] == id);
    if let Some(id) = store.filter(|id| !known(*id)) {
        return Err(CliError(format!(
            "store {id} was not found: `yadkv ctl store` lists them"
        )));
    }
    let checker = HealthChecker::new(&stores, pd_api::replicas(pd).await?);
    let on = |region: &Value, id: u64| {
        let mut peers = region["peers"].as_array().into_iter().flatten();
        peers.any(|peer| peer["store_id"] == id)
    };
    let regions = selected(pd, space).await?;
    let wanted = regions.into_iter().filter(|region| {
        store.is_none_or(|id| on(region, id))
            && problem.is_none_or(|problem| checker.has(region, problem))
    });
    Ok(table(pd, wanted.map(|region| row(&region, &checker)).collect()).await)
}

/// Returns all regions, or those of `--keyspace`. `--txn` leaves out its raw ones.
async fn selected(pd: &Endpoints, args: &SpaceArgs) -> CliResult<Vec<Value>> {
    if !args.is_given() {
        return pd_api::regions(pd).await;
    }
    let space = args.resolve(pd).await?;
    let id = space
        .keyspace()
        .ok_or_else(|| CliError("--api v1 applies only to --key".into()))?;
    let mut regions = pd_api::regions_of_keyspace(pd, id).await?;
    if args.txn {
        let starts: Result<Vec<_>, _> = regions
            .iter()
            .map(|region| hex::decode(text(&region["start_key"])))
            .collect();
        let starts = starts
            .map_err(|_| CliError("--txn needs the regions' keys, which PD has redacted".into()))?;
        regions.drain(..starts.partition_point(|start| !space.all().contains(start)));
    }
    Ok(regions)
}

async fn table(pd: &Endpoints, rows: Vec<Value>) -> Output {
    let keyspaces = KeyspaceNames::load(pd).await;
    let names = [
        "ID", "START", "END", "EPOCH", "LEADER", "SIZE", "KEYS", "PEERS",
    ];
    let cells: Vec<_> = rows.iter().map(|row| cells(row, &keyspaces)).collect();
    let human_lines = columns(&names, &cells);
    Output::both(rows, human_lines)
}

/// Returns the id of the region that contains a key.
pub(super) async fn id_by_key(pd: &Endpoints, space: &SpaceArgs, typed: &str) -> CliResult<u64> {
    let key = space.resolve(pd).await?.routing_key(typed)?;
    let found = pd.connect(Api::V1).await?.admin().region_by_key(key).await;
    let found = found.context("region")?.and_then(|found| found.region);
    found
        .map(|region| region.id)
        .ok_or_else(|| CliError(format!("key {typed}: no region contains it yet")))
}

/// Splits regions and returns a table of the resulting regions.
pub(super) async fn split(
    pd: &Endpoints,
    space: &SpaceArgs,
    typed: &[String],
    region: Option<u64>,
) -> CliResult<Output> {
    let space = space.resolve(pd).await?;
    let keys: Vec<_> = typed
        .iter()
        .map(|key| space.routing_key(key))
        .collect::<Result<_, _>>()?;
    match pd
        .connect(Api::V1)
        .await?
        .admin()
        .split_regions(keys.clone(), region)
        .await
    {
        Ok(regions) => Ok(table(pd, regions.iter().map(split_row).collect()).await),
        Err(error) => {
            // Stores report encoded keys, so decode them in the error message.
            let keyspaces = KeyspaceNames::load(pd).await;
            let decode = |text: String, key: &Bytes| {
                text.replace(&key.escape_ascii().to_string(), &keyspaces.describe(key))
            };
            Err(CliError(
                keys.iter().fold(format!("split: {error}"), decode),
            ))
        }
    }
}

/// Converts a region from PD's JSON to an output row.
pub(super) fn row(region: &Value, checker: &HealthChecker) -> Value {
    let peers = region["peers"].as_array().into_iter().flatten();
    let leader = &region["leader"];
    let leader = leader["id"]
        .as_u64()
        .filter(|id| *id > 0)
        .map(|id| json!({ "id": id, "store_id": leader["store_id"], "term": region["term"] }));
    json!({
        "id": region["id"],
        "start_key": key(&region["start_key"]),
        "end_key": key(&region["end_key"]),
        "epoch": region["epoch"],
        "leader": leader,
        "approximate_bytes": region["approximate_bytes"],
        "approximate_keys": region["approximate_keys"],
        "load": region["load"],
        "reported_seconds_ago": region["reported_seconds_ago"],
        "peers": peers.map(|peer| peer_row(peer, region, checker)).collect::<Vec<_>>(),
    })
}

fn peer_row(peer: &Value, region: &Value, checker: &HealthChecker) -> Value {
    let list = |name: &str| region[name].as_array().into_iter().flatten();
    let down = list("down_peers").find(|down| down["peer"]["id"] == peer["id"]);
    let pending = list("pending_peers").any(|pending| pending["id"] == peer["id"]);
    let state = match (down, pending) {
        (Some(_), _) => "down",
        (None, true) => "pending",
        (None, false) => "normal",
    };
    json!({
        "id": peer["id"],
        "store_id": peer["store_id"],
        "store_state": checker.state(&peer["store_id"]),
        "role": peer["role_name"],
        "state": state,
        "down_seconds": down.map(|down| &down["down_seconds"]),
    })
}

/// Returns the row of a newly split region, for which only the descriptor is known.
fn split_row(region: &Region) -> Value {
    let epoch = region.region_epoch.unwrap_or_default();
    let peers = region.peers.iter().map(|peer| {
        let role = PeerRole::try_from(peer.role).map_or("Unknown", |role| role.as_str_name());
        json!({ "id": peer.id, "store_id": peer.store_id, "role": role })
    });
    json!({
        "id": region.id,
        "start_key": escape(&region.start_key),
        "end_key": escape(&region.end_key),
        "epoch": { "conf_ver": epoch.conf_ver, "version": epoch.version },
        "leader": null,
        "peers": peers.collect::<Vec<_>>(),
    })
}

/// Converts a key from PD's hexadecimal format to escaped text, or to null if it is not
/// hexadecimal.
pub(super) fn key(shown: &Value) -> Value {
    let digits = shown.as_str().unwrap_or_default();
    hex::decode(digits).map_or(Value::Null, |bytes| escape(&bytes).into())
}

/// Formats a region epoch as `conf_ver.version`.
pub(super) fn epoch(row: &Value) -> String {
    let epoch = &row["epoch"];
    format!("{}.{}", text(&epoch["conf_ver"]), text(&epoch["version"]))
}

/// Formats a peer's state, including how long it has been down.
pub(super) fn peer_state(peer: &Value) -> String {
    match peer["down_seconds"].as_u64() {
        Some(seconds) => format!("down for {seconds} s"),
        None => match peer["state"].as_str() {
            Some("normal") => "ok".into(),
            _ => text(&peer["state"]),
        },
    }
}

/// Formats a table row. A healthy voter appears as its store id, `2`; any other peer is annotated,
/// `2 (Learner, pending)`.
fn cells(row: &Value, keyspaces: &KeyspaceNames) -> Vec<String> {
    let leader = row["leader"]["store_id"].as_u64();
    let peers = row["peers"].as_array().into_iter().flatten().map(|peer| {
        let mut marks = Vec::new();
        if peer["role"] != "Voter" {
            marks.push(text(&peer["role"]));
        }
        if peer["state"] != "normal" {
            marks.push(peer_state(peer));
        }
        match marks.is_empty() {
            true => text(&peer["store_id"]),
            false => format!("{} ({})", text(&peer["store_id"]), marks.join(", ")),
        }
    });
    vec![
        text(&row["id"]),
        truncated(&keyspaces.boundary(&row["start_key"])),
        truncated(&keyspaces.boundary(&row["end_key"])),
        epoch(row),
        leader.map_or("-".into(), |store| format!("store {store}")),
        bytes(&row["approximate_bytes"]),
        text(&row["approximate_keys"]),
        format!("stores {}", peers.collect::<Vec<_>>().join(", ")),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_shown_as_text() {
        assert_eq!(key(&json!("61005C")), "a\\x00\\\\");
        assert_eq!(key(&json!("")), "");
        for bad in [json!("6"), json!("zz"), json!("6é6")] {
            assert_eq!(key(&bad), Value::Null, "{bad}");
        }
    }
}
