//! The web console. Its files in `page/` are served unmodified, and request only this server.
//!
//! | request | response |
//! |---|---|
//! | `GET /` | the console |
//! | `GET /handbook/NAME` | a runbook, as text |
//! | `GET /pd/api/v1/glance` | a summary of everything except regions |
//! | `GET /pd/api/v1/activity` | the requests and watches of each store, and the backup jobs |
//! | `GET /pd/api/v1/map?from=&to=&cells=&history=` | the key space and its load history |
//! | `GET /pd/api/v1/region/id/ID/replicas` | each store's view of a region |
//!
//! All browsers share one overview, which is cached for [`CACHE_TTL`].

use super::{Http, activity, error_response, heat_map, history, replicas, summary};
use axum::Router;
use axum::body;
use axum::extract::Path;
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use yadkv_placement_core::{Overview, RequestError};

const CACHE_TTL: Duration = Duration::from_secs(2);
/// The limit on cached responses.
const CACHED_RESPONSES_MAX: usize = 32;
/// The Content Security Policy, which forbids other origins and inline scripts.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; connect-src \
     'self'; img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

#[derive(Clone, Default)]
pub(crate) struct OverviewCache(Arc<Mutex<Option<Cached>>>);

struct Cached {
    since: Instant,
    overview: Arc<Overview>,
    /// Rendered responses by URI and redaction, since most browsers send the same requests.
    responses: BTreeMap<(String, bool), Bytes>,
}

macro_rules! files {
    ($($path:literal: $kind:literal $file:literal),* $(,)?) => {
        [$(($path, $kind, include_str!(concat!("page/", $file)))),*]
    };
}

/// The path, content type and contents of each static file.
const FILES: [(&str, &str, &str); 9] = files![
    "/": "text/html; charset=utf-8" "index.html",
    "/activity.js": "text/javascript; charset=utf-8" "activity.js",
    "/console.css": "text/css; charset=utf-8" "console.css",
    "/console.js": "text/javascript; charset=utf-8" "console.js",
    "/keyspace.js": "text/javascript; charset=utf-8" "keyspace.js",
    "/words.js": "text/javascript; charset=utf-8" "words.js",
    "/uplot.js": "text/javascript; charset=utf-8" "uplot.js",
    "/uplot.css": "text/css; charset=utf-8" "uplot.css",
    "/uplot.LICENSE": "text/plain; charset=utf-8" "uplot.LICENSE",
];

macro_rules! handbook {
    ($($name:literal),* $(,)?) => {
        [$(($name, include_str!(concat!("../../../../docs/operate/runbooks/", $name, ".md")))),*]
    };
}

/// The runbooks by name.
const RUNBOOKS: [(&str, &str); 18] = handbook![
    "backup-gap",
    "backup-overdue",
    "backup-stalled",
    "damage",
    "disk-fills-up",
    "disk-hangs",
    "front-errors",
    "front-fills-up",
    "front-without-leader",
    "old-states-kept",
    "pd-leader",
    "range-fenced",
    "regions-stuck",
    "regions-without-leader",
    "slow-disk",
    "store-down",
    "target-down",
    "writes-refused",
];

/// Returns whether a path is one of the console's static files or a runbook, which reveal nothing about the cluster.
pub(crate) fn is_static(path: &str) -> bool {
    path.starts_with("/handbook/") || FILES.iter().any(|(file, ..)| *file == path)
}

pub(super) fn routes() -> Router<Http> {
    let mut router = Router::new()
        .route("/handbook/{page}", get(runbook))
        .route("/pd/api/v1/glance", get(summary::show))
        .route("/pd/api/v1/activity", get(activity::show))
        .route("/pd/api/v1/map", get(heat_map::show))
        .route("/pd/api/v1/map/latest", get(history::latest))
        .route(
            "/pd/api/v1/region/id/{region}/replicas",
            get(replicas::show),
        );
    for (path, kind, text) in FILES {
        let file = move || async move {
            let headers = [
                (header::CONTENT_TYPE, kind),
                (header::CONTENT_SECURITY_POLICY, POLICY),
                (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
                (header::REFERRER_POLICY, "no-referrer"),
                (header::CACHE_CONTROL, "no-cache"),
            ];
            (headers, body::Body::from(text))
        };
        router = router.route(path, get(file));
    }
    router
}

async fn runbook(Path(page): Path<String>) -> Response {
    let found = RUNBOOKS.iter().find(|(name, _)| *name == page);
    match found {
        Some((_, text)) => {
            let kind = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
            (kind, *text).into_response()
        }
        None => (StatusCode::NOT_FOUND, "no such runbook\n").into_response(),
    }
}

impl Http {
    /// Returns an overview no older than [`CACHE_TTL`]. Only the leader can refresh it.
    pub(super) async fn cached_overview(&self) -> Result<Arc<Overview>, RequestError> {
        let mut last = self.cache.0.lock().await;
        if let Some(entry) = &*last
            && entry.since.elapsed() < CACHE_TTL
        {
            return Ok(entry.overview.clone());
        }
        *last = None;
        let overview = Arc::new(self.dispatcher.handle.overview().await?);
        *last = Some(Cached {
            since: Instant::now(),
            overview: overview.clone(),
            responses: BTreeMap::new(),
        });
        Ok(overview)
    }

    async fn cached_response(
        &self,
        overview: &Arc<Overview>,
        uri: &Uri,
        render: impl Fn(&Overview) -> Value,
    ) -> Bytes {
        let render = || Bytes::from(render(overview).to_string());
        let mut last = self.cache.0.lock().await;
        let entry = last.as_mut();
        let Some(entry) = entry.filter(|entry| Arc::ptr_eq(&entry.overview, overview)) else {
            return render();
        };
        let pending = (uri.to_string(), self.keys.is_redacted());
        if let Some(response) = entry.responses.get(&pending) {
            return response.clone();
        }
        let response = render();
        if entry.responses.len() < CACHED_RESPONSES_MAX {
            entry.responses.insert(pending, response.clone());
        }
        response
    }

    /// Renders a response from the cached overview, here or at the leader.
    pub(super) async fn render_cached(
        &self,
        headers: &HeaderMap,
        uri: &Uri,
        render: impl Fn(&Overview) -> Value,
    ) -> Response {
        let request = (Method::GET, uri.clone(), Bytes::new());
        let render = &render;
        self.serve_or_forward(headers, request, || async move {
            let overview = self.cached_overview().await?;
            let response = self.cached_response(&overview, uri, render).await;
            let kind = [(header::CONTENT_TYPE, "application/json")];
            Ok((kind, response).into_response())
        })
        .await
        .unwrap_or_else(|error| error_response(&error))
    }
}
