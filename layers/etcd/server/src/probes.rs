//! The paths with which etcd's clients and orchestrators ask whether a server is there, and how it is.

use crate::gateway::{json_response, whole};
use crate::metrics::Metrics;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode, Uri};
use serde_json::json;
use tonic::body::Body;
use yadkv_etcd_core::{Front, Health, VERSION};

/// Returns `None` for any other path.
pub(crate) async fn serve(front: &Front, metrics: &Metrics, uri: &Uri) -> Option<Response<Body>> {
    let has_parameter = |wanted: &str| {
        let mut parameters = uri.query().unwrap_or_default().split('&');
        parameters.any(|parameter| parameter == wanted)
    };
    match uri.path() {
        "/version" => {
            let versions =
                json!({"etcdserver": VERSION, "etcdcluster": VERSION, "storage": VERSION});
            Some(json_response(StatusCode::OK, whole(versions.to_string())))
        }
        "/health" => {
            let reason = match front.health(has_parameter("serializable=true")).await {
                Health::Serving => String::new(),
                Health::Full if has_parameter("exclude=NOSPACE") => String::new(),
                Health::Full => "ALARM NOSPACE".into(),
                Health::Unavailable(reason) => reason,
            };
            let is_healthy = reason.is_empty();
            let report = json!({"health": is_healthy.to_string(), "reason": reason});
            Some(text(status(is_healthy), report.to_string()))
        }
        "/metrics" => Some(match metrics.text() {
            Ok(metrics) => text(StatusCode::OK, metrics),
            Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        }),
        // A restart does not help a front that has no leader.
        "/livez" | "/livez/serializable_read" => Some(text(StatusCode::OK, "ok\n".into())),
        // A front that has found its log corrupt has stopped, and none is a learner.
        "/readyz/serializable_read" | "/readyz/data_corruption" | "/readyz/non_learner" => {
            Some(text(StatusCode::OK, "ok\n".into()))
        }
        "/readyz" | "/readyz/linearizable_read" => Some(
            match front
                .health(has_parameter("exclude=linearizable_read"))
                .await
            {
                Health::Serving | Health::Full => text(StatusCode::OK, "ok\n".into()),
                Health::Unavailable(reason) => text(status(false), reason + "\n"),
            },
        ),
        _ => None,
    }
}

fn status(is_healthy: bool) -> StatusCode {
    if is_healthy {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

pub(crate) fn text(status: StatusCode, text: String) -> Response<Body> {
    let mut response = Response::new(whole(text));
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}
