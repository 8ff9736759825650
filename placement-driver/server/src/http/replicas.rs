//! Each store's view of a region: `GET /pd/api/v1/region/id/ID/replicas`.
//!
//! PD fetches `/regions/ID` from the stores, which a browser may be unable to reach, and returns
//! `{replicas: [{store_id, replica, error}]}`. A store that exceeds [`ANSWER_MAX`] gets an `error`.

use super::forward::forward;
use super::{Http, id, refused};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::future::join_all;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::time::Duration;

const ANSWER_MAX: Duration = Duration::from_secs(1);

pub(super) async fn show(
    State(http): State<Http>,
    Path(region): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let id = match id("region", &region) {
        Ok(id) => id,
        Err(refusal) => return *refusal,
    };
    let request = (Method::GET, uri, Bytes::new());
    let ask = || async {
        let overview = http.recent().await?;
        let found = overview.regions.iter().find(|shown| shown.region.id == id);
        let Some(shown) = found else {
            let reason = format!("region {id} was not found: list the regions\n");
            return Ok((StatusCode::NOT_FOUND, reason).into_response());
        };
        let asked = shown.region.peers.iter().map(async |peer| {
            let mut stores = overview.stores.iter();
            let store = stores.find(|shown| shown.store.id == peer.store_id);
            let address = store.map_or("", |shown| &shown.store.status_address);
            match replica(&http, address, id).await {
                Ok(replica) => json!({ "store_id": peer.store_id, "replica": replica }),
                Err(error) => json!({ "store_id": peer.store_id, "error": error }),
            }
        });
        Ok(Json(json!({ "replicas": join_all(asked).await })).into_response())
    };
    let answer = http.at_the_leader(&headers, request, ask).await;
    answer.unwrap_or_else(|refusal| refused(&refusal))
}

async fn replica(http: &Http, address: &str, id: u64) -> Result<Value, String> {
    let uri: Uri = format!("/regions/{id}")
        .parse()
        .map_err(|_| "invalid path")?;
    let (nobody, request) = (HeaderMap::new(), (Method::GET, uri, Bytes::new()));
    let tls = http.door.forwarder.tls();
    let asked = forward(tls, address, &nobody, &request);
    let answer = tokio::time::timeout(ANSWER_MAX, asked).await;
    let answer = answer.map_err(|_| "the store is not responding")?;
    let answer = answer.map_err(|error| error.to_string())?;
    if answer.status() != StatusCode::OK {
        return Err("the store has no replica".into());
    }
    let body = answer.into_body().collect().await;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    serde_json::from_slice(&body).map_err(|error| error.to_string())
}
