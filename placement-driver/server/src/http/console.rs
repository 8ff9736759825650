//! The web console. Its files in `page/` are served unmodified, and request only this server.
//!
//! | request | response |
//! |---|---|
//! | `GET /` | the console |
//! | `GET /handbook/NAME` | a runbook |
//! | `GET /pd/api/v1/findings` | the findings of `yadkv ctl doctor`, as PD sees the servers |
//! | `GET /pd/api/v1/find?keyspace=&txn=&key=` | the region of a key |
//! | `GET /pd/api/v1/glance` | a summary of everything except regions |
//! | `GET /pd/api/v1/activity` | the requests and watches of each store, and the backup jobs |
//! | `GET /pd/api/v1/map?from=&to=&cells=&history=&region=` | the key space and its load history |
//! | `GET /pd/api/v1/region/id/ID/replicas` | each store's view of a region |

use super::{Http, activity, find_key, findings, heat_map, history, replicas, summary};
use axum::Router;
use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

/// The Content Security Policy, which forbids other origins and inline scripts.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; connect-src \
     'self'; img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

macro_rules! files {
    ($($path:literal: $kind:literal $file:literal),* $(,)?) => {
        [$(($path, $kind, include_str!(concat!("page/", $file)))),*]
    };
}

/// The path, content type and contents of each static file.
const FILES: [(&str, &str, &str); 11] = files![
    "/": "text/html; charset=utf-8" "index.html",
    "/activity.js": "text/javascript; charset=utf-8" "activity.js",
    "/console.css": "text/css; charset=utf-8" "console.css",
    "/console.js": "text/javascript; charset=utf-8" "console.js",
    "/health.js": "text/javascript; charset=utf-8" "health.js",
    "/region.js": "text/javascript; charset=utf-8" "region.js",
    "/keyspace.js": "text/javascript; charset=utf-8" "keyspace.js",
    "/words.js": "text/javascript; charset=utf-8" "words.js",
    "/uplot.js": "text/javascript; charset=utf-8" "uplot.js",
    "/uplot.css": "text/css; charset=utf-8" "uplot.css",
    "/uplot.LICENSE": "text/plain; charset=utf-8" "uplot.LICENSE",
];

/// The name and HTML of each runbook, from `build.rs`.
const RUNBOOKS: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/runbooks.rs"));

/// Returns whether a path is one of the console's static files or a runbook, which reveal nothing about the cluster.
pub(crate) fn is_static(path: &str) -> bool {
    path.starts_with("/handbook/") || FILES.iter().any(|(file, ..)| *file == path)
}

pub(super) fn routes() -> Router<Http> {
    let mut router = Router::new()
        .route("/handbook/{page}", get(runbook))
        .route("/pd/api/v1/findings", get(findings::show))
        .route("/pd/api/v1/find", get(find_key::show))
        .route("/pd/api/v1/glance", get(summary::show))
        .route("/pd/api/v1/activity", get(activity::show))
        .route("/pd/api/v1/map", get(heat_map::show))
        .route("/pd/api/v1/map/latest", get(history::latest))
        .route(
            "/pd/api/v1/region/id/{region}/replicas",
            get(replicas::show),
        );
    for (path, kind, text) in FILES {
        router = router.route(path, get(async move || file(kind, text)));
    }
    router
}

fn file(kind: &'static str, text: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, text).into_response()
}

async fn runbook(Path(page): Path<String>) -> Response {
    match RUNBOOKS.iter().find(|(name, _)| *name == page) {
        Some((_, html)) => file("text/html; charset=utf-8", html),
        None => (StatusCode::NOT_FOUND, "no such runbook\n").into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use yadkv_doctor::runbook::Runbook;

    #[test]
    fn every_finding_refers_to_a_page() {
        for runbook in Runbook::ALL {
            let exists = RUNBOOKS.iter().any(|(name, _)| json!(runbook) == *name);
            assert!(exists, "{runbook:?}");
        }
    }

    #[test]
    fn every_link_of_a_runbook_refers_to_a_page() {
        for (from, html) in RUNBOOKS {
            for link in html.split("<a href=\"").skip(1) {
                let target = link.split(['"', '#']).next().expect("a target");
                assert!(
                    RUNBOOKS.iter().any(|(name, _)| *name == target),
                    "{from}: {target}"
                );
            }
        }
    }
}
