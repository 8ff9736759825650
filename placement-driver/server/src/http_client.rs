//! Sends HTTP requests to other members and to the stores.

use crate::forward::FORWARDED;
use axum::http::{HeaderMap, HeaderName, Method, Request, StatusCode, Uri, header};
use axum::response::Response;
use bytes::Bytes;
use http_body_util::BodyExt;
use serde::de::DeserializeOwned;
use std::time::Duration;
use yadkv_access_server::FORWARDED_FOR;
use yadkv_tls::Tls;

/// The header that identifies TiKV's client library, which accepts sizes only as strings.
pub(crate) const CALLER: HeaderName = HeaderName::from_static("x-caller-id");

/// The header with which a member that redacts keys makes the leader do so too.
pub(crate) const REDACT: HeaderName = HeaderName::from_static("x-yadkv-redact");

const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// The timeout for a server's own status, of which a caller may be waiting for many.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("the server has responded with {0}")]
    Status(StatusCode),
    #[error("the server is not responding")]
    Timeout,
    #[error("{0}")]
    Failed(String),
}

/// Fetches JSON from another server, for the caller if `headers` are those of its request.
pub(crate) async fn fetch<T: DeserializeOwned>(
    tls: &Tls,
    address: &str,
    path: &str,
    headers: &HeaderMap,
) -> Result<T, FetchError> {
    let failed = |error: &dyn std::fmt::Display| FetchError::Failed(error.to_string());
    let request = (
        Method::GET,
        path.parse().map_err(|error| failed(&error))?,
        Bytes::new(),
    );
    let pending = forward(tls, address, headers, &request);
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

/// Proxies a request to `url` over a new connection.
pub(crate) async fn forward(
    tls: &Tls,
    url: &str,
    headers: &HeaderMap,
    request: &(Method, Uri, Bytes),
) -> Result<Response, yadkv_admin_client::Error> {
    let (method, uri, body) = request;
    let mut request = Request::builder()
        .method(method)
        .uri(
            uri.path_and_query()
                .map_or(uri.path(), |whole| whole.as_str()),
        )
        .header(FORWARDED, "1")
        .body(body.clone())?;
    // The access middleware has replaced any principal that the client sent with the true one.
    for name in [CALLER, REDACT, HeaderName::from_static(FORWARDED_FOR)] {
        request
            .headers_mut()
            .extend(headers.get(&name).map(|value| (name, value.clone())));
    }
    let received = yadkv_admin_client::send(tls, url, request, RESPONSE_BYTES_MAX).await?;
    let (parts, body) = received.into_parts();
    let mut response = Response::new(axum::body::Body::from(body));
    *response.status_mut() = parts.status;
    if let Some(kind) = parts.headers.get(header::CONTENT_TYPE) {
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, kind.clone());
    }
    Ok(response)
}
