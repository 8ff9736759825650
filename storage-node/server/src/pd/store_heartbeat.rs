//! Store heartbeats to PD.
//!
//! A failed heartbeat is skipped; write counts cover the time since the last successful one.
//! Unknown statistics are omitted. The node stops if PD reports that the store was removed.

use super::Pd;
use super::register::RegisterError;
use crate::clock;
use crate::config::Config;
use crate::lifecycle::Lifecycle;
use crate::metrics::Metrics;
use crate::router::Router;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};
use yadkv_engine::{Engine, LogEngine};
use yadkv_proto::api::{LOG_HANG, LOG_SYNC};
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::pdpb::{ErrorType, RecordPair, StoreHeartbeatRequest, StoreStats, TimeInterval};
use yadkv_proto::release;
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::health::corruption;

/// The interval for refreshing PD's member list.
const MEMBERS_REFRESH: Duration = Duration::from_secs(30);

/// The store heartbeat task.
pub struct Heartbeat {
    pub pd: Arc<Pd>,
    pub cluster: ClusterId,
    pub store: StoreId,
    pub dispatcher: Arc<Dispatcher>,
    pub router: Router,
    /// Data engine.
    pub kv: Arc<dyn Engine>,
    /// Log engine.
    pub raft: Arc<dyn LogEngine>,
    pub data_dir: PathBuf,
    pub metrics: Metrics,
    /// Seconds since the epoch when the process started.
    pub start_time: u32,
    pub settings: watch::Receiver<Config>,
    /// Also triggers an immediate heartbeat on an urgent change.
    pub lifecycle: Lifecycle,
}

/// Cumulative write counters at a time in Unix seconds.
#[derive(Clone, Copy)]
struct Written {
    at: u64,
    bytes: u64,
    keys: u64,
    /// The count and total seconds of log syncs.
    syncs: (u64, f64),
}

impl Written {
    /// Returns the mean log sync time since `before`, in microseconds.
    fn sync_since(&self, before: &Self) -> Option<RecordPair> {
        let count = self.syncs.0 - before.syncs.0;
        let took = (self.syncs.1 - before.syncs.1) * 1e6 / count.max(1) as f64;
        let pair = RecordPair {
            key: LOG_SYNC.into(),
            value: took as u64,
        };
        (count > 0).then_some(pair)
    }
}

/// Returns an interval whose first tick is immediate.
fn every(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

impl Heartbeat {
    /// Runs until the store is removed from the cluster, or until it is dropped.
    pub async fn run(mut self) -> RegisterError {
        let mut interval = every(self.wanted_interval());
        let changed = self.lifecycle.changed();
        let mut refreshed = Instant::now();
        let mut reported = Written {
            at: self.start_time.into(),
            bytes: 0,
            keys: 0,
            syncs: (0, 0.0),
        };
        loop {
            tokio::select! {
                _ = interval.tick() => {}
                () = changed.notified() => {}
                Ok(()) = self.settings.changed() => {
                    let wanted = self.wanted_interval();
                    if wanted == interval.period() {
                        continue;
                    }
                    interval = every(wanted);
                }
            }
            if refreshed.elapsed() >= MEMBERS_REFRESH {
                refreshed = Instant::now();
                // A failure is retried at the next refresh.
                let _ = self.pd.members().await;
            }
            let written = self.written();
            let latencies = [written.sync_since(&reported), self.stall()];
            let stats = StoreStats {
                bytes_written: written.bytes - reported.bytes,
                keys_written: written.keys - reported.keys,
                op_latencies: latencies.into_iter().flatten().collect(),
                interval: Some(TimeInterval {
                    start_timestamp: reported.at,
                    end_timestamp: written.at.max(reported.at),
                }),
                ..self.stats()
            };
            let request = StoreHeartbeatRequest {
                header: self.pd.header(self.cluster, self.store),
                stats: Some(stats),
                ..Default::default()
            };
            let sent = self.pd.call(|mut pd| {
                let request = request.clone();
                async move { pd.store_heartbeat(request).await }
            });
            let header = match sent.await {
                Ok(response) => {
                    reported = written;
                    let entries = release::entries_of_cluster(&response.cluster_version);
                    self.dispatcher
                        .entry_level
                        .store(entries, Ordering::Relaxed);
                    response.header
                }
                Err(status) => {
                    tracing::debug!(reason = status.message(), "store heartbeat failed");
                    continue;
                }
            };
            let error = header.and_then(|header| header.error);
            if error.is_some_and(|error| error.r#type() == ErrorType::StoreTombstone) {
                return RegisterError::Removed(self.store.0);
            }
        }
    }

    fn wanted_interval(&self) -> Duration {
        self.settings.borrow().store.heartbeat_interval
    }

    fn written(&self) -> Written {
        let syncs = &self.metrics.raft.sync_seconds;
        Written {
            at: clock::now().wall_ms / 1000,
            bytes: self.metrics.apply.bytes.get(),
            keys: self.metrics.apply.keys.get(),
            syncs: (syncs.get_sample_count(), syncs.get_sample_sum()),
        }
    }

    /// Reports a disk stall, which the mean of finished syncs does not show.
    fn stall(&self) -> Option<RecordPair> {
        let time = self.dispatcher.disk_stalls.stalled_for(clock::moment())?;
        Some(RecordPair {
            key: LOG_HANG.into(),
            value: time.as_micros() as u64,
        })
    }

    fn stats(&self) -> StoreStats {
        let views = self.dispatcher.registry.all();
        let snapshots = |kind| {
            let now = self
                .metrics
                .regions
                .active_snapshots
                .with_label_values(&[kind]);
            u32::try_from(now.get()).unwrap_or(0)
        };
        let log_bytes = self.raft.recent_statistics().disk_bytes;
        // The corruption watch stops the node on this error.
        let corruption =
            corruption::report(&*self.kv, &self.dispatcher.registry).unwrap_or_default();
        StoreStats {
            damaged_regions_id: corruption.regions.iter().map(|region| region.0).collect(),
            store_id: self.store.0,
            capacity: fs4::total_space(&self.data_dir).unwrap_or(0),
            available: fs4::available_space(&self.data_dir).unwrap_or(0),
            used_size: log_bytes + self.kv.statistics().disk_bytes,
            region_count: u32::try_from(views.len()).unwrap_or(u32::MAX),
            sending_snap_count: snapshots("send"),
            receiving_snap_count: snapshots("receive"),
            applying_snap_count: snapshots("install"),
            is_busy: self.dispatcher.log_full.load(Ordering::Relaxed)
                || self.dispatcher.disk_stalls.is_stalled(clock::moment())
                || self.router.is_backlogged()
                || self.lifecycle.is_shutting_down()
                || !corruption.files.is_empty(),
            is_apply_busy: self.apply_is_behind(),
            start_time: self.start_time,
            ..Default::default()
        }
    }

    /// Returns whether the apply queue is over half full or has evicted entries.
    fn apply_is_behind(&self) -> bool {
        let waiting = u64::try_from(self.metrics.apply.queue_bytes.get()).unwrap_or(0);
        let has_evicted = self.metrics.apply.queue_evicted.get() > 0;
        has_evicted || waiting > self.dispatcher.config.apply_queue_bytes as u64 / 2
    }
}
