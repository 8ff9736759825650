//! Readiness and graceful shutdown.
//!
//! A store is ready once it has registered with PD and every replica knows a leader. On shutdown it
//! becomes unready, so that PD assigns it no leaders. It then transfers its leaders away and
//! briefly redirects clients before it stops.

use crate::clock;
use crate::router::Router;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use yadkv_storage_core::front::Front;
use yadkv_storage_core::message::Input;

/// The limit for leader transfers. Together with draining calls, it stays below the 10 s after
/// which a stopping store is killed.
const HAND_OVER_MAX: Duration = Duration::from_secs(4);
/// The time for redirecting requests that were already in flight.
const FAREWELL: Duration = Duration::from_millis(500);
const LOOK: Duration = Duration::from_millis(20);

/// The store's readiness state. Cheap to clone.
#[derive(Clone)]
pub struct Life {
    front: Arc<Front>,
    router: Router,
    stages: Arc<Stages>,
}

#[derive(Default)]
struct Stages {
    registered: AtomicBool,
    leaves: AtomicBool,
    changed: Arc<Notify>,
}

impl Life {
    pub fn new(front: Arc<Front>, router: Router) -> Self {
        Self {
            front,
            router,
            stages: Arc::default(),
        }
    }

    /// Returns the notifier that triggers an immediate store heartbeat.
    pub fn changed(&self) -> Arc<Notify> {
        self.stages.changed.clone()
    }

    /// Records that the store has registered with PD.
    pub fn registered(&self) {
        self.stages.registered.store(true, Ordering::Relaxed);
    }

    pub fn leaves(&self) -> bool {
        self.stages.leaves.load(Ordering::Relaxed)
    }

    pub fn disk_hangs(&self) -> bool {
        self.front.writes.hang(clock::moment())
    }

    /// Returns the reason if the store is not ready.
    pub fn ready(&self) -> Result<(), String> {
        if self.leaves() {
            return Err("the store is shutting down".into());
        }
        if !self.stages.registered.load(Ordering::Relaxed) {
            return Err("not registered with the placement driver yet".into());
        }
        if self.disk_hangs() {
            return Err("the disk is stalled".into());
        }
        let views = self.front.directory.all();
        let lonely = views.iter().filter(|view| view.leader().is_none()).count();
        match lonely {
            0 => Ok(()),
            _ => Err(format!(
                "{lonely} of {} replicas know no leader",
                views.len()
            )),
        }
    }

    /// Starts the shutdown, and waits until all leaders have moved or [`EVICTION_TIMEOUT`] has
    /// passed.
    pub async fn leave(&self) {
        self.stages.leaves.store(true, Ordering::Relaxed);
        self.stages.changed.notify_one();
        let began = Instant::now();
        let leads = || {
            let views = self.front.directory.all();
            views.iter().filter(|view| view.could_hand_over()).count()
        };
        let first = leads();
        while leads() > 0 && began.elapsed() < HAND_OVER_MAX {
            // Repeat the input, because a full inbox drops it.
            self.router.offer(|| Input::Leave);
            sleep(LOOK).await;
        }
        let (left, milliseconds) = (leads(), began.elapsed().as_millis());
        tracing::info!(leaders = first, left, milliseconds, "leaders transferred");
        if first > left {
            sleep(FAREWELL).await;
        }
    }
}
