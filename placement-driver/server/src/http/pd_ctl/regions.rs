//! The `region` commands that select regions: by key, store, keyspace, problem or rank.

use super::reply::{Failure, Reply, invalid, not_found};
use crate::http::forward::text_error;
use crate::http::parameters::{Parameters, unescape};
use crate::http::regions::show_region;
use crate::http::{Http, parse_id};
use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use yadkv_admin_api::region::Regions;
use yadkv_placement_core::service::query::overview::RegionOverview;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, PeerRole};
use yadkv_proto::space::Space;

/// The limit of a request without one, as in TiKV's PD.
const DEFAULT_LIMIT: usize = 16;
/// The size up to which TiKV's PD calls a region empty.
const EMPTY_BYTES_MAX: u64 = 1 << 20;

pub(super) fn routes() -> Router<Http> {
    Router::new()
        .route("/pd/api/v1/region/key/{key}", get(by_key))
        .route("/pd/api/v1/regions/key", get(scan))
        .route("/pd/api/v1/regions/count", get(count))
        .route("/pd/api/v1/regions/store/{store}", get(on_store))
        .route("/pd/api/v1/regions/check/{problem}", get(check))
        .route("/pd/api/v1/regions/sibling/{region}", get(siblings))
        .route(
            "/pd/api/v1/regions/keyspace/id/{keyspace}",
            get(in_keyspace),
        )
        .route("/pd/api/v1/regions/{order}", get(top))
}

fn list<'a>(http: &Http, regions: impl IntoIterator<Item = &'a RegionOverview>) -> Reply {
    let regions = Vec::from_iter(
        regions
            .into_iter()
            .map(|entry| show_region(entry, http.keys)),
    );
    Ok(Json(json!(Regions {
        count: regions.len(),
        regions
    })))
}

/// Returns the limit of a request. A number below 1 means all regions.
fn limit(parameters: &Parameters) -> Result<usize, Failure> {
    let given = parameters.one::<i64>("limit")?;
    Ok(given.map_or(DEFAULT_LIMIT, |limit| {
        usize::try_from(limit)
            .ok()
            .filter(|limit| *limit > 0)
            .unwrap_or(usize::MAX)
    }))
}

/// Decodes a key by the request's `format`.
fn key(http: &Http, parameters: &Parameters, given: &[u8]) -> Result<Vec<u8>, Failure> {
    // The regions at keys of the caller's choice would reveal the boundaries bit by bit.
    if !given.is_empty()
        && http
            .dispatcher
            .gate
            .session(&http.principal)
            .is_restricted()
    {
        return Err(text_error(
            StatusCode::FORBIDDEN,
            "only an admin may select regions by key",
        )
        .into());
    }
    match parameters.bytes("format")? {
        None | Some(b"") => Ok(given.to_vec()),
        Some(b"hex") => hex::decode(given)
            .map_err(|error| invalid(format!("the key is not hexadecimal: {error}"))),
        Some(_) => Err(invalid("the only format is hex")),
    }
}

async fn by_key(http: Http, uri: Uri) -> Reply {
    // `Path` would refuse a key that is not UTF-8.
    let given = unescape(uri.path().rsplit('/').next().unwrap_or_default());
    let from = KeyRange::new(key(&http, &Parameters::of(&uri), &given)?, "");
    let found = http.dispatcher.handle.regions(&from, 1).await?;
    let found = found
        .first()
        .ok_or_else(|| not_found("the cluster has no regions yet"))?;
    Ok(Json(json!(show_region(found, http.keys))))
}

async fn scan(http: Http, uri: Uri) -> Reply {
    let parameters = Parameters::of(&uri);
    let bound = |name| {
        key(
            &http,
            &parameters,
            parameters.bytes(name)?.unwrap_or_default(),
        )
    };
    let range = KeyRange::new(bound("key")?, bound("end_key")?);
    let limit = limit(&parameters)?;
    list(&http, &http.dispatcher.handle.regions(&range, limit).await?)
}

async fn count(http: Http) -> Reply {
    Ok(Json(
        json!({ "count": http.dispatcher.handle.summary().await?.region_count }),
    ))
}

async fn in_keyspace(http: Http, Path(id): Path<String>, uri: Uri) -> Reply {
    let id = parse_id("keyspace", &id)?;
    let limit = limit(&Parameters::of(&uri))?;
    let keyspace = Some(http.keyspace_with_id(id).await?.0);
    let mut regions = Vec::new();
    for txn in [false, true] {
        let range = Space { keyspace, txn }.routing_range();
        regions.extend(
            http.dispatcher
                .handle
                .regions(&range, limit - regions.len())
                .await?,
        );
    }
    list(&http, &regions)
}

async fn on_store(http: Http, Path(store): Path<String>, uri: Uri) -> Reply {
    let store = parse_id("store", &store)?;
    let matches: fn(&RegionOverview, &Peer) -> bool = match Parameters::of(&uri).bytes("type")? {
        None | Some(b"" | b"all") => |_, _| true,
        Some(b"leader") => is_leader,
        Some(b"follower") => {
            |entry, peer| !is_leader(entry, peer) && peer.role() != PeerRole::Learner
        }
        Some(b"learner") => |_, peer| peer.role() == PeerRole::Learner,
        Some(b"pending") => |entry, peer| entry.pending.iter().any(|lagging| lagging.id == peer.id),
        Some(_) => {
            return Err(invalid(
                "the type is one of all, leader, follower, learner and pending",
            ));
        }
    };
    let overview = http.dispatcher.handle.overview().await?;
    if overview.stores.iter().all(|entry| entry.store.id != store) {
        return Err(not_found(format!(
            "store {store} was not found: list the stores"
        )));
    }
    let is_here = |entry: &&RegionOverview| {
        entry
            .region
            .peers
            .iter()
            .any(|peer| peer.store_id == store && matches(entry, peer))
    };
    list(&http, overview.regions.iter().filter(is_here))
}

pub(super) fn is_leader(entry: &RegionOverview, peer: &Peer) -> bool {
    entry.leader.is_some_and(|leader| leader.id == peer.id)
}

async fn check(http: Http, Path(problem): Path<String>) -> Reply {
    let overview = http.dispatcher.handle.overview().await?;
    let rules = overview.rules.iter().map(|entry| &entry.rule);
    let voters = |replicas| {
        if replicas > 0 {
            replicas
        } else {
            overview.replicas
        }
    };
    let peers =
        BTreeMap::from_iter(rules.map(|rule| (&rule.name, voters(rule.replicas) + rule.learners)));
    let wanted = |entry: &RegionOverview| {
        let of_rule = entry.rule.as_ref().and_then(|rule| peers.get(&rule.0));
        *of_rule.unwrap_or(&overview.replicas) as usize
    };
    let leaving = overview
        .stores
        .iter()
        .filter(|entry| entry.status.is_draining());
    let leaving = BTreeSet::from_iter(leaving.map(|entry| entry.store.id));
    let has: &dyn Fn(&RegionOverview) -> bool = match problem.as_str() {
        "miss-peer" => &|entry| entry.region.peers.len() < wanted(entry),
        "extra-peer" => &|entry| entry.region.peers.len() > wanted(entry),
        "down-peer" => &|entry| !entry.down.is_empty(),
        "pending-peer" => &|entry| !entry.pending.is_empty(),
        "learner-peer" => &|entry| {
            entry
                .region
                .peers
                .iter()
                .any(|peer| peer.role() == PeerRole::Learner)
        },
        "offline-peer" => &|entry| {
            entry
                .region
                .peers
                .iter()
                .any(|peer| leaving.contains(&peer.store_id))
        },
        "empty-region" => &|entry| {
            entry
                .size_bytes
                .is_some_and(|bytes| bytes <= EMPTY_BYTES_MAX)
        },
        _ => {
            return Err(not_found(format!(
                "the check {problem:?} is not supported: use miss-peer, extra-peer, down-peer, pending-peer, learner-peer, offline-peer or empty-region"
            )));
        }
    };
    list(&http, overview.regions.iter().filter(|entry| has(entry)))
}

async fn siblings(http: Http, Path(region): Path<String>) -> Reply {
    let id = parse_id("region", &region)?;
    let regions = http.dispatcher.handle.overview().await?.regions;
    let at = regions.iter().position(|entry| entry.region.id == id);
    let at = at.ok_or_else(|| not_found(format!("region {id} was not found: list the regions")))?;
    // The position of each neighbour is fixed, so a missing one is null.
    let show = |at: Option<usize>| {
        at.and_then(|at| regions.get(at))
            .map(|entry| show_region(entry, http.keys))
    };
    Ok(Json(json!(Regions {
        count: 2,
        regions: vec![show(at.checked_sub(1)), show(Some(at + 1))]
    })))
}

async fn top(http: Http, Path(order): Path<String>, uri: Uri) -> Reply {
    let rank: fn(&RegionOverview) -> u64 = match order.as_str() {
        "readflow" => |entry| entry.flow.read_bytes as u64,
        "readquery" => |entry| entry.flow.read_keys as u64,
        "writeflow" => |entry| entry.flow.written_bytes as u64,
        "writequery" => |entry| entry.flow.writes as u64,
        "confver" => |entry| entry.region.region_epoch.unwrap_or_default().conf_ver,
        "version" => |entry| entry.region.region_epoch.unwrap_or_default().version,
        "size" => |entry| entry.size_bytes.unwrap_or(0),
        "keys" => |entry| entry.keys.unwrap_or(0),
        _ => return Err(not_found("no such endpoint")),
    };
    let limit = limit(&Parameters::of(&uri))?;
    let mut regions = http.dispatcher.handle.overview().await?.regions;
    regions.sort_by_key(|entry| std::cmp::Reverse(rank(entry)));
    list(&http, regions.iter().take(limit))
}
