//! HTTP middleware that limits clients without a certificate to the probe endpoints.
//!
//! Under [`crate::ClientAuth::ExceptProbes`] the handshake accepts such clients, because the path
//! is known only with the first request. A request without connection information is rejected.

use crate::Caller;
use axum::extract::{ConnectInfo, Request};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use std::net::SocketAddr;
use tonic::Status;

/// The endpoints that need no certificate. They are read-only and expose no user data.
pub const PROBES: [&str; 4] = ["/live", "/ready", "/health", "/metrics"];

/// Authorizes a request, and attaches the client's address as `ConnectInfo<SocketAddr>`.
pub async fn admit(mut request: Request, next: Next) -> Response {
    let extensions = request.extensions();
    let noted = extensions.get::<ConnectInfo<Caller>>();
    let caller = noted
        .map(|noted| &noted.0)
        .or_else(|| extensions.get::<Caller>());
    let path = request.uri().path();
    let may = caller.is_some_and(|caller| !caller.only_probes || PROBES.contains(&path));
    if !may {
        return refuse(&request);
    }
    if let Some(address) = caller.and_then(|caller| caller.address) {
        let address: ConnectInfo<SocketAddr> = ConnectInfo(address);
        request.extensions_mut().insert(address);
    }
    next.run(request).await
}

fn refuse(request: &Request) -> Response {
    let reason = format!(
        "this server asks for a certificate for everything but {}: set tls.cert and tls.key (--tls-cert, --tls-key)",
        PROBES.join(", ")
    );
    let kind = request.headers().get(header::CONTENT_TYPE);
    if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
        Status::unauthenticated(reason).into_http::<axum::body::Body>()
    } else {
        (StatusCode::UNAUTHORIZED, reason + "\n").into_response()
    }
}
