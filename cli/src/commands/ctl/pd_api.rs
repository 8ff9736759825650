//! Reads stores and regions from PD's HTTP API.
//!
//! Regions are in key order. A field is null if no heartbeat has supplied it yet, or if PD runs a
//! release that lacks it.

use crate::connection::Endpoints;
use crate::connection::http::request_json;
use crate::error::CliResult;
use hyper::Method;
use serde_json::Value;

/// Returns all stores, each as an object with `store` and `status`.
pub(super) async fn stores(pd: &Endpoints) -> CliResult<Vec<Value>> {
    list(pd, "/pd/api/v1/stores", "stores").await
}

pub(super) async fn regions(pd: &Endpoints) -> CliResult<Vec<Value>> {
    list(pd, "/pd/api/v1/regions", "regions").await
}

pub(super) async fn region(pd: &Endpoints, id: u64) -> CliResult<Value> {
    get(pd, &format!("/pd/api/v1/region/id/{id}")).await
}

pub(super) async fn store(pd: &Endpoints, id: u64) -> CliResult<Value> {
    get(pd, &format!("/pd/api/v1/store/{id}")).await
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
