//! The status of the cluster's backups: `GET /pd/api/v1/backup`.

use super::Http;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use serde_json::{Value, json};
use yadkv_placement_core::Overview;

pub(super) async fn show(State(http): State<Http>, headers: HeaderMap, uri: Uri) -> Response {
    http.render(&headers, &uri, to_json).await
}

pub(super) fn to_json(overview: &Overview) -> Value {
    let backup = &overview.backup;
    json!({
        "age_s": backup.age.map(|age| age.as_secs()),
        "overdue": backup.is_overdue,
        "stalled_jobs": backup.stalled,
    })
}
