//! The status of the cluster's backups: `GET /pd/api/v1/backup`.

use super::Http;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use yadkv_admin_api::backup::{BackupStatus, FailingSchedule, Fence, FencedRange, Window};
use yadkv_placement_core::Overview;
use yadkv_placement_core::service::query::fences::FenceOverview;

pub(super) async fn show(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    http.render(&headers, &uri, to_json).await
}

pub(super) fn to_json(overview: &Overview) -> BackupStatus {
    let backup = &overview.backup;
    let windows = backup.windows.iter().flat_map(|(destination, windows)| {
        windows.iter().map(move |window| {
            let selection = window.selection.clone().unwrap_or_default();
            Window {
                destination: destination.clone(),
                state: if window.gap { "gap" } else { "restorable" }.into(),
                from: window.from_ms / 1000,
                to: window.to_ms / 1000,
                keyspaces: selection.keyspaces,
                more_keyspaces: window.omitted,
                v1: selection.v1,
            }
        })
    });
    BackupStatus {
        age_s: backup.age.map(|age| age.as_secs()),
        overdue: backup.is_overdue,
        stalled_jobs: backup.stalled.clone(),
        lag_s: backup.lag.map(|lag| lag.as_secs()),
        lagging: backup.is_lagging(),
        recent_gaps: backup.recent_gaps,
        windows: Vec::from_iter(windows),
        fences: backup.fences.iter().map(fence).collect(),
        failing_schedules: Vec::from_iter(backup.failing.iter().map(|one| FailingSchedule {
            name: one.name.clone(),
            job: one.job,
        })),
        omitted_key_spaces: (backup.omitted > 0).then_some(backup.omitted),
    }
}

fn fence(fence: &FenceOverview) -> Fence {
    let ranges = fence.ranges.iter().map(|range| FencedRange {
        start_key: hex::encode_upper(&range.start),
        end_key: hex::encode_upper(&range.end),
    });
    Fence {
        job: fence.job,
        principal: Some(fence.principal.clone()).filter(|name| !name.is_empty()),
        keyspaces: fence.keyspaces.iter().cloned().collect(),
        ranges: ranges.collect(),
    }
}
