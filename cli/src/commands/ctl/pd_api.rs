//! Requests to PD's HTTP API, whose JSON [`yadkv_admin_api`] describes. Regions are in key order.

use crate::connection::Endpoints;
use crate::connection::http::{KEYSPACES, request_json};
use crate::error::CliResult;
use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::keyspace::{Keyspace, Keyspaces};
use yadkv_admin_api::member::{Members, Replication};
use yadkv_admin_api::region::{Region, Regions};
use yadkv_admin_api::store::{StoreInfo, Stores};

pub(super) const MEMBERS: &str = "/pd/api/v1/members";

pub(super) async fn members(pd: &Endpoints) -> CliResult<Members> {
    get(pd, MEMBERS).await
}

pub(super) async fn stores(pd: &Endpoints) -> CliResult<Vec<StoreInfo>> {
    Ok(get::<Stores>(pd, "/pd/api/v1/stores").await?.stores)
}

pub(super) async fn regions(pd: &Endpoints) -> CliResult<Vec<Region>> {
    Ok(get::<Regions>(pd, "/pd/api/v1/regions").await?.regions)
}

/// Returns a keyspace's raw regions, and then its transactional ones.
pub(super) async fn regions_of_keyspace(pd: &Endpoints, id: u32) -> CliResult<Vec<Region>> {
    let path = format!("/pd/api/v1/regions/keyspace/id/{id}?limit=0");
    Ok(get::<Regions>(pd, &path).await?.regions)
}

pub(super) async fn region(pd: &Endpoints, id: u64) -> CliResult<Region> {
    get(pd, &format!("/pd/api/v1/region/id/{id}")).await
}

pub(super) async fn store(pd: &Endpoints, id: u64) -> CliResult<StoreInfo> {
    get(pd, &format!("/pd/api/v1/store/{id}")).await
}

pub(super) async fn keyspaces(pd: &Endpoints) -> CliResult<Vec<Verbatim<Keyspace>>> {
    Ok(get::<Keyspaces>(pd, KEYSPACES).await?.keyspaces)
}

pub(super) async fn keyspace(pd: &Endpoints, name: &str) -> CliResult<Keyspace> {
    get(pd, &format!("{KEYSPACES}/{}", encoded(name))).await
}

/// Escapes a name for a path.
pub(super) fn encoded(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

/// Returns the target number of voters per region.
pub(super) async fn replicas(pd: &Endpoints) -> CliResult<u64> {
    let response: Replication = get(pd, "/pd/api/v1/config/replicate").await?;
    Ok(response.max_replicas.into())
}

pub(super) async fn get<T: DeserializeOwned>(pd: &Endpoints, path: &str) -> CliResult<T> {
    request_json(pd, Method::GET, path, None).await
}

/// Sends a request with a body.
pub(super) async fn send<T: DeserializeOwned>(
    pd: &Endpoints,
    method: Method,
    path: &str,
    body: &impl Serialize,
) -> CliResult<T> {
    request_json(pd, method, path, Some(json!(body))).await
}

/// Sends a request without a body, whose response says no more than its status.
pub(super) async fn execute(pd: &Endpoints, method: Method, path: &str) -> CliResult {
    request_json::<IgnoredAny>(pd, method, path, None).await?;
    Ok(())
}
