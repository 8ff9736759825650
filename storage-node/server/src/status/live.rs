//! The liveness probe, which succeeds once every worker has responded through its inbox.
//!
//! A worker that waits for a stalled disk counts as alive, because a restarted process would wait
//! too.

use super::Pages;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use futures::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout_at};
use yadkv_proto::id::RegionId;
use yadkv_storage_core::inspect::Inspection;
use yadkv_storage_core::message::Input;

/// The time before a 503. It exceeds any round on a slow disk.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The retry delay for a full inbox.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

#[derive(Clone)]
struct Looks {
    pages: Pages,
    /// Serialises probes.
    one: Arc<Semaphore>,
}

pub(super) fn routes(pages: Pages) -> Router {
    let one = Arc::new(Semaphore::new(1));
    Router::new()
        .route("/live", get(live))
        .route("/health", get(live))
        .with_state(Looks { pages, one })
}

async fn live(State(looks): State<Looks>) -> (StatusCode, &'static str) {
    let deadline = Instant::now() + ANSWER_MAX;
    match timeout_at(deadline, looks.all_answer()).await {
        Ok(()) => (StatusCode::OK, "ok\n"),
        Err(_) if looks.pages.life.disk_hangs() => (StatusCode::OK, "the disk is stalled\n"),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "a worker is stuck\n"),
    }
}

impl Looks {
    async fn all_answer(&self) {
        // The semaphore is never closed, and an error would only let probes overlap.
        let _one = self.one.acquire().await;
        loop {
            let mut answers = Vec::new();
            self.pages.router.offer(|| {
                let (sender, answer) = oneshot::channel();
                answers.push(answer);
                let reply = Box::new(move |_| {
                    // The probe may have timed out.
                    let _ = sender.send(());
                });
                let (from, limit) = (RegionId(0), 0);
                Input::Inspect(Inspection { from, limit, reply })
            });
            if try_join_all(answers).await.is_ok() {
                return;
            }
            sleep(AGAIN_AFTER).await;
        }
    }
}
