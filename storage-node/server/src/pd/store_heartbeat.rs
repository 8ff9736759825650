//! The timing and the statistics of store heartbeats.
//!
//! Write counts cover the time since the last successful heartbeat. Unknown statistics are omitted.

use crate::clock;
use crate::config::Config;
use crate::lifecycle::Lifecycle;
use crate::machine::DiskSpace;
use crate::metrics::Metrics;
use crate::router::Router;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};
use yadkv_engine::{Engine, LogEngine};
use yadkv_proto::api::{LOG_HANG, LOG_SYNC};
use yadkv_proto::pdpb::StoreHeartbeatResponse;
use yadkv_proto::pdpb::{RecordPair, StoreStats, TimeInterval};
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_node_pd::store_heartbeat::Monitor;

/// The sources of a heartbeat's statistics.
pub struct Sources {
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

/// Measures the machine at the configured interval.
pub struct MachineMonitor {
    sources: Sources,
    interval: Interval,
    /// The counters at the last heartbeat, and at the last successful one.
    measured: Written,
    reported: Written,
}

/// Returns an interval whose first tick is immediate.
fn every(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

impl MachineMonitor {
    pub fn new(sources: Sources) -> Self {
        let start = Written {
            at: sources.start_time.into(),
            bytes: 0,
            keys: 0,
            syncs: (0, 0.0),
        };
        Self {
            interval: every(sources.wanted_interval()),
            sources,
            measured: start,
            reported: start,
        }
    }
}

impl Monitor for MachineMonitor {
    async fn due(&mut self) {
        let changed = self.sources.lifecycle.changed();
        loop {
            tokio::select! {
                _ = self.interval.tick() => return,
                () = changed.notified() => return,
                Ok(()) = self.sources.settings.changed() => {
                    let wanted = self.sources.wanted_interval();
                    if wanted != self.interval.period() {
                        self.interval = every(wanted);
                        return;
                    }
                }
            }
        }
    }

    fn measure(&mut self) -> StoreStats {
        let written = self.sources.written();
        let reported = self.reported;
        self.measured = written;
        let latencies = [written.sync_since(&reported), self.sources.stall()];
        StoreStats {
            bytes_written: written.bytes - reported.bytes,
            keys_written: written.keys - reported.keys,
            op_latencies: latencies.into_iter().flatten().collect(),
            interval: Some(TimeInterval {
                start_timestamp: reported.at,
                end_timestamp: written.at.max(reported.at),
            }),
            ..self.sources.stats()
        }
    }

    fn on_reported(&mut self, response: &StoreHeartbeatResponse) {
        let samples = &self.sources.metrics.requests.samples;
        samples.set_pd_shows_keys(response.shows_keys == Some(true));
        self.reported = self.measured;
    }
}

impl Sources {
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
        let snapshots = |kind| {
            let now = self
                .metrics
                .regions
                .active_snapshots
                .with_label_values(&[kind]);
            u32::try_from(now.get()).unwrap_or(0)
        };
        let log_bytes = self.raft.recent_statistics().disk_bytes;
        // A disk that cannot be queried counts as full.
        let disk = DiskSpace::of(&self.data_dir).unwrap_or_default();
        StoreStats {
            capacity: disk.capacity,
            available: disk.available,
            used_size: log_bytes + self.kv.statistics().disk_bytes,
            sending_snap_count: snapshots("send"),
            receiving_snap_count: snapshots("receive"),
            applying_snap_count: snapshots("install"),
            is_busy: self.router.is_backlogged() || self.lifecycle.is_shutting_down(),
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
