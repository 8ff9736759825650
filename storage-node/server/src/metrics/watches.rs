//! Metrics of watches, closed timestamps and stale reads.

use yadkv_metrics::{Error, IntCounter, IntGauge, MetricRegistry, about};

#[derive(Clone, Debug)]
pub struct WatchMetrics {
    pub sessions: IntGauge,
    pub lag: IntGauge,
    pub queued_bytes: IntGauge,
    pub events: IntCounter,
    pub overflows: IntCounter,
    pub too_old: IntCounter,
    pub closed_lag: IntGauge,
    pub stale_reads: IntCounter,
}

impl WatchMetrics {
    pub(super) fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        Ok(Self {
            sessions: meters.gauge(about(
                "watches",
                "Watches that get changes from this store.",
                "How close is the store to its limit of 10,000?",
            ))?,
            lag: meters.gauge(about(
                "watch_lag_seconds",
                "The age of the oldest checkpoint of any watch.",
                "Is a slow consumer, a lock or an outage holding a watch back?",
            ))?,
            queued_bytes: meters.gauge(about(
                "watch_queued_bytes",
                "The memory of undelivered changes and tracked locks.",
                "Do consumers keep up?",
            ))?,
            events: meters.counter(about(
                "watch_events_total",
                "Changes and snapshot rows sent to watches.",
                "How much work do watches cause?",
            ))?,
            overflows: meters.counter(about(
                "watch_overflows_total",
                "Times that a watch exceeded its queue, and had to catch up from disk.",
                "Are consumers too slow?",
            ))?,
            too_old: meters.counter(about(
                "watch_too_old_total",
                "Key ranges that a watch could not resume, because their history was gone.",
                "Is gc.life long enough for the consumers?",
            ))?,
            closed_lag: meters.gauge(about(
                "closed_timestamp_lag_seconds",
                "The age of the oldest closed timestamp of any replica that has one.",
                "How stale must a read be for every replica to serve it?",
            ))?,
            stale_reads: meters.counter(about(
                "stale_reads_total",
                "Reads served under a closed timestamp.",
                "Do followers take reads off the leaders?",
            ))?,
        })
    }
}
