//! An adaptive rate limit for outgoing snapshots (additive increase, multiplicative decrease).
//!
//! A second is slow if the disk is stalled, or if its mean Raft log write time exceeds [`SLOW`]
//! times the median of the last [`WINDOW`] seconds. A slow second halves the rate. Any other,
//! including an idle one, raises it towards `store.snapshot_rate`.
//!
//! Only the sender's disk is observed. A disk that stays slow becomes the median after half the
//! window, and the rate recovers.

use crate::clock;
use crate::config::Config;
use crate::metrics::Metrics;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use yadkv_metrics::{Histogram, gauge_value};
use yadkv_storage_core::dispatch::Dispatcher;

const SECOND: Duration = Duration::from_secs(1);
const WINDOW: usize = 600;
const SLOW: u32 = 2;
/// The minimum rate is the limit divided by this.
const FLOOR: u64 = 16;
/// A normal second adds the limit divided by this.
const RISE: u64 = 10;

/// The rate limiter that all outgoing snapshots share.
pub(super) struct RateLimiter {
    settings: watch::Receiver<Config>,
    /// The current rate in bytes per second.
    rate: AtomicU64,
    next: Mutex<Instant>,
}

impl RateLimiter {
    pub(super) fn new(settings: watch::Receiver<Config>) -> Self {
        let limit = settings.borrow().store.snapshot_rate.as_u64();
        Self {
            settings,
            rate: limit.into(),
            next: Mutex::new(Instant::now()),
        }
    }

    fn limit(&self) -> u64 {
        self.settings.borrow().store.snapshot_rate.as_u64()
    }

    /// Reserves bandwidth and returns the time at which `bytes` may be sent.
    pub(super) fn reserve(&self, bytes: usize) -> Instant {
        // A lowered limit takes effect immediately.
        let rate = self.rate.load(Ordering::Relaxed).min(self.limit());
        let time = Duration::from_secs_f64(bytes as f64 / rate as f64);
        let mut next = self.next.lock();
        let start = (*next).max(Instant::now());
        *next = start + time;
        start
    }

    /// Adjusts the rate every second until the node stops.
    pub(super) async fn adjust(
        self: Arc<Self>,
        metrics: Metrics,
        dispatcher: Arc<Dispatcher>,
        stop: CancellationToken,
    ) {
        let mut written = Mean::default();
        let mut synced = Mean::default();
        let mut times = Times::default();
        let mut seconds = tokio::time::interval(SECOND);
        seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = seconds.tick() => {}
                () = stop.cancelled() => return,
            }
            let synced = synced.since(&metrics.raft.sync_seconds);
            let written = written.since(&metrics.raft.write_seconds);
            // Ignore seconds without a sync, because no client waited for the log.
            let took = synced.map(|synced| synced + written.unwrap_or_default());
            let slow = times.is_slow(took) || dispatcher.disk_stalls.is_stalled(clock::moment());
            let rate = next_rate(self.rate.load(Ordering::Relaxed), self.limit(), slow);
            self.rate.store(rate, Ordering::Relaxed);
            metrics.regions.snapshot_rate.set(gauge_value(rate));
        }
    }
}

/// The rate of the next second.
fn next_rate(rate: u64, limit: u64, slow: bool) -> u64 {
    let limit = limit.max(1);
    let next = if slow {
        rate.min(limit) / 2
    } else {
        rate.saturating_add(limit.div_ceil(RISE))
    };
    next.clamp(limit.div_ceil(FLOOR), limit)
}

/// A histogram's totals at the previous sample.
#[derive(Default)]
struct Mean {
    sum: f64,
    count: u64,
}

impl Mean {
    /// Returns the mean of the observations since the previous call.
    fn since(&mut self, times: &Histogram) -> Option<Duration> {
        let now = Self {
            sum: times.get_sample_sum(),
            count: times.get_sample_count(),
        };
        let before = std::mem::replace(self, now);
        let count = self.count.saturating_sub(before.count);
        let sum = (self.sum - before.sum).max(0.0);
        (count > 0).then(|| Duration::from_secs_f64(sum / count as f64))
    }
}

/// The mean write time of each of the last [`WINDOW`] seconds, oldest first; `None` for an idle
/// one.
#[derive(Default)]
struct Times(VecDeque<Option<Duration>>);

impl Times {
    /// Records a second and returns whether it was slow.
    fn is_slow(&mut self, took: Option<Duration>) -> bool {
        let median = self.median();
        if self.0.len() == WINDOW {
            self.0.pop_front();
        }
        self.0.push_back(took);
        let above = |(took, median): (Duration, Duration)| took > median * SLOW;
        took.zip(median).is_some_and(above)
    }

    fn median(&self) -> Option<Duration> {
        let mut times: Vec<_> = self.0.iter().flatten().copied().collect();
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_second_halves_the_rate_and_ten_others_bring_it_back() {
        let limit = 1600;
        let (mut rate, mut seen) = (limit, Vec::new());
        for _ in 0..6 {
            rate = next_rate(rate, limit, true);
            seen.push(rate);
        }
        assert_eq!(seen, [800, 400, 200, 100, 100, 100]);
        assert_eq!(next_rate(rate, limit, false), 260);
        for _ in 0..10 {
            rate = next_rate(rate, limit, false);
        }
        assert_eq!(rate, limit);
    }

    #[test]
    fn new_limit_applies_in_the_next_second() {
        assert_eq!(next_rate(1600, 160, false), 160);
        assert_eq!(next_rate(1600, 160, true), 80);
        assert_eq!(next_rate(160, 16_000, true), 1000);
        assert_eq!(next_rate(0, 0, true), 1);
    }

    #[test]
    fn slowness_is_relative_to_the_ten_minute_median() {
        let ms = |time| Some(Duration::from_millis(time));
        let mut times = Times::default();
        assert!(!times.is_slow(ms(1000)), "no median yet");
        for _ in 0..WINDOW {
            assert!(!times.is_slow(ms(10)));
        }
        assert!(!times.is_slow(ms(20)), "twice is not more than twice");
        assert!(times.is_slow(ms(21)));
        assert!(!times.is_slow(None));
        assert_eq!(times.0.len(), WINDOW);
        // A lasting slowdown becomes the new median.
        let slow = (0..WINDOW).filter(|_| times.is_slow(ms(100))).count();
        assert!((WINDOW / 2 - 5..=WINDOW / 2 + 5).contains(&slow), "{slow}");
    }

    #[test]
    fn mean_covers_only_new_observations() {
        let meters = yadkv_metrics::MetricRegistry::new("test");
        let about = yadkv_metrics::about("seconds", "Time.", "How long?");
        let times = meters.latency(about).expect("a new name");
        let mut mean = Mean::default();
        assert_eq!(mean.since(&times), None);
        times.observe(1.0);
        times.observe(2.0);
        assert_eq!(mean.since(&times), Some(Duration::from_millis(1500)));
        times.observe(0.25);
        assert_eq!(mean.since(&times), Some(Duration::from_millis(250)));
        assert_eq!(mean.since(&times), None);
    }
}
