//! `yadkv ctl region ID`: combines PD's record of a region, the leader's replication progress for
//! each peer, and each replica's own state.
//!
//! The status ports of the region's stores are queried concurrently, with a timeout of one second.
//! A failure affects only that store's row: `unreachable` holds the reason if the store does not
//! respond, and `error` if it responds with an error.

use super::health::HealthChecker;
use super::key_encoding::KeyspaceNames;
use super::pd_api;
use super::region;
use crate::connection::Endpoints;
use crate::connection::http::{QueryError, query_status};
use crate::error::CliResult;
use crate::table::{Output, bytes, columns, duration, load, text};
use futures::future::join_all;
use serde_json::{Value, json};

/// The fields of the leader's replication progress for a peer.
const PROGRESS_FIELDS: [&str; 5] = [
    "lag",
    "matched_index",
    "replication",
    "silence_seconds",
    "snapshot",
];

pub(super) async fn show(pd: &Endpoints, id: u64) -> CliResult<Output> {
    let region = pd_api::region(pd, id).await?;
    let stores = pd_api::stores(pd).await?;
    // The target replica count is not used here.
    let mut row = region::row(&region, &HealthChecker::new(&stores, 0));
    let peers = row["peers"].as_array().into_iter().flatten();
    let queries = peers.map(|peer| request_json(pd, &stores, &peer["store_id"], id));
    let status = join_all(queries).await;
    let leader = leader_of(&status).cloned();
    let peers = row["peers"].as_array_mut().into_iter().flatten();
    for (peer, status) in peers.zip(status) {
        add_peer_state(peer, status, &stores, leader.as_ref());
    }
    if let Some(leader) = &leader {
        apply_leader_state(&mut row, leader);
    }
    let human_lines = describe(&row, &KeyspaceNames::load(pd).await);
    Ok(Output::both(vec![row], human_lines))
}

fn store<'a>(stores: &'a [Value], id: &Value) -> &'a Value {
    let found = stores.iter().find(|shown| shown["store"]["id"] == *id);
    found.map_or(&Value::Null, |shown| &shown["store"])
}

async fn request_json(
    pd: &Endpoints,
    stores: &[Value],
    id: &Value,
    region: u64,
) -> Result<Value, QueryError> {
    match store(stores, id)["status_address"].as_str() {
        None | Some("") => {
            let reason = format!("store {id} has no status address: set store.status_addr");
            Err(QueryError::Unreachable(reason))
        }
        Some(address) => query_status(&pd.at(address), &format!("/regions/{region}")).await,
    }
}

/// Returns the leader with the highest term, which ignores a deposed leader that has not stepped
/// down yet.
fn leader_of(status: &[Result<Value, QueryError>]) -> Option<&Value> {
    let replicas = status.iter().flatten();
    let leaders = replicas.filter(|replica| replica["role"] == "Leader");
    leaders.max_by_key(|replica| replica["term"].as_u64())
}

/// Adds the leader's progress and the replica's own state to a peer's row.
fn add_peer_state(
    peer: &mut Value,
    status: Result<Value, QueryError>,
    stores: &[Value],
    leader: Option<&Value>,
) {
    peer["store_address"] = store(stores, &peer["store_id"])["address"].clone();
    let mut followers = leader
        .and_then(|leader| leader["followers"].as_array())
        .into_iter()
        .flatten();
    let view = followers.find(|follower| follower["id"] == peer["id"]);
    for field in PROGRESS_FIELDS {
        peer[field] = view.map_or(Value::Null, |view| view[field].clone());
    }
    if let Some(leader) = leader.filter(|leader| leader["peer_id"] == peer["id"]) {
        peer["lag"] = json!(0);
        peer["matched_index"] = leader["last_index"].clone();
    }
    let (mut replica, mut unreachable, mut error) = (Value::Null, None, None);
    match status {
        Ok(mut status) => {
            // The output already has this information elsewhere.
            if let Some(fields) = status.as_object_mut() {
                fields.remove("followers");
                fields.remove("region_id");
            }
            replica = status;
        }
        Err(QueryError::Unreachable(reason)) => unreachable = Some(reason),
        Err(QueryError::Refused(reason)) => error = Some(reason),
    }
    peer["replica"] = replica;
    peer["unreachable"] = json!(unreachable);
    peer["error"] = json!(error);
}

/// Replaces PD's leader and size with the leader's own values, unless PD knows a later term.
fn apply_leader_state(row: &mut Value, leader: &Value) {
    let known = row["leader"]["term"].as_u64();
    if known > leader["term"].as_u64() {
        return;
    }
    let peers = row["peers"].as_array().into_iter().flatten();
    let own = peers.clone().find(|peer| peer["id"] == leader["peer_id"]);
    let store = own.map_or(Value::Null, |peer| peer["store_id"].clone());
    row["leader"] = json!({ "id": leader["peer_id"], "store_id": store, "term": leader["term"] });
    for field in ["approximate_bytes", "approximate_keys"] {
        row[field] = leader[field].clone();
    }
}

fn describe(row: &Value, keyspaces: &KeyspaceNames) -> Vec<String> {
    let leader = &row["leader"];
    let led = match leader["id"].as_u64() {
        Some(id) => format!(
            "peer {id} on store {} in term {}",
            text(&leader["store_id"]),
            text(&leader["term"])
        ),
        None => "unknown".into(),
    };
    let mut lines = vec![
        format!("region:  {}", text(&row["id"])),
        format!("from:    {}", text(&keyspaces.boundary(&row["start_key"]))),
        format!("to:      {}", text(&keyspaces.boundary(&row["end_key"]))),
        format!("epoch:   {} (conf_ver.version)", region::epoch(row)),
        format!("leader:  {led}"),
        format!(
            "size:    about {} in {} keys",
            bytes(&row["approximate_bytes"]),
            text(&row["approximate_keys"])
        ),
        format!("load:    {}", load(&row["load"])),
        format!("report:  {} ago", duration(&row["reported_seconds_ago"])),
        String::new(),
    ];
    let peers: Vec<&Value> = row["peers"].as_array().into_iter().flatten().collect();
    let names = [
        "PEER",
        "STORE",
        "ADDRESS",
        "STORE STATE",
        "ROLE",
        "STATE",
        "LAG",
        "SNAPSHOT",
        "REPLICA",
        "TERM",
        "COMMIT",
        "APPLIED",
        "LOG",
        "WAITING",
    ];
    let cells: Vec<_> = peers.iter().map(|peer| cells(peer)).collect();
    lines.extend(columns(&names, &cells));
    for peer in peers {
        let store = text(&peer["store_id"]);
        if let Some(reason) = peer["unreachable"].as_str() {
            lines.push(format!("store {store} is unreachable: {reason}"));
        }
        if let Some(reason) = peer["error"].as_str() {
            lines.push(format!("store {store} returned an error: {reason}"));
        }
    }
    lines
}

fn cells(peer: &Value) -> Vec<String> {
    let replica = &peer["replica"];
    let log = match replica["last_index"].is_null() {
        true => "-".into(),
        false => format!("{}..={}", replica["first_index"], replica["last_index"]),
    };
    let state = match (&peer["unreachable"], &replica["merging_into"]) {
        (Value::String(_), _) => "unreachable".into(),
        (_, Value::Number(target)) => format!("merging into {target}"),
        _ => text(&replica["state"]),
    };
    vec![
        text(&peer["id"]),
        text(&peer["store_id"]),
        text(&peer["store_address"]),
        text(&peer["store_state"]),
        text(&peer["role"]),
        region::peer_state(peer),
        text(&peer["lag"]),
        snapshot(&peer["snapshot"]),
        state,
        text(&replica["term"]),
        text(&replica["commit_index"]),
        text(&replica["applied_index"]),
        log,
        waiting(replica),
    ]
}

/// Formats the progress of a snapshot transfer.
fn snapshot(snapshot: &Value) -> String {
    if snapshot.is_null() {
        return "-".into();
    }
    let since = duration(&snapshot["seconds"]);
    match snapshot["sent_bytes"].is_null() {
        true => format!("queued for {since}"),
        false => format!(
            "{} of about {} in {since}",
            bytes(&snapshot["sent_bytes"]),
            bytes(&snapshot["approximate_bytes"])
        ),
    }
}

/// Formats the counts of a replica's pending requests, or `-` if it has none.
fn waiting(replica: &Value) -> String {
    let kinds = [
        ("queued_writes", "writes"),
        ("proposed_entries", "entries"),
        ("waiting_reads", "reads"),
        ("parked_requests", "parked"),
    ];
    let waiting = kinds.iter().filter_map(|(field, name)| {
        let count = replica[field].as_u64().filter(|count| *count > 0)?;
        Some(format!("{count} {name}"))
    });
    let waiting: Vec<String> = waiting.collect();
    match waiting.is_empty() {
        true => "-".into(),
        false => waiting.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(role: &str, term: u64) -> Result<Value, QueryError> {
        Ok(json!({ "role": role, "term": term }))
    }

    #[test]
    fn leader_with_the_highest_term_wins() {
        let silent = Err(QueryError::Unreachable("gone".into()));
        let status = [
            replica("Leader", 6),
            replica("Leader", 7),
            replica("Follower", 9),
            silent,
        ];
        assert_eq!(
            leader_of(&status).map(|leader| &leader["term"]),
            Some(&json!(7))
        );
        assert_eq!(leader_of(&status[2..]), None);
    }

    #[test]
    fn leader_known_to_pd_is_kept_if_its_term_is_higher() {
        let known = json!({ "id": 1, "store_id": 1, "term": 8 });
        let mut row = json!({ "leader": known, "peers": [{ "id": 2, "store_id": 5 }] });
        let mut leader = json!({ "peer_id": 2, "term": 7 });
        apply_leader_state(&mut row, &leader);
        assert_eq!(row["leader"]["id"], 1);
        leader["term"] = json!(9);
        apply_leader_state(&mut row, &leader);
        assert_eq!(row["leader"], json!({ "id": 2, "store_id": 5, "term": 9 }));
    }
}
