//! The HTTP/1.1 API, on the same port as gRPC. Followers forward requests that need the leader.
//!
//! Paths in the first table are below `/pd/api/v1`. Keys are hexadecimal.
//!
//! | path | response |
//! |---|---|
//! | `/regions`, `/region/id/ID` | `{count, regions: [{id, start_key, end_key, epoch, peers, leader, down_peers, pending_peers, …}]}`, or one region; `approximate_size` is in MiB |
//! | `/stores`, `/store/ID` | `{count, stores: [{store: {id, address, state_name, …}, status: {region_count, leader_count, capacity, available, …}}]}`, or one store; sizes are bytes, or strings such as `1.2TiB` with `X-Caller-ID`; unreported values are null |
//! | `/config/replicate` | `{max-replicas, …}` |
//! | `/config` | `{replication, schedule, cluster-version}`: the leader's settings under TiKV's names |
//! | `/members`, `/leader` | `{header: {cluster_id}, members: [{name, member_id, client_urls, peer_urls, is_learner}], leader}`, or only the leader |
//! | `/health` | all members, each with the result of its own `/health` |
//! | `/version`, `/cluster` | `{version}`, `{id, max_peer_count}` |
//! | `/gc` | `{safe_point, age_s, life_s, resolved, slowest_key, held_by, barriers: [{name, ts, ttl_s}], garbage_rows}` |
//! | `/v1-owner` | `{owner}` of the V1 key space |
//! | `/balance`, `/region/id/ID/why` | see [`balance`] |
//! | `/operators`, `/store/ID`, `/members/id/ID`, `/leader/transfer/NAME` | see [`orders`] |
//! | `/rules` | see [`rules`] |
//! | `/glance`, `/map` | see [`console`] |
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

mod asked;
mod balance;
pub(crate) mod console;
mod facts;
mod gc;
mod glance;
pub(crate) mod history;
mod keyspaces;
mod map;
mod one;
mod orders;
mod replicas;
mod rules;

use crate::clock;
use crate::forward::{MARK, RETRY};
use crate::metrics::cluster::Cluster;
use crate::online::Settings;
use crate::service::Door;
use crate::standing::advice;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use humantime_serde::re::humantime::format_rfc3339_seconds;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio_util::sync::CancellationToken;
use yadkv_metrics::Meters;
use yadkv_placement_core::config::HOLD_MAX;
use yadkv_placement_core::service::query::overview::{RegionOverview, StoreOverview};
use yadkv_placement_core::{MemberAddress, Overview, Refusal};
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::{Peer, PeerRole};
use yadkv_proto::pdpb::{PeerStats, StoreStats};
use yadkv_proto::release;
use yadkv_settings::local::LocalOnly;
use yadkv_settings::page;
use yadkv_tls::{Tls, host_and_port};

const ANSWER_BYTES_MAX: usize = 1 << 30;
/// The timeout for the leader's response, which may list very many regions.
const FORWARD_MAX: Duration = Duration::from_secs(10);
/// The liveness timeout, which exceeds any write on a slow disk.
const LIVE_MAX: Duration = Duration::from_secs(5);
/// The retry interval while the inbox is full.
const LIVE_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// The state shared by all endpoints.
#[derive(Clone)]
pub struct Http {
    pub door: Door,
    /// The id of this member.
    pub own: PeerId,
    pub meters: Meters,
    /// The metrics that only the leader exports.
    pub cluster: Cluster,
    /// Cancelled when graceful shutdown begins.
    pub leave: CancellationToken,
    pub settings: Settings,
    /// Restricts changes to the settings.
    pub local_only: LocalOnly,
    pub keys: Keys,
    pub(crate) recent: console::Recent,
    pub(crate) history: history::History,
}

/// Formats keys, which are user data that not every operator may see.
#[derive(Clone, Copy, Debug, Default)]
pub struct Keys {
    /// The value of `pd.redact`.
    pub redact: bool,
}

impl Keys {
    /// Returns a key in hexadecimal, or `?` if redacted. An infinite boundary is empty.
    fn show(self, key: &[u8]) -> String {
        match self.redact && !key.is_empty() {
            true => "?".into(),
            false => key.iter().map(|byte| format!("{byte:02X}")).collect(),
        }
    }

    fn hides(self) -> bool {
        self.redact
    }
}

/// Returns PD's own endpoints. They need the caller's identity from [`yadkv_tls::admit`].
pub fn routes(http: Http) -> Router {
    let settings = page::routes(http.settings.clone(), http.local_only);
    Router::new()
        .route("/pd/api/v1/regions", get(regions))
        .route("/pd/api/v1/region/id/{region}", get(one::region))
        .route("/pd/api/v1/region/id/{region}/why", get(balance::why))
        .route("/pd/api/v1/balance", get(balance::balance))
        .route("/pd/api/v1/rules", get(rules::list))
        .route(
            "/pd/api/v1/rules/{name}",
            put(rules::set).delete(rules::remove),
        )
        .route("/pd/api/v1/stores", get(stores))
        .route(
            "/pd/api/v1/store/{store}",
            get(one::store).delete(orders::remove_store),
        )
        .route("/pd/api/v1/config/replicate", get(one::replication))
        .route("/pd/api/v1/config", get(facts::config))
        .route(
            "/pd/api/v1/config/cluster-version",
            get(facts::cluster_version),
        )
        .route("/pd/api/v1/health", get(facts::health))
        .route("/pd/api/v1/version", get(facts::version))
        .route("/pd/api/v1/v1-owner", get(facts::v1_owner))
        .route("/pd/api/v1/gc", get(gc::show))
        .route("/pd/api/v1/cluster", get(facts::cluster))
        .route("/pd/api/v1/leader", get(facts::leader))
        .route(
            "/pd/api/v1/store/{store}/state",
            post(orders::set_store_state),
        )
        .route("/pd/api/v1/members", get(members))
        .route(
            "/pd/api/v1/members/id/{member}",
            delete(orders::remove_member),
        )
        .route(
            "/pd/api/v1/members/id/{member}/add",
            post(orders::add_member),
        )
        .route(
            "/pd/api/v1/members/id/{member}/replace",
            post(orders::replace_member),
        )
        .route(
            "/pd/api/v1/leader/transfer/{member}",
            post(orders::transfer_leader),
        )
        .route("/pd/api/v1/operators", get(orders::list).post(orders::add))
        .route("/pd/api/v1/operators/{region}", delete(orders::cancel))
        .route(
            "/pd/api/v2/keyspaces",
            get(keyspaces::list).post(keyspaces::make),
        )
        .route("/pd/api/v2/keyspaces/{name}", get(keyspaces::one))
        .route(
            "/pd/api/v2/keyspaces/{name}/state",
            put(keyspaces::set_state),
        )
        .route("/health", get(health))
        .route("/ready", get(ready))
        .route("/live", get(live))
        .route("/metrics", get(metrics))
        .merge(console::routes())
        .merge(settings)
        .method_not_allowed_fallback(not_so)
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

async fn not_so(method: Method, uri: Uri) -> (StatusCode, String) {
    let reason = format!(
        "{} does not allow {method}: see the Allow header\n",
        uri.path()
    );
    (StatusCode::METHOD_NOT_ALLOWED, reason)
}

async fn regions(State(http): State<Http>, headers: HeaderMap, uri: Uri) -> Response {
    let keys = http.keys;
    http.show(&headers, &uri, |overview| {
        let regions = overview.regions.iter();
        let regions: Vec<_> = regions.map(|region| show_region(region, keys)).collect();
        json!({ "count": regions.len(), "regions": regions })
    })
    .await
}

async fn stores(State(http): State<Http>, headers: HeaderMap, uri: Uri) -> Response {
    http.show(&headers, &uri, |overview| {
        let shown = overview
            .stores
            .iter()
            .map(|store| show_store(overview, store));
        let stores: Vec<_> = shown
            .map(|store| facts::for_caller(store, &headers))
            .collect();
        json!({ "count": stores.len(), "stores": stores })
    })
    .await
}

async fn members(State(http): State<Http>) -> Json<Value> {
    let state = http.door.handle.state().borrow().clone();
    Json(json!({
        "header": { "cluster_id": state.cluster_id },
        "members": state.members.iter().map(show_member).collect::<Vec<_>>(),
        "leader": state.leader.as_ref().map(show_member),
        "etcd_leader": state.leader.as_ref().map(show_member),
    }))
}

async fn health(State(http): State<Http>) -> (StatusCode, Json<Value>) {
    let healthy = http.door.handle.state().borrow().leader.is_some();
    let code = if healthy {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    match http.takes_no_part() {
        Some(reason) => (code, Json(json!({ "health": healthy, "reason": reason }))),
        None => (code, Json(json!({ "health": healthy }))),
    }
}

async fn ready(State(http): State<Http>) -> (StatusCode, Cow<'static, str>) {
    if http.leave.is_cancelled() {
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            "the member is shutting down\n".into(),
        );
    }
    if let Some(reason) = http.takes_no_part() {
        return (StatusCode::SERVICE_UNAVAILABLE, (reason + "\n").into());
    }
    match http.door.handle.state().borrow().leader {
        Some(_) => (StatusCode::OK, "ok\n".into()),
        None => (
            StatusCode::SERVICE_UNAVAILABLE,
            "no leader is known\n".into(),
        ),
    }
}

async fn live(State(http): State<Http>) -> (StatusCode, &'static str) {
    let answer = tokio::time::timeout(LIVE_MAX, async {
        // Retry while the inbox is full.
        while !http.door.handle.answers().await {
            tokio::time::sleep(LIVE_AGAIN_AFTER).await;
        }
    });
    match answer.await {
        Ok(()) => (StatusCode::OK, "ok\n"),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "the member is stuck\n"),
    }
}

async fn metrics(State(http): State<Http>) -> Result<String, (StatusCode, String)> {
    // Only the leader has an overview.
    let overview = http.door.handle.overview().await.ok();
    http.cluster.show(overview.as_ref());
    let text = http.meters.text();
    text.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

impl Http {
    /// Returns the reason and advice if this member does not take part in Raft.
    fn takes_no_part(&self) -> Option<String> {
        let standing = self.door.handle.state().borrow().standing;
        advice(standing, self.own, &self.door.handle.members())
    }

    /// Renders a response from the overview, here or at the leader.
    async fn show(
        &self,
        headers: &HeaderMap,
        uri: &Uri,
        render: impl Fn(&Overview) -> Value,
    ) -> Response {
        let request = (Method::GET, uri.clone(), Bytes::new());
        let render = &render;
        self.at_the_leader(headers, request, || async move {
            let overview = self.door.handle.overview().await?;
            Ok(Json(render(&overview)).into_response())
        })
        .await
        .unwrap_or_else(|refusal| refused(&refusal))
    }

    /// Renders one item of the overview, or responds with 404.
    async fn show_one(
        &self,
        headers: &HeaderMap,
        uri: &Uri,
        render: impl Fn(&Overview) -> Result<Value, String>,
    ) -> Response {
        let request = (Method::GET, uri.clone(), Bytes::new());
        let render = &render;
        self.at_the_leader(headers, request, || async move {
            let overview = self.door.handle.overview().await?;
            Ok(match render(&overview) {
                Ok(found) => Json(found).into_response(),
                Err(reason) => (StatusCode::NOT_FOUND, reason + "\n").into_response(),
            })
        })
        .await
        .unwrap_or_else(|refusal| refused(&refusal))
    }

    /// Serves the request if this member leads, and otherwise forwards it to the leader.
    async fn at_the_leader<F>(
        &self,
        headers: &HeaderMap,
        request: (Method, Uri, Bytes),
        serve: impl Fn() -> F,
    ) -> Result<Response, Refusal>
    where
        F: Future<Output = Result<Response, Refusal>>,
    {
        let deadline = Instant::now() + HOLD_MAX;
        loop {
            let refusal = match serve().await {
                Ok(answer) => return Ok(answer),
                Err(refusal) => refusal,
            };
            let url = match &refusal {
                Refusal::NotLeader { leader: Some(url) } if !headers.contains_key(MARK) => url,
                _ => return Err(refusal),
            };
            let forwarded = forward(self.door.forwarder.tls(), url, headers, &request);
            match tokio::time::timeout(FORWARD_MAX, forwarded).await {
                Ok(Ok(answer)) if answer.status() != StatusCode::SERVICE_UNAVAILABLE => {
                    return Ok(answer);
                }
                _ if Instant::now() < deadline => tokio::time::sleep(RETRY).await,
                Ok(Ok(answer)) => return Ok(answer),
                _ => {
                    let reason = format!("the leader at {url} is not responding\n");
                    return Ok((StatusCode::SERVICE_UNAVAILABLE, reason).into_response());
                }
            }
        }
    }
}

/// Converts a request error to an HTTP response.
fn refused(refusal: &Refusal) -> Response {
    let code = match refusal {
        Refusal::Invalid(_) => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, format!("{refusal}\n")).into_response()
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Proxies a request to `url` over a new connection.
async fn forward(
    tls: &Tls,
    url: &str,
    headers: &HeaderMap,
    request: &(Method, Uri, Bytes),
) -> Result<Response, Failure> {
    let address = host_and_port(url);
    let (method, uri, body) = request;
    let stream = tls.pages().dial(address).await?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let caller = headers.get(facts::CALLER);
    let mut request = hyper::Request::builder()
        .method(method)
        .uri(
            uri.path_and_query()
                .map_or(uri.path(), |whole| whole.as_str()),
        )
        .header(header::HOST, address)
        .header(MARK, "1")
        .body(Full::new(body.clone()))?;
    if let Some(caller) = caller {
        request.headers_mut().insert(facts::CALLER, caller.clone());
    }
    let exchange = async {
        let answer = sender.send_request(request).await?;
        let (parts, body) = answer.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX)
            .collect()
            .await?
            .to_bytes();
        let mut response = Response::new(axum::body::Body::from(body));
        *response.status_mut() = parts.status;
        if let Some(kind) = parts.headers.get(header::CONTENT_TYPE) {
            response
                .headers_mut()
                .insert(header::CONTENT_TYPE, kind.clone());
        }
        Ok(response)
    };
    let mut connection = std::pin::pin!(connection);
    let mut exchange = std::pin::pin!(exchange);
    tokio::select! {
        answer = &mut exchange => answer,
        end = &mut connection => {
            end?;
            // The connection may close together with the response.
            exchange.await
        }
    }
}

fn show_member(member: &MemberAddress) -> Value {
    json!({
        "name": member.name,
        "member_id": member.id.0,
        "peer_urls": [member.peer_url],
        "client_urls": [member.client_url],
        "is_learner": member.learns,
    })
}

fn show_peer(peer: &Peer) -> Value {
    json!({ "id": peer.id, "store_id": peer.store_id, "role_name": peer.role().as_str_name(),
            "is_learner": peer.role() == PeerRole::Learner })
}

fn show_down(down: &PeerStats) -> Value {
    json!({ "peer": down.peer.as_ref().map(show_peer), "down_seconds": down.down_seconds })
}

fn show_region(shown: &RegionOverview, keys: Keys) -> Value {
    let region = &shown.region;
    let epoch = region.region_epoch.unwrap_or_default();
    json!({
        "id": region.id,
        "start_key": keys.show(&region.start_key),
        "end_key": keys.show(&region.end_key),
        "epoch": { "conf_ver": epoch.conf_ver, "version": epoch.version },
        "peers": region.peers.iter().map(show_peer).collect::<Vec<_>>(),
        "leader": shown.leader.as_ref().map(show_peer),
        "term": shown.reported.map(|(term, _)| term.0),
        "reported_seconds_ago": shown.reported.map(|(_, ago)| ago.as_secs_f64()),
        "approximate_size": shown.size_bytes.map(|bytes| bytes.div_ceil(1 << 20)),
        "approximate_bytes": shown.size_bytes,
        "approximate_keys": shown.keys,
        "load": shown.load,
        "read_load": shown.reads,
        "down_peers": shown.down.iter().map(show_down).collect::<Vec<_>>(),
        "pending_peers": shown.pending.iter().map(show_peer).collect::<Vec<_>>(),
    })
}

/// Formats a Unix time such as `2026-01-31T12:00:00Z`.
fn moment(since_epoch: Duration) -> String {
    // No real time overflows, but a store may report any value.
    let time = UNIX_EPOCH.checked_add(since_epoch).unwrap_or(UNIX_EPOCH);
    format_rfc3339_seconds(time).to_string()
}

fn show_store(overview: &Overview, shown: &StoreOverview) -> Value {
    let now = Duration::from_millis(clock::now().wall_ms);
    let stats = shown.stats.as_ref();
    let told = |field: fn(&StoreStats) -> u64| stats.map(field);
    let interval = stats.and_then(|stats| stats.interval);
    let store = &shown.store;
    json!({
        "store": {
            "id": store.id,
            "address": store.address,
            "status_address": store.status_address,
            "version": release::own(store),
            "state": store.state,
            "state_name": shown.condition.name(),
            "labels": store.labels.iter().map(|label| json!({ "key": label.key, "value": label.value })).collect::<Vec<_>>(),
        },
        "status": {
            "capacity": told(|stats| stats.capacity),
            "available": told(|stats| stats.available),
            "used_size": told(|stats| stats.used_size),
            "region_count": shown.regions,
            "peer_count": told(|stats| stats.region_count.into()),
            "leader_count": shown.leaders,
            "leader_share": shown.leader_share,
            "data_share": shown.data_share,
            "load": shown.load,
            "load_share": shown.load_share,
            "leaving": balance::leaving(overview, shown),
            "sending_snap_count": told(|stats| stats.sending_snap_count.into()),
            "receiving_snap_count": told(|stats| stats.receiving_snap_count.into()),
            "applying_snap_count": told(|stats| stats.applying_snap_count.into()),
            "is_busy": stats.map(|stats| stats.is_busy),
            "is_slow": shown.is_slow,
            "is_hung": shown.is_hung,
            "is_apply_busy": stats.map(|stats| stats.is_apply_busy),
            "bytes_written": told(|stats| stats.bytes_written),
            "keys_written": told(|stats| stats.keys_written),
            "interval_seconds": interval.map(|time| time.end_timestamp.saturating_sub(time.start_timestamp)),
            "start_time": told(|stats| stats.start_time.into()),
            "start_ts": stats.map(|stats| moment(Duration::from_secs(stats.start_time.into()))),
            "last_heartbeat_ts": stats.map(|_| moment(now.saturating_sub(shown.silence))),
            "uptime": stats.map(|stats| {
                facts::time(now.saturating_sub(Duration::from_secs(stats.start_time.into())))
            }),
            "heartbeat_known": shown.stats.is_some(),
            "silence_seconds": shown.silence.as_secs_f64(),
        },
    })
}
