//! A client for PD's HTTP API and the stores' status ports, which offer what the gRPC protocols do
//! not.
//!
//! The first request probes all PD members concurrently. The first that knows a leader, or else the first
//! to respond, gets that request and all later ones; the others are tried only if it fails or returns 503. Any other
//! error status is final. If no member responds, the request fails after [`PROBE_TIMEOUT`].

use super::{Endpoints, wait_notice};
use crate::error::CliResult;
use anyhow::{anyhow, bail};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper::{Method, Request, StatusCode, header};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_admin_client::Error;
use yadkv_placement_driver::KEYSPACE_NOT_SPLIT;
use yadkv_tls::error_text;
use yadkv_util::host_and_port;

pub(crate) const KEYSPACES: &str = "/pd/api/v2/keyspaces";
pub(crate) const QUOTAS: &str = "/pd/api/v1/quotas";

/// The response of a member that knows no leader to forward to.
const NO_LEADER: &str = "not leader";

const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of the initial probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2500);
/// The wait for a member that knows a leader, once another has responded. An inactive member has an old list of members.
const HEALTHY_WAIT: Duration = Duration::from_millis(500);
/// The timeout before trying the next member. Followers forward to the leader, so a hung leader
/// stalls them too.
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(800);
/// The response size limit, enough for several hundred thousand regions.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The timeout of a status query to a single server.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends a request to a responsive member and returns the JSON response.
pub(crate) async fn request_json<T: DeserializeOwned>(
    pd: &Endpoints,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> CliResult<T> {
    let body = body.map_or(Bytes::new(), |body| body.to_string().into());
    let response = async {
        let first = first(pd).await?;
        request_with_failover(pd, &first, method, path, body).await
    };
    wait_notice::with_notice(&pd.addresses, response).await
}

/// Returns the first member that responds to a probe. The result is cached.
async fn first(pd: &Endpoints) -> CliResult<String> {
    if let Some(first) = pd.first.get() {
        return Ok(first.clone());
    }
    let request_json = async |member| {
        let attempt = exchange((pd, member), Method::GET, "/health", Bytes::new());
        match tokio::time::timeout(PROBE_TIMEOUT, attempt).await {
            Ok(Ok((status, _))) => Ok((member, status == StatusCode::OK)),
            Ok(Err(error)) => Err(format!("{member}: {}", error_text::cause(&*error))),
            Err(_) => Err(format!("{member} did not respond")),
        }
    };
    let mut attempt: FuturesUnordered<_> = pd.list().map(host_and_port).map(request_json).collect();
    let mut errors = Vec::new();
    while let Some(result) = attempt.next().await {
        let (mut chosen, is_healthy) = match result {
            Ok(response) => response,
            Err(reason) => {
                errors.push(reason);
                continue;
            }
        };
        let find_healthy = async {
            while let Some(result) = attempt.next().await {
                if let Ok((member, true)) = result {
                    return Some(member);
                }
            }
            None
        };
        if !is_healthy
            && let Ok(Some(member)) = tokio::time::timeout(HEALTHY_WAIT, find_healthy).await
        {
            chosen = member;
        }
        return Ok(pd.first.get_or_init(|| chosen.to_owned()).clone());
    }
    Err(anyhow!(
        "{}: check the address and that the server is running",
        errors.join("; ")
    ))
}

async fn request_with_failover<T: DeserializeOwned>(
    pd: &Endpoints,
    first: &str,
    method: Method,
    path: &str,
    body: Bytes,
) -> CliResult<T> {
    let others = pd
        .list()
        .map(host_and_port)
        .filter(|member| *member != first);
    let others: Vec<_> = others.map(|member| (member, FAILOVER_TIMEOUT)).collect();
    // Only a GET may be sent twice: first with a short timeout, then with enough time for a large
    // response.
    let order = if method == Method::GET && !others.is_empty() {
        [
            vec![(first, FAILOVER_TIMEOUT)],
            others,
            vec![(first, TIMEOUT)],
        ]
        .concat()
    } else {
        [vec![(first, TIMEOUT)], others].concat()
    };
    // A member that responds knows the cause. One that is tried after it may merely be down.
    let mut refusal = None;
    let mut unreachable = BTreeMap::new();
    let mut without_leader = None;
    for (member, limit) in order {
        let attempt = exchange((pd, member), method.clone(), path, body.clone());
        match tokio::time::timeout(limit, attempt).await {
            Ok(Ok((StatusCode::OK, response))) => {
                return serde_json::from_slice(&response)
                    .map_err(|error| anyhow!("{member}{path}: {error}"));
            }
            Ok(Ok((StatusCode::SERVICE_UNAVAILABLE, response))) => {
                let reason = text(&response);
                // The next member would refuse the request as a duplicate.
                if reason == KEYSPACE_NOT_SPLIT {
                    bail!(reason);
                }
                if reason == NO_LEADER {
                    without_leader = Some(member);
                }
                refusal.get_or_insert(reason);
            }
            Ok(Ok((StatusCode::NOT_FOUND, response))) if response.is_empty() => {
                bail!("{member} does not serve {path}: it may run an older release");
            }
            Ok(Ok((_, response))) => bail!(text(&response)),
            Ok(Err(error)) => {
                let reason = error_text::cause(&*error);
                unreachable.insert(member, format!("{member}: {reason}"));
            }
            Err(_) => {
                unreachable.insert(member, format!("{member} did not respond"));
            }
        }
    }
    Err(anyhow!(match without_leader {
        Some(member) => format!(
            "{member}: {NO_LEADER}, and it knows of none: check that a majority of PD's members are running"
        ),
        None => refusal.unwrap_or_else(|| Vec::from_iter(unreachable.into_values()).join("; ")),
    }))
}

/// Fetches the unparsed response body from one server within `limit`.
pub(crate) async fn fetch(servers: &Endpoints, path: &str, limit: Duration) -> CliResult<Bytes> {
    match fetch_with_status(servers, path, limit).await? {
        (StatusCode::OK, response) => Ok(response),
        (_, response) => Err(anyhow!(text(&response))),
    }
}

/// The same, but it fails only if the server does not respond.
pub(crate) async fn fetch_with_status(
    servers: &Endpoints,
    path: &str,
    limit: Duration,
) -> CliResult<(StatusCode, Bytes)> {
    let server = host_and_port(&servers.addresses);
    let attempt = exchange((servers, server), Method::GET, path, Bytes::new());
    match tokio::time::timeout(limit, attempt).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => {
            let reason = error_text::cause(&*error);
            Err(anyhow!("{server}: {reason}"))
        }
        Err(_) => Err(anyhow!("{server} did not respond within {limit:?}")),
    }
}

/// The failure of a status query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum QueryError {
    /// The connection failed or timed out.
    Unreachable(String),
    /// The server responded with an error or with invalid JSON.
    Refused(String),
}

/// Fetches JSON from one server within [`STORE_TIMEOUT`].
pub(crate) async fn query_status<T: DeserializeOwned>(
    server: &Endpoints,
    path: &str,
) -> Result<T, QueryError> {
    let servers = server;
    let server = host_and_port(&servers.addresses);
    let attempt = exchange((servers, server), Method::GET, path, Bytes::new());
    let result = tokio::time::timeout(STORE_TIMEOUT, attempt).await;
    let (code, response) = match result {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => {
            let reason = error_text::cause(&*error);
            return Err(QueryError::Unreachable(format!("{server}: {reason}")));
        }
        Err(_) => {
            let reason = format!("{server} did not respond within {STORE_TIMEOUT:?}");
            return Err(QueryError::Unreachable(reason));
        }
    };
    if code != StatusCode::OK {
        return Err(QueryError::Refused(text(&response)));
    }
    serde_json::from_slice(&response)
        .map_err(|error| QueryError::Refused(format!("{server}{path}: {error}")))
}

pub(crate) fn text(response: &[u8]) -> String {
    String::from_utf8_lossy(response).trim_end().to_owned()
}

async fn exchange(
    (servers, member): (&Endpoints, &str),
    method: Method,
    path: &str,
    body: Bytes,
) -> Result<(StatusCode, Bytes), Error> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::CONTENT_TYPE, "application/json")
        .body(body)?;
    let response =
        yadkv_admin_client::send(&servers.tls, member, request, RESPONSE_BYTES_MAX).await?;
    Ok((response.status(), response.into_body()))
}
