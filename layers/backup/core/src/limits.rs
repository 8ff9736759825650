//! The sizes and intervals of jobs. Tests shrink them, so that little data exercises every path.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct JobLimits {
    /// The size of the keys and values in a data file. A task holds one file in memory.
    pub file_bytes: u64,
    /// The size of a change file. A smaller one has fewer keys that a reader of a range does not need.
    pub change_file_bytes: u64,
    /// The size of a page that is read from a store, and of a batch that is written to one.
    pub page_bytes: u32,
    /// The interval at which a backup commits its new pieces. A successor repeats the work since.
    pub checkpoint_interval: Duration,
    /// The interval at which a continuous backup becomes restorable further.
    pub stream_interval: Duration,
    /// The number of a continuous backup's commits that are merged, and of those results that are merged again.
    pub merge_fan_in: usize,
    /// The time for which a GC barrier outlives its job.
    pub barrier_ttl: Duration,
    /// The longest wait for PD to spread the empty regions of a restore.
    pub balance_wait: Duration,
    /// The time for which a request to the destination is retried, before its job fails.
    pub retry_time: Duration,
    /// The time for which a backup waits for a fence, before it leaves the key space out.
    pub fence_wait: Duration,
}

impl JobLimits {
    /// The largest `retry_time`. Pruning assumes that no commit takes a day.
    pub const RETRY_TIME_MAX: Duration = Duration::from_secs(12 * 3600);
}

impl Default for JobLimits {
    fn default() -> Self {
        Self {
            file_bytes: 16 << 20,
            change_file_bytes: 4 << 20,
            page_bytes: 512 << 10,
            checkpoint_interval: Duration::from_secs(15),
            stream_interval: Duration::from_secs(10),
            merge_fan_in: 20,
            barrier_ttl: Duration::from_secs(30 * 60),
            balance_wait: Duration::from_secs(60),
            retry_time: Duration::from_secs(3600),
            fence_wait: Duration::from_secs(10),
        }
    }
}
