//! Endpoints that describe the cluster's balance and explain a region's placement.
//!
//! [`yadkv_admin_api::balance`] describes their responses.

use super::forward::json_response;
use super::{Http, error_response, parse_id};
use axum::extract::Path;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use yadkv_admin_api::balance::{self as api, Balance, MoveKind, Placed, StuckRegion, Why};
use yadkv_admin_api::store;
use yadkv_placement_core::schedule::explain::{ExplainedMove, Explanation};
use yadkv_placement_core::service::query::overview::{Rebalance, StoreOverview};
use yadkv_placement_core::{Overview, RequestError};
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::Peer;

/// The limit on listed regions. The rest usually have the same reasons.
const STUCK_MAX: usize = 100;

pub(super) async fn balance(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    http.render(&headers, &uri, to_json).await
}

pub(super) fn to_json(overview: &Overview) -> Balance {
    Balance {
        leaders_deviation: Some(overview.imbalance.leaders),
        data_deviation: Some(overview.imbalance.data),
        load_deviation: Some(overview.imbalance.load),
        stuck_count: overview.stuck.len(),
        stuck: stuck(overview, |_| true),
        rebalance: overview.rebalance.as_ref().map(show_rebalance),
    }
}

fn show_rebalance(rebalance: &Rebalance) -> api::Rebalance {
    api::Rebalance {
        seconds: rebalance.duration.as_secs_f64(),
        replicas_moved: rebalance.moved.count,
        bytes_moved: rebalance.moved.bytes,
        replicas_left: rebalance.left.count,
        bytes_left: rebalance.left.bytes,
        seconds_left: rebalance.remaining().map(|left| left.as_secs_f64()),
        idle_seconds: rebalance.idle_for.as_secs_f64(),
        has_stopped: rebalance.has_stopped,
        obstacle: rebalance.obstacle.clone(),
    }
}

fn stuck(overview: &Overview, wanted: impl Fn(RegionId) -> bool) -> Vec<StuckRegion> {
    let stuck = overview.stuck.iter().filter(|(id, _)| wanted(**id));
    let show = |(id, reason): (&RegionId, &String)| StuckRegion {
        region_id: id.0,
        reason: reason.clone(),
    };
    stuck.take(STUCK_MAX).map(show).collect()
}

/// Describes the progress of a store that is being emptied, and the regions that cannot move.
pub(super) fn drain_progress(
    overview: &Overview,
    store: &StoreOverview,
) -> Option<store::DrainProgress> {
    let leaving = store.drain.as_ref()?;
    let regions = overview.regions.iter();
    let is_on = |peer: &Peer| peer.store_id == store.store.id;
    let here = regions.filter(|entry| entry.region.peers.iter().any(is_on));
    // The estimate weighs each replica too, but operators get the real bytes.
    let bytes: u64 = here.clone().filter_map(|entry| entry.size_bytes).sum();
    let seconds_left = leaving.remaining().map(|left| left.as_secs_f64());
    let here: std::collections::BTreeSet<u64> = here.map(|entry| entry.region.id).collect();
    Some(store::DrainProgress {
        seconds: leaving.since.as_secs_f64(),
        regions: store.regions,
        bytes,
        bytes_a_second: seconds_left.map_or(0, |seconds| (bytes as f64 / seconds) as u64),
        seconds_left,
        stuck: stuck(overview, |id| here.contains(&id.0)),
    })
}

pub(super) async fn why(
    http: Http,
    Path(region): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let id = match parse_id("region", &region) {
        Ok(id) => id,
        Err(error) => return *error,
    };
    let ask = || async {
        let why = http.dispatcher.handle.explain(RegionId(id)).await?;
        Ok::<_, RequestError>(match why {
            Some(why) => json_response(show(id, &why)),
            None => {
                let reason =
                    format!("region {id} was not found, or its leader has not reported yet\n");
                (StatusCode::NOT_FOUND, reason).into_response()
            }
        })
    };
    let request = (Method::GET, uri, Bytes::new());
    let response = http.serve_or_forward(&headers, request, ask).await;
    response.unwrap_or_else(|error| error_response(&error))
}

fn show(id: u64, why: &Explanation) -> Why {
    let placed = why.placed.as_ref();
    Why {
        region_id: id,
        running: why.running.clone(),
        placed: placed.map(|(reason, ago)| Placed {
            reason: reason.clone(),
            seconds_ago: ago.as_secs_f64(),
        }),
        rule: why.rule.clone(),
        stuck: why.stuck.clone(),
        approximate_bytes: why.bytes,
        load: why.load,
        whole_seconds: why.unsplittable_for.map(|whole| whole.as_secs_f64()),
        merges_into: why
            .merge
            .clone()
            .and_then(Result::ok)
            .map(|target| target.0),
        merge_barred: why
            .merge
            .clone()
            .and_then(Result::err)
            .map(|obstacle| obstacle.to_string()),
        moves: why.moves.iter().map(show_move).collect(),
    }
}

fn show_move(one: &ExplainedMove) -> api::Move {
    let candidate = &one.candidate;
    api::Move {
        kind: if candidate.change.is_copy {
            MoveKind::TransferPeer
        } else {
            MoveKind::TransferLeader
        },
        purpose: Some(candidate.purpose.name().into()),
        exchanged_region_id: candidate.exchange.map(|exchange| exchange.region.0),
        from_store_id: candidate.change.from.0,
        to_store_id: candidate.change.to.0,
        gain: candidate.score.map(|score| score.gain),
        price: candidate.score.map(|score| score.cost),
        pays: candidate.score.map(|score| score.is_worthwhile()),
        barred: one.rejection.as_ref().map(ToString::to_string),
        lacks: one.shortfall.map(|lacks| lacks.ceil() as u64),
    }
}
