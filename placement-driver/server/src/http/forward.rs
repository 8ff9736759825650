//! Sends HTTP requests to the leader, either as a gRPC request or by proxying them.
//!
//! An invalid request gets status 400 with the reason, and a missing leader 503. The retry deadline
//! is that of gRPC requests, and a forwarded request is never forwarded again.

use super::Http;
use crate::forward::FORWARDED;
use crate::http_client::{self, FetchError, REDACT, forward};
use crate::service::access::on_behalf;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::time::{Duration, Instant};
use tonic::{Code, Status};
use yadkv_placement_core::RequestError;
use yadkv_placement_core::config::HOLD_MAX;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::pdpb::RequestHeader;

/// The timeout for the leader's response, which may list very many regions.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);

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
        let mut headers = headers.clone();
        if self.keys.is_redacted() {
            headers.insert(REDACT, HeaderValue::from_static("1"));
        }
        let deadline = Instant::now() + HOLD_MAX;
        let mut backoff = Backoff::BRIEF;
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
            let forwarded = forward(self.dispatcher.forwarder.tls(), url, &headers, &request);
            match tokio::time::timeout(FORWARD_TIMEOUT, forwarded).await {
                Ok(Ok(response)) if response.status() != StatusCode::SERVICE_UNAVAILABLE => {
                    return Ok(response);
                }
                _ if Instant::now() < deadline => {
                    tokio::time::sleep(backoff.delay(fastrand::u64(..))).await
                }
                Ok(Ok(response)) => return Ok(response),
                _ => {
                    let reason = format!("the leader at {url} is not responding\n");
                    return Ok((StatusCode::SERVICE_UNAVAILABLE, reason).into_response());
                }
            }
        }
    }

    /// Fetches JSON from another server, for the caller if `headers` are those of its request.
    pub(super) async fn fetch<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<T, FetchError> {
        http_client::fetch(self.dispatcher.forwarder.tls(), address, path, headers).await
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
        response
            .map(tonic::Response::into_inner)
            .map_err(|status| status_error(&status))
    }
}

/// Converts the failure of a gRPC request.
pub(super) fn status_error(status: &Status) -> Box<Response> {
    let code = match status.code() {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    text_error(code, status.message())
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

/// Builds a JSON response. `json!` sorts the keys, as all releases have sent them.
pub(super) fn json_response(body: impl Serialize) -> Response {
    axum::Json(json!(body)).into_response()
}

pub(super) fn json_or_error(result: HttpResult<impl Serialize>) -> Response {
    result.map_or_else(|error| *error, json_response)
}
