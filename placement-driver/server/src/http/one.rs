//! Single regions and stores. An unknown id gets status 404, and a malformed one 400.

use super::facts::for_caller;
use super::{Http, facts, show_region, show_store};
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};

/// Parses an id in a path, or returns a 400 response.
pub(super) fn id(what: &str, written: &str) -> Result<u64, Box<Response>> {
    written.parse().map_err(|_| {
        let reason = format!("{written:?} is not a {what} id: use a number\n");
        Box::new((StatusCode::BAD_REQUEST, reason).into_response())
    })
}

pub(super) async fn region(
    State(http): State<Http>,
    Path(region): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let id = match id("region", &region) {
        Ok(id) => id,
        Err(refusal) => return *refusal,
    };
    http.show_one(&headers, &uri, |overview| {
        let found = overview.regions.iter().find(|shown| shown.region.id == id);
        found
            .map(|region| show_region(region, http.keys))
            .ok_or(format!(
                "region {id} was not found: list the regions; it may have been merged"
            ))
    })
    .await
}

pub(super) async fn store(
    State(http): State<Http>,
    Path(store): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let id = match id("store", &store) {
        Ok(id) => id,
        Err(refusal) => return *refusal,
    };
    http.show_one(&headers, &uri, |overview| {
        let found = overview.stores.iter().find(|shown| shown.store.id == id);
        let none = || format!("store {id} was not found: list the stores");
        let found = found
            .map(|store| show_store(overview, store))
            .ok_or_else(none)?;
        Ok(for_caller(found, &headers))
    })
    .await
}

pub(super) async fn replication(
    State(http): State<Http>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    http.show(&headers, &uri, facts::replication).await
}
