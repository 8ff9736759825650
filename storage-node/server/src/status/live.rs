//! The liveness probe, which succeeds once every worker has responded through its inbox.
//!
//! A worker that waits for a stalled disk counts as alive, because a restarted process would wait
//! too.

use super::StatusState;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use futures::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout_at};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::id::RegionId;
use yadkv_storage_core::raftstore::inspect::Inspection;
use yadkv_storage_core::raftstore::message::{Input, StoreInput};

/// The time before a 503. It exceeds any round on a slow disk.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct Probe {
    state: StatusState,
    /// Serialises probes.
    permit: Arc<Semaphore>,
}

pub(super) fn routes(state: StatusState) -> Router {
    let permit = Arc::new(Semaphore::new(1));
    Router::new()
        .route("/live", get(live))
        .route("/health", get(live))
        .with_state(Probe { state, permit })
}

async fn live(State(probe): State<Probe>) -> (StatusCode, &'static str) {
    let deadline = Instant::now() + TIMEOUT;
    match timeout_at(deadline, probe.ping_workers()).await {
        Ok(()) => (StatusCode::OK, "ok\n"),
        Err(_) if probe.state.lifecycle.is_disk_stalled() => {
            (StatusCode::OK, "the disk is stalled\n")
        }
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "a worker is stuck\n"),
    }
}

impl Probe {
    async fn ping_workers(&self) {
        // The semaphore is never closed, and an error would only let probes overlap.
        let _permit = self.permit.acquire().await;
        let mut backoff = Backoff::BRIEF;
        loop {
            let mut responses = Vec::new();
            self.state.router.offer(|| {
                let (sender, response) = oneshot::channel();
                responses.push(response);
                let reply = Box::new(move |_| {
                    // The probe may have timed out.
                    let _ = sender.send(());
                });
                let from = RegionId(0);
                let limit = 0;
                Input::Store(StoreInput::Inspect(Inspection { from, limit, reply }))
            });
            if try_join_all(responses).await.is_ok() {
                return;
            }
            sleep(backoff.delay(fastrand::u64(..))).await;
        }
    }
}
