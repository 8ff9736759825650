//! The state of the cluster that all browsers share. It is renewed after [`CACHE_TTL`], or later in a huge cluster.
//!
//! PD keeps a region's last heartbeat until the next one, also if its leader has died since. A snapshot shows such a
//! region without leader and load.

use super::cluster_facts::{self, Reported};
use super::{Http, error_response};
use axum::http::{HeaderMap, Method, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use yadkv_doctor::facts::ClusterFacts;
use yadkv_doctor::health::{HealthChecker, RegionProblem};
use yadkv_placement_core::{Overview, RequestError};

const CACHE_TTL: Duration = Duration::from_secs(1);
/// Collecting a snapshot takes at most one part in this many of the time, however many regions there are.
const IDLE_FACTOR: u32 = 5;
/// The limit on cached responses.
const CACHED_RESPONSES_MAX: usize = 32;

#[derive(Clone, Default)]
pub(crate) struct SnapshotCache(Arc<Mutex<Option<Arc<Snapshot>>>>);

pub(super) struct Snapshot {
    pub(super) overview: Overview,
    pub(super) facts: ClusterFacts,
    expires: Instant,
    /// Rendered responses by URI and redaction, since most browsers send the same requests.
    responses: parking_lot::Mutex<BTreeMap<(String, bool), Bytes>>,
}

impl Snapshot {
    fn new(mut overview: Overview, began: Instant) -> Self {
        let facts = cluster_facts::of(&overview);
        let checker = HealthChecker::new(&facts.stores, facts.replicas);
        let mut leaders = BTreeMap::<u64, usize>::new();
        for region in &mut overview.regions {
            if checker.has(&Reported(region), RegionProblem::NoLeader) {
                region.leader = None;
                region.load = None;
                region.reads = None;
                region.flow = Default::default();
            }
            if let Some(leader) = region.leader {
                *leaders.entry(leader.store_id).or_default() += 1;
            }
        }
        for store in &mut overview.stores {
            store.leaders = leaders.remove(&store.store.id).unwrap_or(0);
        }
        Self {
            overview,
            facts,
            expires: began + CACHE_TTL.max(IDLE_FACTOR * began.elapsed()),
            responses: Default::default(),
        }
    }
}

impl Http {
    /// Returns a recent snapshot. Only the leader can refresh it.
    pub(super) async fn snapshot(&self) -> Result<Arc<Snapshot>, RequestError> {
        let mut cached = self.cache.0.lock().await;
        cached.take_if(|snapshot| snapshot.expires <= Instant::now());
        if let Some(snapshot) = &*cached {
            return Ok(snapshot.clone());
        }
        let began = Instant::now();
        let overview = self.dispatcher.handle.overview().await?;
        Ok(cached
            .insert(Arc::new(Snapshot::new(overview, began)))
            .clone())
    }

    /// Renders a response, unless the snapshot has it already.
    pub(super) fn respond_from(
        &self,
        snapshot: &Snapshot,
        uri: &Uri,
        render: impl FnOnce() -> Value,
    ) -> Response {
        let request = (uri.to_string(), self.keys.is_redacted());
        let cached = snapshot.responses.lock().get(&request).cloned();
        let body = cached.unwrap_or_else(|| {
            let body = Bytes::from(render().to_string());
            let mut responses = snapshot.responses.lock();
            if responses.len() < CACHED_RESPONSES_MAX {
                responses.insert(request, body.clone());
            }
            body
        });
        ([(header::CONTENT_TYPE, "application/json")], body).into_response()
    }

    /// Renders a response from the snapshot, here or at the leader.
    pub(super) async fn render_cached(
        &self,
        headers: &HeaderMap,
        uri: &Uri,
        render: impl Fn(&Overview) -> Value,
    ) -> Response {
        let request = (Method::GET, uri.clone(), Bytes::new());
        let render = &render;
        self.serve_or_forward(headers, request, || async move {
            let snapshot = self.snapshot().await?;
            Ok(self.respond_from(&snapshot, uri, || render(&snapshot.overview)))
        })
        .await
        .unwrap_or_else(|error| error_response(&error))
    }
}
