//! The HTTP/1.1 API, on the same port as gRPC. Followers forward requests that need the leader.
//!
//! Paths in the first table are below `/pd/api/v1`. Keys are hexadecimal.
//!
//! | path | response |
//! |---|---|
//! | `/regions`, `/region/id/ID` | `{count, regions: [{id, start_key, end_key, epoch, peers, leader, down_peers, pending_peers, …}]}`, or one region; `approximate_size` is in MiB |
//! | `/stores`, `/store/ID` | `{count, stores: [{store: {id, address, state_name, …}, status: {region_count, leader_count, capacity, available, …}}]}`, or one store; sizes are bytes, or strings such as `1.2TiB` with `X-Caller-ID`; unreported values are null |
//! | `/config`, `/schedulers`, `/hotspot` and the other routes of pd-ctl | see [`pd_ctl`] |
//! | `/members`, `/leader` | `{header: {cluster_id}, members: [{name, member_id, client_urls, peer_urls, is_learner}], leader}`, or only the leader |
//! | `/health` | all members, each with the result of its own `/health` |
//! | `/version`, `/cluster` | `{version}`, `{id, max_peer_count}` |
//! | `/gc` | `{safe_point, age_s, life_s, resolved, slowest_key, held_by, barriers: [{name, ts, ttl_s}], garbage_rows}` |
//! | `/v1-owner` | `{owner}` of the V1 key space |
//! | `/balance`, `/region/id/ID/why` | see [`balance`] |
//! | `/operators`, `/store/ID`, `/members/id/ID`, `/leader/transfer/NAME` | see [`admin`] |
//! | `/rules` | see [`rules`] |
//! | `/store/ID/dry-run`, `/rules/NAME/dry-run` | see [`dry_run`] |
//! | `/access`, `/quotas` | see [`access`] and [`quotas`] |
//! | `/glance`, `/findings`, `/find`, `/map`, `/activity` | see [`console`] |
//!
//! | path | response |
//! |---|---|
//! | `/` | the [`console`] |
//! | `/pd/api/v2/keyspaces` | see [`keyspaces`] |
//! | `/config` | this member's effective settings; `PUT` changes them |
//! | `/health` | 200 while this member knows a leader, otherwise 503, with a reason if it is inactive |
//! | `/ready` | the same, and 503 during shutdown |
//! | `/live` | 200 unless the driver thread is unresponsive and needs a restart |
//! | `/metrics` | Prometheus metrics |

mod access;
pub(crate) mod activity;
mod admin;
mod backup;
mod balance;
mod cells;
mod cluster_facts;
mod compat;
pub(crate) mod console;
mod dry_run;
mod find_key;
mod findings;
mod forward;
mod fronts;
mod gc;
mod heat_map;
pub(crate) mod history;
mod key_text;
mod keyspaces;
mod parameters;
mod pd_ctl;
mod quotas;
mod regions;
mod replicas;
mod rules;
mod snapshot;
mod stores;
mod summary;

use crate::member_status::advice;
use crate::metrics::cluster::Cluster;
use crate::online::Settings;
use crate::service::LeaderDispatcher;
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use bytes::Bytes;
use forward::json_response;
use serde::Serialize;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::convert::Infallible;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use yadkv_access_server::Principal;
use yadkv_access_server::loopback_only::LocalOnly;
use yadkv_admin_api::member::{Header, Member, Members};
use yadkv_admin_api::server::Problems;
use yadkv_metrics::MetricRegistry;
use yadkv_placement_core::{MemberAddress, Overview, RequestError};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::id::PeerId;
use yadkv_settings::http;

/// The liveness timeout, which exceeds any write on a slow disk.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The state shared by all endpoints.
#[derive(Clone)]
pub struct Http {
    pub dispatcher: LeaderDispatcher,
    /// The id of this member.
    pub own: PeerId,
    pub meters: MetricRegistry,
    /// The metrics that only the leader exports.
    pub cluster: Cluster,
    /// Cancelled when graceful shutdown begins.
    pub leave: CancellationToken,
    pub settings: Settings,
    /// Restricts changes to the settings.
    pub local_only: LocalOnly,
    pub keys: KeyFormat,
    /// The caller of the current request.
    pub principal: Principal,
    pub(crate) cache: snapshot::SnapshotCache,
    pub(crate) survey: findings::SurveyCache,
    pub(crate) history: history::History,
    pub(crate) activity: activity::ActivityCache,
}

/// Gives a handler the shared state as its caller may see it.
impl FromRequestParts<Http> for Http {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, shared: &Http) -> Result<Self, Infallible> {
        let mut http = shared.clone();
        http.keys.redact |= parts.headers.contains_key(crate::http_client::REDACT);
        if let Some(principal) = parts.extensions.get::<Principal>() {
            http.keys.redact |= http.dispatcher.gate.session(principal).is_restricted();
            http.principal = principal.clone();
        }
        Ok(http)
    }
}

/// Formats keys, which are user data that not every operator may see.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyFormat {
    /// True with `pd.redact` here or on a forwarding member, and for a caller that is not an admin.
    pub redact: bool,
}

impl KeyFormat {
    /// Returns a key in hexadecimal, or `?` if redacted. An infinite boundary is empty.
    fn show(self, key: &[u8]) -> String {
        if self.redact && !key.is_empty() {
            "?".into()
        } else {
            key.iter().map(|byte| format!("{byte:02X}")).collect()
        }
    }

    fn is_redacted(self) -> bool {
        self.redact
    }
}

/// Returns PD's own endpoints. They need the caller's identity from [`yadkv_access_server::http`].
pub fn routes(http: Http) -> Router {
    let settings = http::routes(http.settings.clone(), |changes| {
        http.local_only.guard(changes)
    });
    Router::new()
        .route("/pd/api/v1/regions", get(regions::list))
        .route("/pd/api/v1/region/id/{region}", get(regions::get))
        .route("/pd/api/v1/region/id/{region}/why", get(balance::why))
        .route("/pd/api/v1/balance", get(balance::balance))
        .route("/pd/api/v1/rules", get(rules::list))
        .route(
            "/pd/api/v1/rules/{name}",
            put(rules::set).delete(rules::remove),
        )
        .route("/pd/api/v1/rules/{name}/dry-run", post(dry_run::rule))
        .route("/pd/api/v1/store/{store}/dry-run", get(dry_run::store))
        .route("/pd/api/v1/stores", get(stores::list))
        .route("/pd/api/v1/stores/check", get(stores::check))
        .route(
            "/pd/api/v1/store/{store}",
            get(stores::get).delete(admin::remove_store),
        )
        .route(
            "/pd/api/v1/config/cluster-version",
            get(compat::cluster_version),
        )
        .route("/pd/api/v1/health", get(compat::health))
        .route("/pd/api/v1/version", get(compat::version))
        .route("/pd/api/v1/v1-owner", get(compat::v1_owner))
        .route("/pd/api/v1/gc", get(gc::show))
        .route("/pd/api/v1/backup", get(backup::show))
        .route("/pd/api/v1/fronts", get(fronts::show))
        .route("/pd/api/v1/cluster", get(compat::cluster))
        .route("/pd/api/v1/leader", get(compat::leader))
        .route(
            "/pd/api/v1/store/{store}/state",
            post(admin::set_store_state),
        )
        .route("/pd/api/v1/members", get(members))
        .route(
            "/pd/api/v1/members/id/{member}",
            delete(admin::remove_member),
        )
        .route(
            "/pd/api/v1/members/id/{member}/add",
            post(admin::add_member),
        )
        .route(
            "/pd/api/v1/members/id/{member}/replace",
            post(admin::replace_member),
        )
        .route(
            "/pd/api/v1/leader/transfer/{member}",
            post(admin::transfer_leader),
        )
        .route("/pd/api/v1/operators", get(admin::list).post(admin::add))
        .route("/pd/api/v1/operators/{region}", delete(admin::cancel))
        .route(
            "/pd/api/v2/keyspaces",
            get(keyspaces::list).post(keyspaces::create),
        )
        .route(
            "/pd/api/v2/keyspaces/{name}",
            get(keyspaces::one).delete(keyspaces::delete),
        )
        .route("/pd/api/v2/keyspaces/id/{id}", get(keyspaces::by_id))
        .route(
            "/pd/api/v2/keyspaces/{name}/state",
            put(keyspaces::set_state),
        )
        .route("/health", get(health))
        .route("/ready", get(ready))
        .route("/live", get(live))
        .route("/problems", get(problems))
        .route("/metrics", get(metrics))
        .merge(access::routes())
        .merge(quotas::routes())
        .merge(console::routes())
        .merge(pd_ctl::routes(&http))
        .merge(settings)
        .route_layer(axum::middleware::from_fn(parameters::refuse_unsupported))
        .method_not_allowed_fallback(method_not_allowed)
        .with_state(http)
}

/// Handles unknown paths with `UNIMPLEMENTED` for gRPC and 404 otherwise.
pub async fn unknown(request: Request) -> Response {
    let grpc = request
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    if grpc {
        return tonic::Status::unimplemented("this server does not serve the method")
            .into_http::<axum::body::Body>();
    }
    (StatusCode::NOT_FOUND, "no such endpoint\n").into_response()
}

async fn method_not_allowed(method: Method, uri: Uri) -> (StatusCode, String) {
    let reason = format!(
        "{} does not allow {method}: see the Allow header\n",
        uri.path()
    );
    (StatusCode::METHOD_NOT_ALLOWED, reason)
}

async fn members(http: Http) -> Response {
    let state = http.dispatcher.handle.state().borrow().clone();
    let show_member = |member: &MemberAddress| {
        let url = |url| http.dispatcher.url_for(&http.principal, url);
        show_member(&MemberAddress {
            client_url: url(&member.client_url),
            peer_url: url(&member.peer_url),
            ..member.clone()
        })
    };
    json_response(Members {
        header: Header {
            cluster_id: state.cluster_id,
        },
        members: state.members.iter().map(show_member).collect(),
        leader: state.leader.as_ref().map(show_member),
        etcd_leader: state.leader.as_ref().map(show_member),
    })
}

async fn health(http: Http) -> (StatusCode, Json<Value>) {
    let healthy = http.dispatcher.handle.state().borrow().leader.is_some();
    let code = if healthy {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    match http.inactive_reason() {
        Some(reason) => (code, Json(json!({ "health": healthy, "reason": reason }))),
        None => (code, Json(json!({ "health": healthy }))),
    }
}

async fn problems(http: Http) -> Json<Value> {
    let state = http.dispatcher.handle.state();
    let state = state.borrow();
    Json(json!(Problems {
        is_unconfirmed: state.is_leader && !state.is_confirmed,
        held_back: yadkv_access_server::held_back::report(),
        ..Problems::default()
    }))
}

async fn ready(http: Http) -> (StatusCode, Cow<'static, str>) {
    if http.leave.is_cancelled() {
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            "the member is shutting down\n".into(),
        );
    }
    if let Some(reason) = http.inactive_reason() {
        return (StatusCode::SERVICE_UNAVAILABLE, (reason + "\n").into());
    }
    match http.dispatcher.handle.state().borrow().leader {
        Some(_) => (StatusCode::OK, "ok\n".into()),
        None => (
            StatusCode::SERVICE_UNAVAILABLE,
            "no leader is known\n".into(),
        ),
    }
}

async fn live(http: Http) -> (StatusCode, &'static str) {
    let response = tokio::time::timeout(LIVENESS_TIMEOUT, async {
        let mut backoff = Backoff::BRIEF;
        // Retry while the inbox is full.
        while !http.dispatcher.handle.ping().await {
            tokio::time::sleep(backoff.delay(fastrand::u64(..))).await;
        }
    });
    match response.await {
        Ok(()) => (StatusCode::OK, "ok\n"),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "the member is stuck\n"),
    }
}

async fn metrics(http: Http) -> Result<String, (StatusCode, String)> {
    // Only the leader has an overview.
    let overview = http.dispatcher.handle.overview().await.ok();
    match overview {
        Some(overview) => http
            .cluster
            .update(&overview, &cluster_facts::of(&overview)),
        None => http.cluster.clear(),
    }
    let text = http.meters.text();
    text.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

impl Http {
    /// Returns the reason and advice if this member does not take part in Raft.
    fn inactive_reason(&self) -> Option<String> {
        let status = self.dispatcher.handle.state().borrow().status;
        advice(status, self.own, &self.dispatcher.handle.members())
    }

    /// Renders a response from the overview, here or at the leader.
    async fn render<T: Serialize>(
        &self,
        headers: &HeaderMap,
        uri: &Uri,
        render: impl Fn(&Overview) -> T,
    ) -> Response {
        let request = (Method::GET, uri.clone(), Bytes::new());
        let render = &render;
        self.serve_or_forward(headers, request, || async move {
            let overview = self.dispatcher.handle.overview().await?;
            Ok(json_response(render(&overview)))
        })
        .await
        .unwrap_or_else(|error| error_response(&error))
    }

    /// Renders one item of the overview, or responds with 404.
    async fn render_one<T: Serialize>(
        &self,
        headers: &HeaderMap,
        uri: &Uri,
        render: impl Fn(&Overview) -> Result<T, String>,
    ) -> Response {
        let request = (Method::GET, uri.clone(), Bytes::new());
        let render = &render;
        self.serve_or_forward(headers, request, || async move {
            let overview = self.dispatcher.handle.overview().await?;
            Ok(match render(&overview) {
                Ok(found) => json_response(found),
                Err(reason) => (StatusCode::NOT_FOUND, reason + "\n").into_response(),
            })
        })
        .await
        .unwrap_or_else(|error| error_response(&error))
    }
}

/// Converts a request error to an HTTP response.
fn error_response(error: &RequestError) -> Response {
    let code = match error {
        RequestError::Invalid(_) => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, format!("{error}\n")).into_response()
}

fn show_member(member: &MemberAddress) -> Member {
    Member {
        name: member.name.clone(),
        member_id: member.id.0,
        peer_urls: vec![member.peer_url.clone()],
        client_urls: vec![member.client_url.clone()],
        is_learner: member.is_learner,
    }
}

/// Parses an id in a path, or returns a 400 response.
fn parse_id(what: &str, written: &str) -> Result<u64, Box<Response>> {
    written.parse().map_err(|_| {
        let reason = format!("{written:?} is not a {what} id: use a number\n");
        Box::new((StatusCode::BAD_REQUEST, reason).into_response())
    })
}
