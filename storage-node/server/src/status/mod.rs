//! The HTTP status server.
//!
//! | endpoint | response |
//! |---|---|
//! | `GET /metrics` | Prometheus text |
//! | `GET /live`, `GET /health` | 200, unless a worker is stuck for a reason other than its disk |
//! | `GET /ready` | `ok`, or 503 with the reason ([`crate::lifecycle`]) |
//! | `GET /problems` | the lasting faults that the store knows of, for `yadkv ctl doctor` |
//! | `GET /regions/ID` | the status of the local replica |
//! | `GET /regions?from=ID&limit=N` | a page of replicas: `{store_id, count, regions, next}` |
//! | `GET /watches` | the watches, and the key ranges that record their history |
//! | `GET /contention` | the keys for which transactions compete most |
//! | `GET /activity` | recent throughput, p99 and errors, slow requests, the hottest keys, and the watches that lag most |
//! | `GET /access` | the version of the access policy, and the refusals |
//! | `GET /config`, `PUT /config` | reads or changes the effective settings |

mod activity;
mod contention;
mod live;
mod problems;
mod regions;
pub mod resources;
mod watches;

use crate::feed::FeedHandle;
use crate::lifecycle::Lifecycle;
use crate::metrics::requests::RequestMetrics;
use crate::online_config::Settings;
use crate::router::Router as Workers;
use crate::transport::snapshot::send::SnapshotProgress;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use std::future::Future;
use std::sync::{Arc, Weak};
use yadkv_access_server::Gate;
use yadkv_access_server::Principal;
use yadkv_access_server::cross_site::Guard;
use yadkv_access_server::loopback_only::LocalOnly;
use yadkv_engine::Engine;
use yadkv_metrics::MetricRegistry;
use yadkv_proto::id::StoreId;
use yadkv_settings::http;
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_tls::{Caller, Incoming};

/// The state behind the endpoints.
#[derive(Clone)]
pub struct StatusState {
    pub store: StoreId,
    pub meters: MetricRegistry,
    pub requests: Arc<RequestMetrics>,
    pub feed: FeedHandle,
    /// Weak, so that an open connection cannot keep the data directory locked.
    pub kv: Weak<dyn Engine>,
    pub dispatcher: Weak<Dispatcher>,
    pub router: Workers,
    pub snapshot_progress: SnapshotProgress,
    pub lifecycle: Lifecycle,
    pub settings: Settings,
    /// The access rule for changing settings.
    pub local_only: LocalOnly,
    /// Refuses requests from foreign web pages.
    pub guard: Guard,
    pub gate: Gate,
}

impl StatusState {
    /// Every endpoint with keys must ask this. Only an admin sees them, and nobody does while PD redacts.
    fn hides_keys(&self, principal: &Principal) -> bool {
        self.gate.session(principal).is_restricted() || !self.requests.samples.pd_shows_keys()
    }
}

/// Serves until `shutdown` completes. `more` holds the embedder's routes.
pub async fn serve(
    incoming: Incoming,
    state: StatusState,
    more: Router,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let app = Router::new()
        .route("/metrics", get(metrics))
        .route("/ready", get(ready))
        .route("/problems", get(problems::show))
        .route("/activity", get(activity::show))
        .route("/contention", get(contention::show))
        .route("/watches", get(watches::list))
        .with_state(state.clone())
        .merge(live::routes(state.clone()))
        .merge(http::routes(state.settings.clone(), |changes| {
            state.local_only.guard(changes)
        }))
        .merge(yadkv_access_server::http::routes(state.gate.clone()))
        .merge(more)
        .merge(regions::routes(state.clone()));
    let app = state.guard.protect(app);
    let app = yadkv_access_server::http::protect(app, state.gate, |_| false);
    let app = app.into_make_service_with_connect_info::<Caller>();
    axum::serve(incoming, app)
        .with_graceful_shutdown(shutdown)
        .await
}

async fn metrics(State(state): State<StatusState>) -> Result<String, (StatusCode, String)> {
    let text = state.meters.text();
    text.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

async fn ready(State(state): State<StatusState>) -> Result<&'static str, (StatusCode, String)> {
    let ready = state.lifecycle.ready();
    ready.map_err(|reason| (StatusCode::SERVICE_UNAVAILABLE, reason + "\n"))?;
    Ok("ok\n")
}
