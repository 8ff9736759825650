//! Sends HTTP requests to the leader, either as a gRPC request or by proxying them.
//!
//! An invalid request gets status 400 with the reason, and a missing leader 503. The retry deadline
//! is that of gRPC requests, and a forwarded request is never forwarded again.

use super::Http;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;
use tonic::{Code, Request, Status};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::pdpb::RequestHeader;

/// A value, or the error response to send instead.
pub(super) type Page<T> = Result<T, Box<Response>>;

impl Http {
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
