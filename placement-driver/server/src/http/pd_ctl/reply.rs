//! The results of these routes, and the middleware that forwards a request after its handler has found that this
//! member is not the leader.

use crate::http::forward::text_error;
use crate::http::{Http, error_response, parameters};
use axum::Json;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use serde_json::Value;
use yadkv_placement_core::RequestError;
use yadkv_proto::placementpb::Tune;
use yadkv_proto::placementpb::tune::Change;

const BODY_BYTES_MAX: usize = 2 << 20;

pub(super) type Reply = Result<Json<Value>, Failure>;

pub(super) enum Failure {
    Member(RequestError),
    Response(Box<Response>),
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        Self::Member(error)
    }
}

impl From<Box<Response>> for Failure {
    fn from(response: Box<Response>) -> Self {
        Self::Response(response)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        match self {
            Self::Response(response) => *response,
            Self::Member(error) => {
                (axum::Extension(error.clone()), error_response(&error)).into_response()
            }
        }
    }
}

pub(super) fn invalid(reason: impl AsRef<str>) -> Failure {
    parameters::invalid(reason.as_ref()).into()
}

pub(super) fn not_found(reason: impl AsRef<str>) -> Failure {
    text_error(StatusCode::NOT_FOUND, reason.as_ref()).into()
}

/// Reports a successful change, which TiKV's PD does with a JSON string.
pub(super) fn done(text: &str) -> Reply {
    Ok(Json(text.into()))
}

pub(super) async fn tune(
    http: &Http,
    store_ids: Vec<u64>,
    change: Change,
) -> Result<(), RequestError> {
    let tune = Tune {
        store_ids,
        now_ms: 0,
        change: Some(change),
    };
    http.dispatcher.handle.tune(tune).await
}

pub(super) async fn at_leader(http: Http, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    let Ok(body) = axum::body::to_bytes(body, BODY_BYTES_MAX).await else {
        let reason = format!(
            "the body is incomplete, or exceeds {} MiB",
            BODY_BYTES_MAX >> 20
        );
        return *text_error(StatusCode::PAYLOAD_TOO_LARGE, &reason);
    };
    let serve = || {
        let served = next
            .clone()
            .run(Request::from_parts(head.clone(), body.clone().into()));
        async {
            let mut response = served.await;
            response
                .extensions_mut()
                .remove::<RequestError>()
                .map_or(Ok(response), Err)
        }
    };
    let original = (head.method.clone(), head.uri.clone(), body.clone());
    let response = http.serve_or_forward(&head.headers, original, serve).await;
    response.unwrap_or_else(|error| error_response(&error))
}
