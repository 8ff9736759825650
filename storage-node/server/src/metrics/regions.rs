//! Metrics of snapshots, peer lifecycle, splits, corruption and consistency checks.

use yadkv_metrics::{
    Error, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, MetricRegistry, about,
};
use yadkv_storage_core::raftstore::consistency_check::report::Report;

#[derive(Clone, Debug)]
pub struct RegionMetrics {
    pub snapshots: IntCounterVec,
    pub snapshot_bytes: IntCounter,
    pub snapshot_rate: IntGauge,
    pub active_snapshots: IntGaugeVec,
    pub replicas: IntCounterVec,
    pub splits: IntCounter,
    pub unsplittable: IntCounter,
    pub corrupt_files: IntGauge,
    checks: IntCounterVec,
}

/// Decrements a gauge when it is dropped.
#[derive(Debug)]
pub struct GaugeGuard(IntGauge);

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl RegionMetrics {
    pub(super) fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        let metrics = Self {
            snapshots: meters.counters(
                about(
                    "snapshots_sent_total",
                    "Snapshots sent, by result.",
                    "Do snapshots succeed?",
                ),
                "end",
            )?,
            snapshot_bytes: meters.counter(about(
                "snapshot_sent_bytes_total",
                "Bytes of keys and values sent in snapshots.",
                "How much bandwidth do snapshots use?",
            ))?,
            snapshot_rate: meters.gauge(about(
                "snapshot_rate_bytes",
                "Current snapshot rate limit in bytes per second: store.snapshot_rate, or less \
                 while requests or log syncs are slow.",
                "Are snapshots being throttled?",
            ))?,
            active_snapshots: meters.gauges(
                about(
                    "snapshots",
                    "Snapshots currently being sent, received or installed.",
                    "Are snapshots queueing up?",
                ),
                "kind",
            )?,
            replicas: meters.counters(
                about(
                    "replica_moves_total",
                    "Replicas that were installed or destroyed here.",
                    "Do regions move?",
                ),
                "kind",
            )?,
            splits: meters.counter(about(
                "region_splits_total",
                "Splits of regions that this store led.",
                "Does data grow?",
            ))?,
            unsplittable: meters.counter(about(
                "region_uncuttable_total",
                "Size checks that found an oversized region whose rows all belong to one encoded key.",
                "Does one key have too many rows?",
            ))?,
            corrupt_files: meters.gauge(about(
                "damaged_files",
                "SST files in which a read found corruption.",
                "Does this disk have to be replaced?",
            ))?,
            checks: meters.counters(
                about(
                    "region_checks_total",
                    "Consistency checks, by result; partial means that a replica did not respond.",
                    "Is every replica the same?",
                ),
                "found",
            )?,
        };
        metrics.init_labels();
        Ok(metrics)
    }

    fn init_labels(&self) {
        for end in ["installed", "failed"] {
            self.snapshots.with_label_values(&[end]);
        }
        for kind in ["send", "receive", "install"] {
            self.active_snapshots.with_label_values(&[kind]);
        }
        for kind in ["install", "destroy"] {
            self.replicas.with_label_values(&[kind]);
        }
        for found in ["same", "different", "partial"] {
            self.checks.with_label_values(&[found]);
        }
    }

    pub fn record_check(&self, report: &Report) {
        let found = match (&report.difference, report.unresponsive.is_empty()) {
            (Some(_), _) => "different",
            (None, true) => "same",
            (None, false) => "partial",
        };
        self.checks.with_label_values(&[found]).inc();
    }

    /// Counts a snapshot of this kind until the guard is dropped.
    pub fn snapshot(&self, kind: &str) -> GaugeGuard {
        let gauge = self.active_snapshots.with_label_values(&[kind]);
        gauge.inc();
        GaugeGuard(gauge)
    }
}
