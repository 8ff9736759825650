//! `GET /pd/api/v1/access/servers`, which asks every server for its `/access`.
//!
//! The response is `{servers: [{name, is_current, has_node_names, refusals}]}`, or has an `error` for a server
//! that does not respond. A server is current once it enforces the newest policy and keyspace states.

use crate::http::Http;
use crate::http::forward::{FetchError, HttpResult, json_or_error, text_error};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use futures::{StreamExt, stream};
use yadkv_admin_api::access::{Enforcement, ServerAccess, Servers};
use yadkv_proto::pdpb::{GetAllStoresRequest, GetAllStoresResponse};

/// The number of servers that are asked at once.
const CONCURRENCY: usize = 128;

pub(super) async fn show(http: Http) -> Response {
    json_or_error(all(&http).await.map(|servers| Servers { servers }))
}

async fn all(http: &Http) -> HttpResult<Vec<ServerAccess>> {
    let digest = format!("{:016x}", http.access().await?.digest);
    let request = GetAllStoresRequest {
        header: http.header(),
        exclude_tombstone_stores: true,
    };
    let stores: GetAllStoresResponse = http.call(request).await?;
    let members = http.dispatcher.handle.members();
    let members = members.iter().map(|member| {
        (
            format!("PD member {}", member.name),
            member.client_url.clone(),
        )
    });
    let stores = stores
        .stores
        .into_iter()
        .map(|store| (format!("store {}", store.id), store.status_address));
    let asked = members
        .chain(stores)
        .map(|(name, address)| ask(http, name, address, &digest));
    Ok(stream::iter(Vec::from_iter(asked))
        .buffered(CONCURRENCY)
        .collect()
        .await)
}

async fn ask(http: &Http, name: String, address: String, digest: &str) -> ServerAccess {
    match http
        .fetch::<Enforcement>(&address, "/access", &HeaderMap::new())
        .await
    {
        Ok(status) => ServerAccess {
            name,
            is_current: Some(status.digest == digest),
            has_node_names: Some(status.has_node_names),
            refusals: Some(status.refusals),
            error: None,
        },
        Err(error) => ServerAccess {
            name,
            // A slow server may still be serving clients, so the caller should keep waiting for it.
            is_current: matches!(error, FetchError::Timeout).then_some(false),
            error: Some(error.to_string()),
            ..ServerAccess::default()
        },
    }
}

/// Checks that no running server takes every client for a node, and so would ignore the policy.
pub(super) async fn check_node_names(http: &Http) -> HttpResult<()> {
    let servers = all(http).await?;
    let open = servers
        .iter()
        .filter(|server| server.has_node_names == Some(false));
    match Vec::from_iter(open.map(|server| server.name.as_str())).join(", ") {
        names if names.is_empty() => Ok(()),
        names => Err(text_error(
            StatusCode::BAD_REQUEST,
            &format!(
                "these servers cannot tell nodes from clients: {names}. Restart them with TLS and tls.node_names"
            ),
        )),
    }
}
