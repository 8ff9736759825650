//! `GET /pd/api/v1/activity`: the stores' request rates, slow requests, hottest keys and watches, and the backup jobs.
//!
//! ```text
//! {stores: [{store_id, rates, slow, hot_keys, watch_count, watches}, or {store_id, error}],   as in a store's /activity
//!  jobs: [{id, kind, state, schedule, destination, key_spaces, created_at, updated_at, bytes, total_bytes, error}],   newest first
//!  schedules: [{name, destination, continuous, next_at, overdue}]}
//! ```
//!
//! The leader asks the stores, which a browser may be unable to reach. All browsers share its results. It adds each
//! key as text, in `key_text` or `range`. With `?slow=N` it lists only the newest N slow requests of each store.

use super::cells::parse_hex;
use super::key_text::KeyText;
use super::parameters::Parameters;
use super::{Http, error_response};
use axum::Json;
use axum::http::{HeaderMap, Method, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use serde_json::{Map, Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use yadkv_admin_api::key::UserKey;
use yadkv_placement_core::RequestError;
use yadkv_placement_core::cluster::reports::StoreStatus;
use yadkv_placement_core::service::query::overview::StoreOverview;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Job, Selection};
use yadkv_proto::yadkvpb::{GetJobsRequest, GetJobsResponse};

const CACHE_TTL: Duration = Duration::from_secs(1);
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
    let slow_max = match Parameters::of(&uri).one("slow") {
        Ok(count) => count.unwrap_or(usize::MAX),
        Err(refusal) => return *refusal,
    };
    let collect = || async {
        let mut stores = stores(&http).await?;
        let text = KeyText::new(&http);
        for store in &mut stores {
            if let Some(Value::Array(slow)) = store.get_mut("slow") {
                slow.truncate(slow_max);
            }
            show_keys(store, &text);
        }
        Ok(
            match http
                .call(GetJobsRequest {
                    header: http.header(),
                    open_only: false,
                })
                .await
            {
                Ok(table) => Json(with_jobs(stores, &table, &text)).into_response(),
                Err(response) => *response,
            },
        )
    };
    let response = http
        .serve_or_forward(&headers, (Method::GET, uri, Bytes::new()), collect)
        .await;
    response.unwrap_or_else(|error| error_response(&error))
}

/// The store has shown its keys to PD, which must hide those that the caller may not see.
fn show_keys(store: &mut Value, text: &KeyText) {
    let is_redacted = text.format.is_redacted();
    for list in ["slow", "hot_keys"] {
        for request in objects(store, list) {
            // A key that this release cannot read is dropped.
            let key = request
                .remove("key")
                .and_then(|key| serde_json::from_value(key).ok());
            let key = key.map(|key: UserKey| UserKey {
                key: key.key.filter(|_| !is_redacted),
                is_truncated: key.is_truncated && !is_redacted,
                ..key
            });
            request.insert(
                "key_text".into(),
                json!(key.as_ref().map(UserKey::describe)),
            );
            request.insert("key".into(), json!(key));
        }
    }
    for watch in objects(store, "watches") {
        let [start, end] = ["start", "end"].map(|field| {
            let digits = watch.get(field).and_then(Value::as_str);
            digits.and_then(parse_hex).unwrap_or_default()
        });
        watch.insert("range".into(), json!(text.range(&start, &end)));
        if is_redacted {
            watch.extend(["start", "end"].map(|field| (field.to_owned(), json!("?"))));
        }
    }
}

fn objects<'a>(
    store: &'a mut Value,
    list: &str,
) -> impl Iterator<Item = &'a mut Map<String, Value>> {
    let items = store.get_mut(list).and_then(Value::as_array_mut);
    items.into_iter().flatten().filter_map(Value::as_object_mut)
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
    all.retain(|entry| entry.status != StoreStatus::Tombstone);
    let asked = Vec::from_iter(all.into_iter().map(|entry| ask(http, entry)));
    let stores: Vec<_> = stream::iter(asked).buffered(CONCURRENCY).collect().await;
    *cached = Some((Instant::now(), stores.clone()));
    Ok(stores)
}

async fn ask(http: &Http, entry: StoreOverview) -> Value {
    let id = entry.store.id;
    let address = entry.store.status_address;
    let fetched = if entry.status != StoreStatus::Up && !entry.status.is_draining() {
        Err(format!("it is {}", entry.status.name()))
    } else if address.is_empty() {
        Err("it has no store.status_addr".to_owned())
    } else {
        http.fetch(&address, "/activity", &HeaderMap::new())
            .await
            .map_err(|error| error.to_string())
    };
    fetched.unwrap_or_else(|error| json!({ "store_id": id, "error": error }))
}

fn with_jobs(stores: Vec<Value>, table: &GetJobsResponse, text: &KeyText) -> Value {
    let is_redacted = text.format.is_redacted();
    let (open, ended): (Vec<_>, Vec<_>) = table.jobs.iter().rev().partition(|job| job.is_open());
    let jobs = open.into_iter().chain(ended.into_iter().take(ENDED_JOBS_MAX)).map(|job| {
        json!({
            "id": job.id,
            "kind": job.kind_name(),
            "state": job.state_name(table.now_ms),
            "schedule": job.schedule,
            "destination": job.spec.as_ref().map(|spec| &spec.destination),
            "key_spaces": key_spaces(job, text),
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

/// Names the key spaces that a job reads or writes. It returns `None` for a job that only maintains a destination.
fn key_spaces(job: &Job, text: &KeyText) -> Option<String> {
    const V1: &str = "API V1";
    let selected = |selection: &Option<Selection>| {
        let Selection { mut keyspaces, v1 } = selection.clone().unwrap_or_default();
        keyspaces.extend(v1.then(|| V1.to_owned()));
        if keyspaces.is_empty() {
            "all".to_owned()
        } else {
            keyspaces.join(", ")
        }
    };
    Some(match job.kind()? {
        Kind::Backup(backup) => selected(&backup.selection),
        Kind::Restore(restore) if restore.into.is_empty() => selected(&restore.selection),
        Kind::Restore(restore) => format!("{} into {}", selected(&restore.selection), restore.into),
        Kind::Import(load) | Kind::Migrate(load) => load
            .space?
            .keyspace
            .map_or(V1.into(), |id| text.keyspace(id)),
        _ => return None,
    })
}
