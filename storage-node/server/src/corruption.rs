//! Polls for corrupt SST files and notifies the workers.
//!
//! This runs independently of PD, which learns of corruption from store heartbeats. A poll is cheap
//! while nothing is corrupt. Corrupt store metadata stops the node.

use crate::metrics::Metrics;
use crate::router::Router;
use crate::threads::Failure;
use std::sync::Arc;
use std::time::Duration;
use yadkv_engine::Engine;
use yadkv_storage_core::health::corruption::{self, Corruption};
use yadkv_storage_core::raftstore::message::{Input, StoreInput};

const INTERVAL: Duration = Duration::from_secs(1);

pub struct CorruptionWatch {
    pub kv: Arc<dyn Engine>,
    pub router: Router,
    pub metrics: Metrics,
    pub failure: Failure,
}

impl CorruptionWatch {
    /// Polls until it is dropped or finds a fatal error.
    pub async fn run(self) {
        let mut interval = tokio::time::interval(INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last = Corruption::default();
        loop {
            interval.tick().await;
            match corruption::find(&*self.kv) {
                Ok(found) => self.publish(found, &mut last),
                Err(error) => return self.failure.report("corruption check", &error),
            }
        }
    }

    fn publish(&self, found: Corruption, last: &mut Corruption) {
        for file in found.files.iter().filter(|file| !last.files.contains(file)) {
            tracing::error!(
                file = file.name,
                first = %file.first.escape_ascii(),
                last = %file.last.escape_ascii(),
                regions = found.regions.len(),
                "corrupt SST file; PD will replace the replicas that overlap its key range"
            );
        }
        if found.files.is_empty() && !last.files.is_empty() {
            tracing::info!("no corrupt SST files remain");
        }
        // Repeat this on every poll, because a full inbox drops it.
        self.router
            .offer(|| Input::Store(StoreInput::Corrupt(found.regions.clone())));
        let files = i64::try_from(found.files.len()).unwrap_or(i64::MAX);
        self.metrics.regions.corrupt_files.set(files);
        *last = found;
    }
}
