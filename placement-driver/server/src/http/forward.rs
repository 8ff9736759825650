//! Sends HTTP requests to the leader, either as a gRPC request or by proxying them.
//!
//! An invalid request gets status 400 with the reason, and a missing leader 503. The retry deadline
//! is that of gRPC requests, and a forwarded request is never forwarded again.

use super::Http;
use crate::forward::{FORWARDED, RETRY_INTERVAL};
use crate::service::access::on_behalf;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::{Duration, Instant};
use tonic::{Code, Status};
use yadkv_access_server::FORWARDED_FOR;
use yadkv_placement_core::RequestError;
use yadkv_placement_core::config::HOLD_MAX;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::pdpb::RequestHeader;
use yadkv_tls::Tls;
use yadkv_util::host_and_port;

/// The header that identifies TiKV's client library, which accepts sizes only as strings.
pub(super) const CALLER: HeaderName = HeaderName::from_static("x-caller-id");

const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// The timeout for the leader's response, which may list very many regions.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for a server's own status, of which a caller may be waiting for many.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("the server has responded with {0}")]
    Status(StatusCode),
    #[error("the server is not responding")]
    Timeout,
    #[error("{0}")]
    Failed(String),
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A value, or the error response to send instead.
pub(super) type HttpResult<T> = Result<T, Box<Response>>;

impl Http {
    /// Serves the request if this member leads, and otherwise forwards it to the leader.
    pub(super) async fn serve_or_forward<F>(
        &self,
        headers: &HeaderMap,
        request: (Method, Uri, Bytes),
        serve: impl Fn() -> F,
    ) -> Result<Response, RequestError>
    where
        F: Future<Output = Result<Response, RequestError>>,
    {
        let deadline = Instant::now() + HOLD_MAX;
        loop {
            let error = match serve().await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let url = match &error {
                RequestError::NotLeader { leader: Some(url) }
                    if !headers.contains_key(FORWARDED) =>
                {
                    url
                }
                _ => return Err(error),
            };
            let forwarded = forward(self.dispatcher.forwarder.tls(), url, headers, &request);
            match tokio::time::timeout(FORWARD_TIMEOUT, forwarded).await {
                Ok(Ok(response)) if response.status() != StatusCode::SERVICE_UNAVAILABLE => {
                    return Ok(response);
                }
                _ if Instant::now() < deadline => tokio::time::sleep(RETRY_INTERVAL).await,
                Ok(Ok(response)) => return Ok(response),
                _ => {
                    let reason = format!("the leader at {url} is not responding\n");
                    return Ok((StatusCode::SERVICE_UNAVAILABLE, reason).into_response());
                }
            }
        }
    }

    /// Fetches JSON from another server, for the caller if `headers` are those of its request.
    pub(super) async fn fetch(
        &self,
        address: &str,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<Value, FetchError> {
        let failed = |error: &dyn std::fmt::Display| FetchError::Failed(error.to_string());
        let request = (
            Method::GET,
            path.parse().map_err(|error| failed(&error))?,
            Bytes::new(),
        );
        let pending = forward(self.dispatcher.forwarder.tls(), address, headers, &request);
        let response = tokio::time::timeout(FETCH_TIMEOUT, pending).await;
        let response = response.map_err(|_| FetchError::Timeout)?;
        let response = response.map_err(|error| failed(&error))?;
        if response.status() != StatusCode::OK {
            return Err(FetchError::Status(response.status()));
        }
        let body = response
            .into_body()
            .collect()
            .await
            .map_err(|error| failed(&error))?;
        serde_json::from_slice(&body.to_bytes()).map_err(|error| failed(&error))
    }

    pub(super) fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader {
            cluster_id: self.dispatcher.handle.state().borrow().cluster_id,
            ..Default::default()
        })
    }

    /// Executes a gRPC request at the leader.
    pub(super) async fn call<I, O>(&self, request: I) -> HttpResult<O>
    where
        PdRequest: From<I>,
        O: TryFrom<PdResponse, Error = PdResponse>,
    {
        let response: Result<tonic::Response<O>, Status> = self
            .dispatcher
            .unary(on_behalf(&self.principal, request))
            .await;
        response.map(tonic::Response::into_inner).map_err(|status| {
            let code = match status.code() {
                Code::InvalidArgument => StatusCode::BAD_REQUEST,
                Code::PermissionDenied => StatusCode::FORBIDDEN,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            text_error(code, status.message())
        })
    }
}

/// Proxies a request to `url` over a new connection.
pub(super) async fn forward(
    tls: &Tls,
    url: &str,
    headers: &HeaderMap,
    request: &(Method, Uri, Bytes),
) -> Result<Response, Failure> {
    let address = host_and_port(url);
    let (method, uri, body) = request;
    let stream = tls.pages().dial(address).await?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut request = hyper::Request::builder()
        .method(method)
        .uri(
            uri.path_and_query()
                .map_or(uri.path(), |whole| whole.as_str()),
        )
        .header(header::HOST, address)
        .header(FORWARDED, "1")
        .body(Full::new(body.clone()))?;
    // The access middleware has replaced any principal that the client sent with the true one.
    for name in [CALLER, HeaderName::from_static(FORWARDED_FOR)] {
        request
            .headers_mut()
            .extend(headers.get(&name).map(|value| (name, value.clone())));
    }
    let exchange = async {
        let result = sender.send_request(request).await?;
        let (parts, body) = result.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX)
            .collect()
            .await?
            .to_bytes();
        let mut response = Response::new(axum::body::Body::from(body));
        *response.status_mut() = parts.status;
        if let Some(kind) = parts.headers.get(header::CONTENT_TYPE) {
            response
                .headers_mut()
                .insert(header::CONTENT_TYPE, kind.clone());
        }
        Ok(response)
    };
    let mut connection = std::pin::pin!(connection);
    let mut exchange = std::pin::pin!(exchange);
    tokio::select! {
        result = &mut exchange => result,
        end = &mut connection => {
            end?;
            // The connection may close together with the response.
            exchange.await
        }
    }
}

/// Parses a JSON body.
pub(super) fn parse_json<T: DeserializeOwned>(body: &[u8], example: &str) -> HttpResult<T> {
    serde_json::from_slice(body).map_err(|error| {
        let reason = format!("invalid request body: {error}; expected JSON like {example}");
        text_error(StatusCode::BAD_REQUEST, &reason)
    })
}

/// Builds a plain-text error response.
pub(super) fn text_error(code: StatusCode, reason: &str) -> Box<Response> {
    Box::new((code, format!("{reason}\n")).into_response())
}

pub(super) fn json_or_error(result: HttpResult<Value>) -> Response {
    result.map_or_else(|error| *error, |value| axum::Json(value).into_response())
}
