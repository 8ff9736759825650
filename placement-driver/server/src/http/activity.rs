//! `GET /pd/api/v1/activity`: the stores' request rates, slow requests and watches, and the backup jobs.
//!
//! ```text
//! {stores: [{store_id, rates, slow, watch_count, watches}, or {store_id, error}],   as in a store's /activity
//!  jobs: [{id, kind, state, schedule, created_at, updated_at, bytes, total_bytes, error}],   newest first
//!  schedules: [{name, destination, continuous, next_at, overdue}]}
//! ```
//!
//! The leader asks the stores, which a browser may be unable to reach. All browsers share its results.

use super::{Http, error_response};
use axum::Json;
use axum::http::{HeaderMap, Method, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use yadkv_placement_core::RequestError;
use yadkv_placement_core::cluster::reports::StoreStatus;
use yadkv_proto::yadkvpb::{GetJobsRequest, GetJobsResponse};

const CACHE_TTL: Duration = Duration::from_secs(2);
/// The number of stores that are asked at a time.
const CONCURRENCY: usize = 64;
/// The number of ended jobs that are listed, besides the open ones.
const ENDED_JOBS_MAX: usize = 5;

/// The stores' last responses, and their time.
#[derive(Clone, Default)]
pub(crate) struct ActivityCache(Arc<Mutex<Option<Reports>>>);

/// The stores' responses, and the time at which they were requested.
type Reports = (Instant, Vec<Value>);

pub(super) async fn show(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    let collect = || async {
        let mut stores = stores(&http).await?;
        if http.keys.is_redacted() {
            let watches = stores
                .iter_mut()
                .filter_map(|store| store.get_mut("watches")?.as_array_mut());
            for watch in watches.flatten().filter_map(Value::as_object_mut) {
                watch.extend(["start", "end"].map(|field| (field.to_owned(), json!("?"))));
            }
        }
        Ok(
            match http
                .call(GetJobsRequest {
                    header: http.header(),
                    open_only: false,
                })
                .await
            {
                Ok(table) => {
                    Json(with_jobs(stores, &table, http.keys.is_redacted())).into_response()
                }
                Err(response) => *response,
            },
        )
    };
    let response = http
        .serve_or_forward(&headers, (Method::GET, uri, Bytes::new()), collect)
        .await;
    response.unwrap_or_else(|error| error_response(&error))
}

async fn stores(http: &Http) -> Result<Vec<Value>, RequestError> {
    let mut cached = http.activity.0.lock().await;
    if let Some((_, stores)) = cached
        .as_ref()
        .filter(|(since, _)| since.elapsed() < CACHE_TTL)
    {
        return Ok(stores.clone());
    }
    let mut all = http.dispatcher.handle.summary().await?.stores;
    all.retain(|entry| entry.status == StoreStatus::Up || entry.status.is_draining());
    let asked = Vec::from_iter(
        all.into_iter()
            .map(|entry| ask(http, entry.store.id, entry.store.status_address)),
    );
    let stores: Vec<_> = stream::iter(asked).buffered(CONCURRENCY).collect().await;
    *cached = Some((Instant::now(), stores.clone()));
    Ok(stores)
}

async fn ask(http: &Http, id: u64, address: String) -> Value {
    let fetched = if address.is_empty() {
        Err("it has no store.status_addr".to_owned())
    } else {
        http.fetch(&address, "/activity", &HeaderMap::new())
            .await
            .map_err(|error| error.to_string())
    };
    fetched.unwrap_or_else(|error| json!({ "store_id": id, "error": error }))
}

fn with_jobs(stores: Vec<Value>, table: &GetJobsResponse, is_redacted: bool) -> Value {
    let (open, ended): (Vec<_>, Vec<_>) = table.jobs.iter().rev().partition(|job| job.is_open());
    let jobs = open.into_iter().chain(ended.into_iter().take(ENDED_JOBS_MAX)).map(|job| {
        json!({
            "id": job.id,
            "kind": job.kind_name(),
            "state": job.state_name(table.now_ms),
            "schedule": job.schedule,
            "created_at": job.created_ms / 1000,
            "updated_at": job.updated_ms / 1000,
            "bytes": job.bytes,
            "total_bytes": job.total_bytes,
            // An error may quote a key.
            "error": if is_redacted && !job.error.is_empty() { "(redacted)" } else { &job.error },
        })
    });
    let schedules = table.schedules.iter().map(|schedule| {
        json!({
            "name": schedule.name,
            "destination": schedule.destination,
            "continuous": schedule.is_continuous(),
            "next_at": schedule.next_ms / 1000,
            "overdue": schedule.is_overdue(table.now_ms),
        })
    });
    json!({ "stores": stores, "jobs": Vec::from_iter(jobs), "schedules": Vec::from_iter(schedules) })
}
