//! Sends HTTP requests to the leader, either as a gRPC request or by proxying them.
//!
//! An invalid request gets status 400 with the reason, and a missing leader 503. The retry deadline
//! is that of gRPC requests, and a forwarded request is never forwarded again.

use super::Http;
use crate::forward::{MARK, RETRY};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use std::time::{Duration, Instant};
use tonic::{Code, Request, Status};
use yadkv_placement_core::Refusal;
use yadkv_placement_core::config::HOLD_MAX;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::pdpb::RequestHeader;
use yadkv_tls::{Tls, host_and_port};

/// The header that identifies TiKV's client library, which accepts sizes only as strings.
pub(super) const CALLER: HeaderName = HeaderName::from_static("x-caller-id");

const ANSWER_BYTES_MAX: usize = 1 << 30;

/// The timeout for the leader's response, which may list very many regions.
const FORWARD_MAX: Duration = Duration::from_secs(10);

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A value, or the error response to send instead.
pub(super) type Page<T> = Result<T, Box<Response>>;

impl Http {
    /// Serves the request if this member leads, and otherwise forwards it to the leader.
    pub(super) async fn at_the_leader<F>(
        &self,
        headers: &HeaderMap,
        request: (Method, Uri, Bytes),
        serve: impl Fn() -> F,
    ) -> Result<Response, Refusal>
    where
        F: Future<Output = Result<Response, Refusal>>,
    {
        let deadline = Instant::now() + HOLD_MAX;
        loop {
            let refusal = match serve().await {
                Ok(answer) => return Ok(answer),
                Err(refusal) => refusal,
            };
            let url = match &refusal {
                Refusal::NotLeader { leader: Some(url) } if !headers.contains_key(MARK) => url,
                _ => return Err(refusal),
            };
            let forwarded = forward(self.door.forwarder.tls(), url, headers, &request);
            match tokio::time::timeout(FORWARD_MAX, forwarded).await {
                Ok(Ok(answer)) if answer.status() != StatusCode::SERVICE_UNAVAILABLE => {
                    return Ok(answer);
                }
                _ if Instant::now() < deadline => tokio::time::sleep(RETRY).await,
                Ok(Ok(answer)) => return Ok(answer),
                _ => {
                    let reason = format!("the leader at {url} is not responding\n");
                    return Ok((StatusCode::SERVICE_UNAVAILABLE, reason).into_response());
                }
            }
        }
    }

    pub(super) fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader {
            cluster_id: self.door.handle.state().borrow().cluster_id,
            ..Default::default()
        })
    }

    /// Executes a gRPC request at the leader.
    pub(super) async fn ask<I, O>(&self, request: I) -> Page<O>
    where
        PdRequest: From<I>,
        O: TryFrom<PdResponse, Error = PdResponse>,
    {
        let answer: Result<tonic::Response<O>, Status> =
            self.door.unary(Request::new(request)).await;
        answer.map(tonic::Response::into_inner).map_err(|status| {
            let code = match status.code() {
                Code::InvalidArgument => StatusCode::BAD_REQUEST,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            page(code, status.message())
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
    let caller = headers.get(CALLER);
    let mut request = hyper::Request::builder()
        .method(method)
        .uri(
            uri.path_and_query()
                .map_or(uri.path(), |whole| whole.as_str()),
        )
        .header(header::HOST, address)
        .header(MARK, "1")
        .body(Full::new(body.clone()))?;
    if let Some(caller) = caller {
        request.headers_mut().insert(CALLER, caller.clone());
    }
    let exchange = async {
        let answer = sender.send_request(request).await?;
        let (parts, body) = answer.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX)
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
        answer = &mut exchange => answer,
        end = &mut connection => {
            end?;
            // The connection may close together with the response.
            exchange.await
        }
    }
}

/// Parses a JSON body.
pub(super) fn read<T: DeserializeOwned>(body: &[u8], example: &str) -> Page<T> {
    serde_json::from_slice(body).map_err(|error| {
        let reason = format!("invalid request body: {error}; expected JSON like {example}");
        page(StatusCode::BAD_REQUEST, &reason)
    })
}

/// Builds a plain-text error response.
pub(super) fn page(code: StatusCode, reason: &str) -> Box<Response> {
    Box::new((code, format!("{reason}\n")).into_response())
}
