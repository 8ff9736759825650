//! `yadkv ctl region ID`: combines PD's record of a region, the leader's replication progress for
//! each peer, and each replica's own state.
//!
//! The status ports of the region's stores are queried concurrently, with a timeout of one second.
//! A failure affects only that store's row: `unreachable` holds the reason if the store does not
//! respond, and `error` if it responds with an error.

use super::key_encoding::keyspace_names;
use super::pd_api;
use super::region::{self, Leader, PeerRow, RegionRow};
use crate::connection::Endpoints;
use crate::connection::http::{QueryError, query_status};
use crate::error::CliResult;
use crate::table::{Output, bytes, cell, columns, duration, load, optional};
use futures::future::join_all;
use serde::{Serialize, Serializer};
use serde_json::json;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::key::KeyspaceNames;
use yadkv_admin_api::replica::{RaftState, Replica, SnapshotTransfer};
use yadkv_admin_api::store::{Store, StoreInfo};
use yadkv_doctor::health::HealthChecker;

/// A store's response about its replica.
type Status = Result<Verbatim<Replica>, QueryError>;

/// A peer in the row of `--json`.
#[derive(Default, Serialize)]
struct PeerDetail {
    #[serde(flatten)]
    peer: PeerRow,
    store_address: Option<String>,
    #[serde(flatten)]
    progress: Progress,
    #[serde(serialize_with = "serialize_replica")]
    replica: Option<Verbatim<Replica>>,
    unreachable: Option<String>,
    error: Option<String>,
}

/// The leader's replication progress for a peer.
#[derive(Default, Serialize)]
struct Progress {
    lag: Option<u64>,
    matched_index: Option<u64>,
    replication: Option<String>,
    silence_seconds: Option<f64>,
    snapshot: Option<Verbatim<SnapshotTransfer>>,
}

fn serialize_replica<S: Serializer>(
    replica: &Option<Verbatim<Replica>>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut replica = json!(replica);
    // The output already has this information elsewhere.
    if let Some(fields) = replica.as_object_mut() {
        fields.remove("followers");
        fields.remove("region_id");
    }
    replica.serialize(serializer)
}

pub(super) async fn show(pd: &Endpoints, id: u64) -> CliResult<Output> {
    let region = pd_api::region(pd, id).await?;
    let stores = pd_api::stores(pd).await?;
    // The target replica count is not used here.
    let checker = HealthChecker::new(&stores, 0);
    let mut row = region::row(&region, |peer| PeerDetail {
        peer: region::peer_row(peer, &region, &checker),
        store_address: store(&stores, peer.store_id).map(|store| store.address.clone()),
        ..PeerDetail::default()
    });
    let peers = region.peers.iter();
    let queries = peers.map(|peer| request_json(pd, &stores, peer.store_id, id));
    let status = join_all(queries).await;
    let leader = leader_of(&status).cloned();
    for (peer, status) in row.peers.iter_mut().zip(status) {
        add_peer_state(peer, status, leader.as_ref());
    }
    if let Some(leader) = &leader {
        apply_leader_state(&mut row, leader);
    }
    let human_lines = describe(&row, &keyspace_names(pd).await);
    Ok(Output::both(vec![json!(row)], human_lines))
}

fn store(stores: &[StoreInfo], id: u64) -> Option<&Store> {
    let mut stores = stores.iter().map(|shown| &shown.store);
    stores.find(|store| store.id == id)
}

async fn request_json(pd: &Endpoints, stores: &[StoreInfo], id: u64, region: u64) -> Status {
    match store(stores, id).map(|store| store.status_address.as_str()) {
        None | Some("") => {
            let reason = format!("store {id} has no status address: set store.status_addr");
            Err(QueryError::Unreachable(reason))
        }
        Some(address) => query_status(&pd.at(address), &format!("/regions/{region}")).await,
    }
}

fn leader_of(status: &[Status]) -> Option<&RaftState> {
    RaftState::leader_among(status.iter().flatten().map(|replica| &**replica))
}

/// Adds the leader's progress and the replica's own state to a peer's row.
fn add_peer_state(detail: &mut PeerDetail, status: Status, leader: Option<&RaftState>) {
    let id = detail.peer.id;
    let mut followers = leader.into_iter().flat_map(|leader| &leader.followers);
    if let Some(view) = followers.find(|follower| follower.id == id) {
        detail.progress = Progress {
            lag: Some(view.lag),
            matched_index: Some(view.matched_index),
            replication: Some(view.replication.clone()),
            silence_seconds: Some(view.silence_seconds),
            snapshot: view.snapshot.clone(),
        };
    }
    if let Some(leader) = leader.filter(|leader| leader.peer_id == id) {
        detail.progress.lag = Some(0);
        detail.progress.matched_index = Some(leader.last_index);
    }
    match status {
        Ok(replica) => detail.replica = Some(replica),
        Err(QueryError::Unreachable(reason)) => detail.unreachable = Some(reason),
        Err(QueryError::Refused(reason)) => detail.error = Some(reason),
    }
}

/// Replaces PD's leader and size with the leader's own values, unless PD knows a later term.
fn apply_leader_state(row: &mut RegionRow<PeerDetail>, leader: &RaftState) {
    let known = row.leader.as_ref().and_then(|known| known.term);
    if known > Some(leader.term) {
        return;
    }
    let mut peers = row.peers.iter().map(|detail| &detail.peer);
    let own = peers.find(|peer| peer.id == leader.peer_id);
    row.leader = Some(Leader {
        id: leader.peer_id,
        store_id: own.map(|peer| peer.store_id),
        term: Some(leader.term),
    });
    let report = row.report.get_or_insert_default();
    report.approximate_bytes = leader.approximate_bytes;
    report.approximate_keys = leader.approximate_keys;
}

fn describe(row: &RegionRow<PeerDetail>, keyspaces: &KeyspaceNames) -> Vec<String> {
    let led = match &row.leader {
        Some(leader) => format!(
            "peer {} on store {} in term {}",
            leader.id,
            optional(leader.store_id),
            optional(leader.term)
        ),
        None => "unknown".into(),
    };
    let boundary = |key: &Option<String>| cell(keyspaces.boundary(key.as_deref()));
    let report = row.report.unwrap_or_default();
    let mut lines = vec![
        format!("region:  {}", row.id),
        format!("from:    {}", boundary(&row.start_key)),
        format!("to:      {}", boundary(&row.end_key)),
        format!("epoch:   {} (conf_ver.version)", region::epoch(&row.epoch)),
        format!("leader:  {led}"),
        format!(
            "size:    about {} in {} keys",
            bytes(report.approximate_bytes),
            optional(report.approximate_keys)
        ),
        format!("load:    {}", load(report.load)),
        format!("report:  {} ago", duration(report.reported_seconds_ago)),
        String::new(),
    ];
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
    let cells: Vec<_> = row.peers.iter().map(cells).collect();
    lines.extend(columns(&names, &cells));
    for detail in &row.peers {
        let store = detail.peer.store_id;
        if let Some(reason) = &detail.unreachable {
            lines.push(format!("store {store} is unreachable: {reason}"));
        }
        if let Some(reason) = &detail.error {
            lines.push(format!("store {store} returned an error: {reason}"));
        }
    }
    lines
}

fn cells(detail: &PeerDetail) -> Vec<String> {
    let peer = &detail.peer;
    let replica = detail.replica.as_deref();
    let raft = replica.and_then(|replica| replica.raft.as_ref());
    let state = match (&detail.unreachable, raft.and_then(|raft| raft.merging_into)) {
        (Some(_), _) => "unreachable".into(),
        (_, Some(target)) => format!("merging into {target}"),
        _ => optional(replica.map(|replica| &replica.state)),
    };
    vec![
        peer.id.to_string(),
        peer.store_id.to_string(),
        optional(detail.store_address.as_ref()),
        optional(peer.health.as_ref().map(|health| &health.store_state)),
        peer.role.clone(),
        region::peer_state(peer),
        optional(detail.progress.lag),
        optional(detail.progress.snapshot.as_deref().map(snapshot)),
        state,
        optional(raft.map(|raft| raft.term)),
        optional(raft.map(|raft| raft.commit_index)),
        optional(raft.map(|raft| raft.applied_index)),
        optional(raft.map(|raft| format!("{}..={}", raft.first_index, raft.last_index))),
        optional(raft.map(waiting)),
    ]
}

/// Formats the progress of a snapshot transfer.
fn snapshot(snapshot: &SnapshotTransfer) -> String {
    let since = duration(snapshot.seconds);
    match snapshot.sent_bytes {
        None => format!("queued for {since}"),
        Some(sent) => format!(
            "{} of about {} in {since}",
            bytes(sent),
            bytes(snapshot.approximate_bytes)
        ),
    }
}

/// Formats the counts of a replica's pending requests. The text is empty if it has none.
fn waiting(replica: &RaftState) -> String {
    let kinds = [
        (replica.queued_writes, "writes"),
        (replica.proposed_entries, "entries"),
        (replica.waiting_reads, "reads"),
        (replica.parked_requests, "parked"),
    ];
    let waiting = kinds.iter().filter(|(count, _)| *count > 0);
    let waiting = waiting.map(|(count, name)| format!("{count} {name}"));
    waiting.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(role: &str, term: u64) -> Status {
        Ok(Verbatim::from(Replica {
            region_id: 1,
            state: "normal".into(),
            raft: Some(RaftState {
                role: role.into(),
                term,
                ..RaftState::default()
            }),
        }))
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
        assert_eq!(leader_of(&status).map(|leader| leader.term), Some(7));
        assert!(leader_of(&status[2..]).is_none());
    }

    #[test]
    fn leader_known_to_pd_is_kept_if_its_term_is_higher() {
        let led_by = |id, store, term| {
            Some(Leader {
                id,
                store_id: Some(store),
                term: Some(term),
            })
        };
        let mut detail = PeerDetail::default();
        detail.peer.id = 2;
        detail.peer.store_id = 5;
        let mut row = RegionRow {
            leader: led_by(1, 1, 8),
            peers: vec![detail],
            ..RegionRow::default()
        };
        let mut leader = RaftState {
            peer_id: 2,
            term: 7,
            ..RaftState::default()
        };
        apply_leader_state(&mut row, &leader);
        assert_eq!(row.leader, led_by(1, 1, 8));
        leader.term = 9;
        apply_leader_state(&mut row, &leader);
        assert_eq!(row.leader, led_by(2, 5, 9));
    }
}
