//! Each store's view of a region: `GET /pd/api/v1/region/id/ID/replicas`.
//!
//! PD fetches `/regions/ID` from the stores, which a browser may be unable to reach, and returns
//! `{region, range, reads, writes, leader_store_id, replicas: [{store_id, replica, error}]}`. A store that does not respond in time gets an
//! `error`. The leader is the one that says so now, which PD's `region` may not know yet.

use super::cells::Cell;
use super::key_text::KeyText;
use super::regions::show_region;
use super::{Http, error_response, parse_id};
use crate::http_client::FetchError;
use axum::Json;
use axum::extract::Path;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::future::join_all;
use serde_json::json;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::replica::{RaftState, Replica};

pub(super) async fn show(
    http: Http,
    Path(region): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let id = match parse_id("region", &region) {
        Ok(id) => id,
        Err(refusal) => return *refusal,
    };
    let request = (Method::GET, uri, Bytes::new());
    let ask = || async {
        let snapshot = http.snapshot().await?;
        let overview = &snapshot.overview;
        let found = overview.regions.iter().find(|entry| entry.region.id == id);
        let Some(entry) = found else {
            let reason = format!("region {id} was not found: it may have been merged\n");
            return Ok((StatusCode::NOT_FOUND, reason).into_response());
        };
        let pending = entry.region.peers.iter().map(async |peer| {
            let mut stores = overview.stores.iter();
            let store = stores.find(|entry| entry.store.id == peer.store_id);
            let address = store.map_or("", |entry| &entry.store.status_address);
            let path = format!("/regions/{id}");
            let fetched = http
                .fetch::<Verbatim<Replica>>(address, &path, &HeaderMap::new())
                .await;
            (peer.store_id, fetched)
        });
        let fetched = join_all(pending).await;
        let leader = RaftState::leader_among(
            fetched
                .iter()
                .filter_map(|(_, replica)| replica.as_deref().ok()),
        );
        let peers = &entry.region.peers;
        let leader = leader.and_then(|leader| peers.iter().find(|peer| peer.id == leader.peer_id));
        let replicas = fetched.iter().map(|(store, replica)| match replica {
            Ok(replica) => json!({ "store_id": store, "replica": replica }),
            Err(FetchError::Status(StatusCode::NOT_FOUND)) => {
                json!({ "store_id": store, "error": "the store has no replica" })
            }
            Err(error) => json!({ "store_id": store, "error": error.to_string() }),
        });
        let cell = Cell {
            regions: std::slice::from_ref(entry),
        };
        Ok(Json(json!({
            "region": show_region(entry, http.keys),
            "range": KeyText::new(&http).range(cell.start(), cell.end()),
            "reads": cell.reads(),
            "writes": cell.writes(),
            "leader_store_id": leader.map(|peer| peer.store_id),
            "replicas": Vec::from_iter(replicas),
        }))
        .into_response())
    };
    let response = http.serve_or_forward(&headers, request, ask).await;
    response.unwrap_or_else(|refusal| error_response(&refusal))
}
