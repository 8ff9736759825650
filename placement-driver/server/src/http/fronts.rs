//! The etcd fronts: `GET /pd/api/v1/fronts`.

use super::Http;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use std::time::Duration;
use yadkv_admin_api::access::Refusal;
use yadkv_admin_api::front::{Front, Fronts};
use yadkv_placement_core::Overview;
use yadkv_placement_core::service::query::overview::FrontOverview;
use yadkv_proto::yadkvpb::FrontRefusal;

/// A front reports several times in this period.
const SILENCE_MAX: Duration = Duration::from_secs(15);

pub(super) async fn show(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    http.render(&headers, &uri, to_json).await
}

pub(super) fn to_json(overview: &Overview) -> Fronts {
    Fronts {
        fronts: overview.fronts.iter().map(front).collect(),
    }
}

fn share(used: u64, limit: u64) -> f64 {
    if limit == 0 {
        0.0
    } else {
        used as f64 / limit as f64
    }
}

fn front(front: &FrontOverview) -> Front {
    let status = &front.status;
    let state = if front.has_stopped || front.silence > SILENCE_MAX {
        Front::SILENT
    } else if !status.has_leader {
        Front::NO_LEADER
    } else if status.leads {
        Front::LEADER
    } else if status.obstacle.is_empty() {
        Front::FOLLOWER
    } else {
        Front::CUT_OFF
    };
    let of_memory = share(status.index_bytes, status.index_bytes_max);
    Front {
        keyspace: front.keyspace.clone(),
        url: status.url.clone(),
        version: status.version.clone(),
        state: state.into(),
        obstacle: Some(status.obstacle.clone()).filter(|text| !text.is_empty()),
        report_age_s: front.silence.as_secs(),
        revision: status.revision,
        keys: status.keys,
        watchers: status.watchers,
        index_bytes: status.index_bytes,
        value_bytes: status.value_bytes,
        used: of_memory.max(share(status.value_bytes, status.value_bytes_max)),
        is_insecure: status.is_insecure,
        refusals: status.refusals.iter().map(refusal).collect(),
        held_back: status.held_back.clone(),
    }
}

fn refusal(refusal: &FrontRefusal) -> Refusal {
    Refusal {
        principal: refusal.principal.clone(),
        action: "etcd's API".into(),
        reason: "it lacks the etcd role in the front's keyspace".into(),
        count: refusal.count,
        last_at: refusal.last_ms / 1000,
        enforced: refusal.is_enforced,
    }
}
