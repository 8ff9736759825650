//! Reads stores and regions from PD's HTTP API.
//!
//! Regions are in key order. A field is null if no heartbeat has supplied it yet, or if PD runs a
//! release that lacks it.

use crate::connection::Endpoints;
use crate::connection::http::{KEYSPACES, request_json};
use crate::error::CliResult;
use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

/// Returns all stores, each as an object with `store` and `status`.
pub(super) async fn stores(pd: &Endpoints) -> CliResult<Vec<Value>> {
    list(pd, "/pd/api/v1/stores", "stores").await
}

pub(super) async fn regions(pd: &Endpoints) -> CliResult<Vec<Value>> {
    list(pd, "/pd/api/v1/regions", "regions").await
}

/// Returns a keyspace's raw regions, and then its transactional ones.
pub(super) async fn regions_of_keyspace(pd: &Endpoints, id: u32) -> CliResult<Vec<Value>> {
    list(
        pd,
        &format!("/pd/api/v1/regions/keyspace/id/{id}?limit=0"),
        "regions",
    )
    .await
}

pub(super) async fn region(pd: &Endpoints, id: u64) -> CliResult<Value> {
    get(pd, &format!("/pd/api/v1/region/id/{id}")).await
}

pub(super) async fn store(pd: &Endpoints, id: u64) -> CliResult<Value> {
    get(pd, &format!("/pd/api/v1/store/{id}")).await
}

pub(super) async fn keyspaces(pd: &Endpoints) -> CliResult<Vec<Value>> {
    list(pd, KEYSPACES, "keyspaces").await
}

pub(super) async fn keyspace(pd: &Endpoints, name: &str) -> CliResult<Value> {
    get(pd, &format!("{KEYSPACES}/{}", encoded(name))).await
}

/// Escapes a name for a path.
pub(super) fn encoded(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

/// Returns the target number of voters per region.
pub(super) async fn replicas(pd: &Endpoints) -> CliResult<u64> {
    let response = get(pd, "/pd/api/v1/config/replicate").await?;
    Ok(response["max-replicas"].as_u64().unwrap_or(0))
}

pub(super) async fn get(pd: &Endpoints, path: &str) -> CliResult<Value> {
    request_json(pd, Method::GET, path, None).await
}

async fn list(pd: &Endpoints, path: &str, name: &str) -> CliResult<Vec<Value>> {
    let mut response = get(pd, path).await?;
    Ok(items(&mut response[name]))
}

/// Takes the items out of a JSON array. Any other value has no items.
pub(super) fn items(list: &mut Value) -> Vec<Value> {
    list.as_array_mut().map(std::mem::take).unwrap_or_default()
}
