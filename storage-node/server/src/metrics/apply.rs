//! Metrics of apply and its queue.

use yadkv_metrics::{
    Counter, CounterVec, Error, Histogram, IntCounter, IntGauge, MetricRegistry, about,
};

#[derive(Clone, Debug)]
pub struct ApplyMetrics {
    pub seconds: Histogram,
    pub entries: IntCounter,
    pub bytes: IntCounter,
    pub keys: IntCounter,
    pub queue: IntGauge,
    /// Regions whose queued entries have been evicted from memory.
    pub queue_evicted: IntGauge,
    pub queue_bytes: IntGauge,
    busy: CounterVec,
}

impl ApplyMetrics {
    pub(super) fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        let seconds = about(
            "apply_seconds",
            "Time to apply a batch of entries of many regions. The sum is the busy time of all apply threads.",
            "Is apply at its limit?",
        );
        let entries = about(
            "apply_entries_total",
            "Entries applied.",
            "Is apply making progress?",
        );
        let bytes = about(
            "apply_bytes_total",
            "Bytes of keys and values that were applied.",
            "What is this store's write throughput?",
        );
        let keys = about(
            "apply_keys_total",
            "Keys written by apply.",
            "How many keys do clients write?",
        );
        let queue = about(
            "apply_queue_regions",
            "Regions with entries that wait to be applied.",
            "Does apply keep up?",
        );
        let evicted = about(
            "apply_queue_left_regions",
            "Regions whose queued entries exceeded the memory budget and must be read back from the Raft log.",
            "Is apply so far behind that it reads the log from disk?",
        );
        let waiting = about(
            "apply_queue_bytes",
            "Bytes of entries that wait in memory to be applied.",
            "How far is apply behind?",
        );
        let busy = about(
            "apply_busy_seconds_total",
            "Busy time of each apply thread.",
            "Is an apply thread at its limit?",
        );
        Ok(Self {
            seconds: meters.latency(seconds)?,
            entries: meters.counter(entries)?,
            bytes: meters.counter(bytes)?,
            keys: meters.counter(keys)?,
            queue: meters.gauge(queue)?,
            queue_evicted: meters.gauge(evicted)?,
            queue_bytes: meters.gauge(waiting)?,
            busy: meters.seconds_by(busy, "thread")?,
        })
    }

    /// Returns an apply thread's busy time counter.
    pub fn busy(&self, thread: usize) -> Counter {
        self.busy.with_label_values(&[thread.to_string()])
    }
}
