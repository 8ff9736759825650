//! Reads stores and regions from PD's HTTP API.
//!
//! Regions are in key order. A field is null if no heartbeat has supplied it yet, or if PD runs a
//! release that lacks it.

use crate::commands::Servers;
use crate::commands::http::ask;
use crate::failure::Outcome;
use hyper::Method;
use serde_json::Value;

/// Returns all stores, each as an object with `store` and `status`.
pub(super) async fn stores(pd: &Servers) -> Outcome<Vec<Value>> {
    list(pd, "/pd/api/v1/stores", "stores").await
}

pub(super) async fn regions(pd: &Servers) -> Outcome<Vec<Value>> {
    list(pd, "/pd/api/v1/regions", "regions").await
}

pub(super) async fn region(pd: &Servers, id: u64) -> Outcome<Value> {
    get(pd, &format!("/pd/api/v1/region/id/{id}")).await
}

pub(super) async fn store(pd: &Servers, id: u64) -> Outcome<Value> {
    get(pd, &format!("/pd/api/v1/store/{id}")).await
}

/// Returns the target number of voters per region.
pub(super) async fn replicas(pd: &Servers) -> Outcome<u64> {
    let answer = get(pd, "/pd/api/v1/config/replicate").await?;
    Ok(answer["max-replicas"].as_u64().unwrap_or(0))
}

pub(super) async fn get(pd: &Servers, path: &str) -> Outcome<Value> {
    ask(pd, Method::GET, path, None).await
}

async fn list(pd: &Servers, path: &str, name: &str) -> Outcome<Vec<Value>> {
    let mut answer = get(pd, path).await?;
    Ok(items(&mut answer[name]))
}

/// Takes the items out of a JSON array. Any other value has no items.
pub(super) fn items(list: &mut Value) -> Vec<Value> {
    list.as_array_mut().map(std::mem::take).unwrap_or_default()
}
