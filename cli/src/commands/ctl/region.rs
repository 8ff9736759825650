//! `yadkv ctl region`: lists regions with their ranges, leaders and peers, and splits them.
//!
//! `--json` output has at least
//! `id start_key end_key epoch leader peers[] {id store_id store_state role}`, with region
//! boundaries as escaped bytes. Human-readable output decodes them ([`super::key_encoding`]).

use super::key_encoding::{SpaceArgs, keyspace_names};
use super::pd_api;
use crate::connection::Endpoints;
use crate::error::{CliResult, Context};
use crate::table::{Output, bytes, columns, json_rows, optional, truncated};
use crate::text::escape;
use anyhow::{anyhow, bail};
use bytes::Bytes;
use serde::Serialize;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::key::KeyspaceNames;
use yadkv_admin_api::region::{Epoch, Peer, Region};
use yadkv_client::Api;
use yadkv_doctor::health::{HealthChecker, RegionProblem};
use yadkv_proto::metapb::{self, PeerRole};

/// A row of `--json`. A command for one region has more about each peer.
#[derive(Default, Serialize)]
pub(super) struct RegionRow<P = PeerRow> {
    pub(super) id: u64,
    /// An escaped boundary, or `None` if PD has redacted it.
    pub(super) start_key: Option<String>,
    pub(super) end_key: Option<String>,
    pub(super) epoch: Verbatim<Epoch>,
    pub(super) leader: Option<Leader>,
    /// `None` for a newly split region.
    #[serde(flatten)]
    pub(super) report: Option<Report>,
    pub(super) peers: Vec<P>,
}

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Leader {
    pub(super) id: u64,
    pub(super) store_id: Option<u64>,
    pub(super) term: Option<u64>,
}

/// The figures of a region's last heartbeat.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct Report {
    pub(super) approximate_bytes: Option<u64>,
    pub(super) approximate_keys: Option<u64>,
    pub(super) load: Option<u64>,
    pub(super) reported_seconds_ago: Option<f64>,
}

#[derive(Default, Serialize)]
pub(super) struct PeerRow {
    pub(super) id: u64,
    pub(super) store_id: u64,
    pub(super) role: String,
    /// `None` in a newly split region.
    #[serde(flatten)]
    pub(super) health: Option<PeerHealth>,
}

#[derive(Serialize)]
pub(super) struct PeerHealth {
    pub(super) store_state: String,
    state: PeerState,
    down_seconds: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum PeerState {
    Normal,
    Pending,
    Down,
}

/// Lists regions, optionally filtered by key space, store and problem.
pub(super) async fn list(
    pd: &Endpoints,
    space: &SpaceArgs,
    store: Option<u64>,
    problem: Option<RegionProblem>,
) -> CliResult<Output> {
    let stores = pd_api::stores(pd).await?;
    let known = |id: u64| stores.iter().any(|shown| shown.store.id == id);
    if let Some(id) = store.filter(|id| !known(*id)) {
        bail!("store {id} was not found: `yadkv ctl store` lists them");
    }
    let checker = HealthChecker::new(&stores, pd_api::replicas(pd).await?);
    let on = |region: &Region, id: u64| region.peers.iter().any(|peer| peer.store_id == id);
    let regions = selected(pd, space).await?;
    let wanted = regions.into_iter().filter(|region| {
        store.is_none_or(|id| on(region, id))
            && problem.is_none_or(|problem| checker.has(region, problem))
    });
    let rows = wanted.map(|region| row(&region, |peer| peer_row(peer, &region, &checker)));
    Ok(table(pd, rows.collect()).await)
}

/// Returns all regions, or those of `--keyspace`. `--txn` leaves out its raw ones.
async fn selected(pd: &Endpoints, args: &SpaceArgs) -> CliResult<Vec<Region>> {
    if !args.is_given() {
        return pd_api::regions(pd).await;
    }
    let space = args.resolve(pd).await?;
    let id = space
        .keyspace()
        .ok_or_else(|| anyhow!("--api v1 applies only to --key"))?;
    let mut regions = pd_api::regions_of_keyspace(pd, id).await?;
    if args.txn {
        let starts: Result<Vec<_>, _> = regions
            .iter()
            .map(|region| hex::decode(&region.start_key))
            .collect();
        let starts =
            starts.map_err(|_| anyhow!("--txn needs the regions' keys, which PD has redacted"))?;
        regions.drain(..starts.partition_point(|start| !space.all().contains(start)));
    }
    Ok(regions)
}

async fn table(pd: &Endpoints, rows: Vec<RegionRow>) -> Output {
    let keyspaces = keyspace_names(pd).await;
    let names = [
        "ID", "START", "END", "EPOCH", "LEADER", "SIZE", "KEYS", "PEERS",
    ];
    let cells: Vec<_> = rows.iter().map(|row| cells(row, &keyspaces)).collect();
    let human_lines = columns(&names, &cells);
    Output::both(json_rows(&rows), human_lines)
}

/// Returns the id of the region that contains a key.
pub(super) async fn id_by_key(pd: &Endpoints, space: &SpaceArgs, typed: &str) -> CliResult<u64> {
    let key = space.resolve(pd).await?.routing_key(typed)?;
    let found = pd.connect(Api::V1).await?.admin().region_by_key(key).await;
    let found = found.context("region")?.and_then(|found| found.region);
    found
        .map(|region| region.id)
        .ok_or_else(|| anyhow!("key {typed}: no region contains it yet"))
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
            let keyspaces = keyspace_names(pd).await;
            let decode = |text: String, key: &Bytes| {
                text.replace(&key.escape_ascii().to_string(), &keyspaces.describe(key))
            };
            Err(anyhow!(keys.iter().fold(format!("split: {error}"), decode)))
        }
    }
}

/// Converts a region from PD's JSON to an output row.
pub(super) fn row<P>(region: &Region, peer_row: impl FnMut(&Peer) -> P) -> RegionRow<P> {
    let leader = region.leader.as_ref().filter(|leader| leader.id > 0);
    RegionRow {
        id: region.id,
        start_key: key(&region.start_key),
        end_key: key(&region.end_key),
        epoch: region.epoch.clone(),
        leader: leader.map(|leader| Leader {
            id: leader.id,
            store_id: Some(leader.store_id),
            term: region.term,
        }),
        report: Some(Report {
            approximate_bytes: region.approximate_bytes,
            approximate_keys: region.approximate_keys,
            load: region.load,
            reported_seconds_ago: region.reported_seconds_ago,
        }),
        peers: region.peers.iter().map(peer_row).collect(),
    }
}

pub(super) fn peer_row(peer: &Peer, region: &Region, checker: &HealthChecker) -> PeerRow {
    let is_same = |other: &Peer| other.id == peer.id;
    let mut down = region.down_peers.iter();
    let down = down.find(|down| down.peer.as_ref().is_some_and(is_same));
    let state = if down.is_some() {
        PeerState::Down
    } else if region.pending_peers.iter().any(is_same) {
        PeerState::Pending
    } else {
        PeerState::Normal
    };
    let store_state = checker.state(peer.store_id);
    PeerRow {
        id: peer.id,
        store_id: peer.store_id,
        role: peer.role_name.clone(),
        health: Some(PeerHealth {
            store_state: store_state.map_or("Unknown".into(), ToString::to_string),
            state,
            down_seconds: down.map(|down| down.down_seconds),
        }),
    }
}

/// Returns the row of a newly split region, for which only the descriptor is known.
fn split_row(region: &metapb::Region) -> RegionRow {
    let epoch = region.region_epoch.unwrap_or_default();
    let peers = region.peers.iter().map(|peer| {
        let role = PeerRole::try_from(peer.role).map_or("Unknown", |role| role.as_str_name());
        PeerRow {
            id: peer.id,
            store_id: peer.store_id,
            role: role.into(),
            health: None,
        }
    });
    RegionRow {
        id: region.id,
        start_key: Some(escape(&region.start_key)),
        end_key: Some(escape(&region.end_key)),
        epoch: Verbatim::from(Epoch {
            conf_ver: epoch.conf_ver,
            version: epoch.version,
        }),
        leader: None,
        report: None,
        peers: peers.collect(),
    }
}

/// Converts a key from PD's hexadecimal format to escaped text, or to `None` if it is not
/// hexadecimal.
pub(super) fn key(digits: &str) -> Option<String> {
    hex::decode(digits).ok().map(|bytes| escape(&bytes))
}

/// Formats a region epoch as `conf_ver.version`.
pub(super) fn epoch(epoch: &Epoch) -> String {
    format!("{}.{}", epoch.conf_ver, epoch.version)
}

/// Formats a peer's state, including how long it has been down.
pub(super) fn peer_state(peer: &PeerRow) -> String {
    optional(peer.health.as_ref().map(|health| match health.state {
        PeerState::Normal => "ok".into(),
        PeerState::Pending => "pending".into(),
        PeerState::Down => format!("down for {} s", optional(health.down_seconds)),
    }))
}

/// Formats a table row. A healthy voter appears as its store id, `2`; any other peer is annotated,
/// `2 (Learner, pending)`.
fn cells(row: &RegionRow, keyspaces: &KeyspaceNames) -> Vec<String> {
    let leader = row.leader.as_ref().and_then(|leader| leader.store_id);
    let report = row.report.unwrap_or_default();
    let peers = row.peers.iter().map(|peer| {
        let mut marks = Vec::new();
        if peer.role != "Voter" {
            marks.push(peer.role.clone());
        }
        let health = peer.health.as_ref();
        if health.is_some_and(|health| health.state != PeerState::Normal) {
            marks.push(peer_state(peer));
        }
        if marks.is_empty() {
            peer.store_id.to_string()
        } else {
            format!("{} ({})", peer.store_id, marks.join(", "))
        }
    });
    vec![
        row.id.to_string(),
        truncated(&keyspaces.boundary(row.start_key.as_deref())),
        truncated(&keyspaces.boundary(row.end_key.as_deref())),
        epoch(&row.epoch),
        leader.map_or("-".into(), |store| format!("store {store}")),
        bytes(report.approximate_bytes),
        optional(report.approximate_keys),
        format!("stores {}", peers.collect::<Vec<_>>().join(", ")),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_shown_as_text() {
        assert_eq!(key("61005C").as_deref(), Some("a\\x00\\\\"));
        assert_eq!(key("").as_deref(), Some(""));
        for bad in ["6", "zz", "6é6"] {
            assert_eq!(key(bad), None, "{bad}");
        }
    }
}
