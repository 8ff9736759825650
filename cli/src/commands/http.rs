//! A client for PD's HTTP API and the stores' status ports, which offer what the gRPC protocols do
//! not.
//!
//! The first request probes all PD members concurrently. The first member to respond gets that
//! request and all later ones; the others are tried only if it fails or returns 503. Any other
//! error status is final. If no member responds, the request fails after [`REACH_TIMEOUT`].

use super::{Servers, waiting};
use crate::failure::{Failure, Outcome};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::time::Duration;
use yadkv_tls::{Connector, host_and_port, words};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of the initial probe.
const REACH_TIMEOUT: Duration = Duration::from_millis(2500);
/// The timeout before trying the next member. Followers forward to the leader, so a hung leader
/// stalls them too.
const OTHERS_TIMEOUT: Duration = Duration::from_millis(800);
/// The response size limit, enough for several hundred thousand regions.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// The timeout of a status query to a single server.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Sends a request to a responsive member and returns the JSON response.
pub(crate) async fn ask(
    pd: &Servers,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> Outcome<Value> {
    let body = body.map_or(Bytes::new(), |body| body.to_string().into());
    let answer = async {
        let first = first(pd).await?;
        ask_from(pd, &first, method, path, body).await
    };
    waiting::told(&pd.addresses, answer).await
}

/// Returns the first member that responds to a probe. The result is cached.
async fn first(pd: &Servers) -> Outcome<String> {
    if let Some(first) = pd.first.get() {
        return Ok(first.clone());
    }
    let ask = async |member| {
        let asked = exchange((pd, member), Method::GET, "/health", Bytes::new());
        match tokio::time::timeout(REACH_TIMEOUT, asked).await {
            Ok(Ok(_)) => Ok(member),
            Ok(Err(error)) => Err(format!("{member}: {}", words::cause(&*error))),
            Err(_) => Err(format!("{member} did not respond")),
        }
    };
    let mut asked: FuturesUnordered<_> = pd.list().map(host_and_port).map(ask).collect();
    let mut silent = Vec::new();
    while let Some(answered) = asked.next().await {
        match answered {
            Ok(member) => return Ok(pd.first.get_or_init(|| member.to_owned()).clone()),
            Err(reason) => silent.push(reason),
        }
    }
    Err(Failure(format!(
        "{}: check the address and that the server is running",
        silent.join("; ")
    )))
}

async fn ask_from(
    pd: &Servers,
    first: &str,
    method: Method,
    path: &str,
    body: Bytes,
) -> Outcome<Value> {
    let others = pd
        .list()
        .map(host_and_port)
        .filter(|member| *member != first);
    let others: Vec<_> = others.map(|member| (member, OTHERS_TIMEOUT)).collect();
    // Only a GET may be sent twice: first with a short timeout, then with enough time for a large
    // response.
    let is_repeated = method == Method::GET && !others.is_empty();
    let brief = is_repeated.then_some((first, OTHERS_TIMEOUT));
    let (before, after) = match is_repeated {
        true => (others, Vec::new()),
        false => (Vec::new(), others),
    };
    let last_try = std::iter::once((first, TIMEOUT));
    let order = brief.into_iter().chain(before).chain(last_try).chain(after);
    let mut last = String::new();
    for (member, limit) in order {
        let asked = exchange((pd, member), method.clone(), path, body.clone());
        match tokio::time::timeout(limit, asked).await {
            Ok(Ok((StatusCode::OK, answer))) => {
                return serde_json::from_slice(&answer)
                    .map_err(|error| Failure(format!("{member}{path}: {error}")));
            }
            Ok(Ok((StatusCode::SERVICE_UNAVAILABLE, answer))) => last = text(&answer),
            Ok(Ok((_, answer))) => return Err(Failure(text(&answer))),
            Ok(Err(error)) => last = format!("{member}: {}", words::cause(&*error)),
            Err(_) => last = format!("{member} did not respond"),
        }
    }
    Err(Failure(last))
}

/// Fetches the unparsed response body from one server within `limit`.
pub(crate) async fn fetch(servers: &Servers, path: &str, limit: Duration) -> Outcome<Bytes> {
    let server = host_and_port(&servers.addresses);
    let asked = exchange((servers, server), Method::GET, path, Bytes::new());
    match tokio::time::timeout(limit, asked).await {
        Ok(Ok((StatusCode::OK, answer))) => Ok(answer),
        Ok(Ok((_, answer))) => Err(Failure(text(&answer))),
        Ok(Err(error)) => {
            let reason = words::cause(&*error);
            Err(Failure(format!("{server}: {reason}")))
        }
        Err(_) => Err(Failure(format!(
            "{server} did not respond within {limit:?}"
        ))),
    }
}

/// The failure of a status query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Silence {
    /// The connection failed or timed out.
    Unreachable(String),
    /// The server responded with an error or with invalid JSON.
    Refused(String),
}

/// Fetches JSON from one server within [`STORE_TIMEOUT`].
pub(crate) async fn look(server: &Servers, path: &str) -> Result<Value, Silence> {
    let servers = server;
    let server = host_and_port(&servers.addresses);
    let asked = exchange((servers, server), Method::GET, path, Bytes::new());
    let answered = tokio::time::timeout(STORE_TIMEOUT, asked).await;
    let (code, answer) = match answered {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => {
            let reason = words::cause(&*error);
            return Err(Silence::Unreachable(format!("{server}: {reason}")));
        }
        Err(_) => {
            let reason = format!("{server} did not respond within {STORE_TIMEOUT:?}");
            return Err(Silence::Unreachable(reason));
        }
    };
    if code != StatusCode::OK {
        return Err(Silence::Refused(text(&answer)));
    }
    serde_json::from_slice(&answer)
        .map_err(|error| Silence::Refused(format!("{server}{path}: {error}")))
}

fn text(answer: &[u8]) -> String {
    String::from_utf8_lossy(answer).trim_end().to_owned()
}

async fn exchange(
    (servers, member): (&Servers, &str),
    method: Method,
    path: &str,
    body: Bytes,
) -> Result<(StatusCode, Bytes), Error> {
    let connector = servers.tls.pages();
    let exchanged = exchange_over(&connector, member, method, path, body).await;
    // After a TLS rejection the request sees only a closed connection, so prefer the connector's
    // error.
    exchanged.map_err(|error| connector.refusal().map_or(error, Error::from))
}

async fn exchange_over(
    connector: &Connector,
    member: &str,
    method: Method,
    path: &str,
    body: Bytes,
) -> Result<(StatusCode, Bytes), Error> {
    let stream = connector.dial(member).await?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, member)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Full::new(body))?;
    let answer = sender.send_request(request).await?;
    let status = answer.status();
    let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX);
    Ok((status, body.collect().await?.to_bytes()))
}
