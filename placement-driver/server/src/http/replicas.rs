//! Each store's view of a region: `GET /pd/api/v1/region/id/ID/replicas`.
//!
//! PD fetches `/regions/ID` from the stores, which a browser may be unable to reach, and returns
//! `{replicas: [{store_id, replica, error}]}`. A store that exceeds [`RESPONSE_TIMEOUT`] gets an `error`.

use super::forward::forward;
use super::{Http, error_response, parse_id};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::future::join_all;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn show(
    State(http): State<Http>,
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
        let overview = http.cached_overview().await?;
        let found = overview.regions.iter().find(|entry| entry.region.id == id);
        let Some(entry) = found else {
            let reason = format!("region {id} was not found: list the regions\n");
            return Ok((StatusCode::NOT_FOUND, reason).into_response());
        };
        let pending = entry.region.peers.iter().map(async |peer| {
            let mut stores = overview.stores.iter();
            let store = stores.find(|entry| entry.store.id == peer.store_id);
            let address = store.map_or("", |entry| &entry.store.status_address);
            match replica(&http, address, id).await {
                Ok(replica) => json!({ "store_id": peer.store_id, "replica": replica }),
                Err(error) => json!({ "store_id": peer.store_id, "error": error }),
            }
        });
        Ok(Json(json!({ "replicas": join_all(pending).await })).into_response())
    };
    let response = http.serve_or_forward(&headers, request, ask).await;
    response.unwrap_or_else(|refusal| error_response(&refusal))
}

async fn replica(http: &Http, address: &str, id: u64) -> Result<Value, String> {
    let uri: Uri = format!("/regions/{id}")
        .parse()
        .map_err(|_| "invalid path")?;
    let (no_headers, request) = (HeaderMap::new(), (Method::GET, uri, Bytes::new()));
    let tls = http.dispatcher.forwarder.tls();
    let pending = forward(tls, address, &no_headers, &request);
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, pending).await;
    let response = response.map_err(|_| "the store is not responding")?;
    let response = response.map_err(|error| error.to_string())?;
    if response.status() != StatusCode::OK {
        return Err("the store has no replica".into());
    }
    let body = response.into_body().collect().await;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    serde_json::from_slice(&body).map_err(|error| error.to_string())
}
