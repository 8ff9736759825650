//! Readiness and graceful shutdown.
//!
//! A store is ready once it has registered with PD and has
//! [caught up](yadkv_storage_core::region::catch_up) on the replicas that have a leader. On shutdown it
//! becomes unready, so that PD assigns it no leaders. It then transfers its leaders away and
//! briefly redirects clients before it stops.

use crate::clock;
use crate::router::Router;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::raftstore::message::{Input, StoreInput};

/// The limit for leader transfers. Together with draining calls, it stays below the 10 s after
/// which a stopping store is killed.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for redirecting requests that were already in flight.
const REDIRECT_TIME: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The store's readiness state. Cheap to clone.
#[derive(Clone)]
pub struct Lifecycle {
    dispatcher: Arc<Dispatcher>,
    router: Router,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    registered: AtomicBool,
    shutting_down: AtomicBool,
    changed: Arc<Notify>,
}

impl Lifecycle {
    pub fn new(dispatcher: Arc<Dispatcher>, router: Router) -> Self {
        Self {
            dispatcher,
            router,
            state: Arc::default(),
        }
    }

    /// Returns the notifier that triggers an immediate store heartbeat.
    pub fn changed(&self) -> Arc<Notify> {
        self.state.changed.clone()
    }

    /// Records that the store has registered with PD.
    pub fn set_registered(&self) {
        self.state.registered.store(true, Ordering::Relaxed);
    }

    pub fn is_shutting_down(&self) -> bool {
        self.state.shutting_down.load(Ordering::Relaxed)
    }

    pub fn is_disk_stalled(&self) -> bool {
        self.dispatcher.disk_stalls.is_stalled(clock::moment())
    }

    /// Returns the reason if the store is not ready.
    pub fn ready(&self) -> Result<(), String> {
        if self.is_shutting_down() {
            return Err("the store is shutting down".into());
        }
        if !self.state.registered.load(Ordering::Relaxed) {
            return Err("not registered with the placement driver yet".into());
        }
        let store_state = &self.dispatcher.store_state;
        let now = clock::moment();
        if !store_state.clearance.is_valid(now) {
            return Err(
                "asking PD and the other stores whether this one may serve after its pause".into(),
            );
        }
        if self.is_disk_stalled() {
            return Err("the disk is stalled".into());
        }
        let views = store_state.regions.all();
        if !views.is_empty() && views.iter().all(|view| view.leader().is_none()) {
            return Err(format!("{0} of {0} replicas know no leader", views.len()));
        }
        match store_state.catch_up.pending(now) {
            0 => Ok(()),
            pending => Err(format!(
                "{pending} replicas have not caught up since the start"
            )),
        }
    }

    /// Starts the shutdown, and waits until all leaders have moved or [`EVICTION_TIMEOUT`] has
    /// passed.
    pub async fn evict_leaders(&self) {
        self.state.shutting_down.store(true, Ordering::Relaxed);
        self.state.changed.notify_one();
        let began = Instant::now();
        let count_leaders = || {
            let views = self.dispatcher.store_state.regions.all();
            views
                .iter()
                .filter(|view| view.can_transfer_leader())
                .count()
        };
        let first = count_leaders();
        while count_leaders() > 0 && began.elapsed() < EVICTION_TIMEOUT {
            // Repeat the input, because a full inbox drops it.
            self.router.offer(|| Input::Store(StoreInput::EvictLeaders));
            sleep(POLL_INTERVAL).await;
        }
        let left = count_leaders();
        let milliseconds = began.elapsed().as_millis();
        tracing::info!(leaders = first, left, milliseconds, "leaders transferred");
        if first > left {
            sleep(REDIRECT_TIME).await;
        }
    }
}
