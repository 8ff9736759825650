//! Limits the bytes per second that the tasks of one process read or write.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_fair::TokenBucket;
use yadkv_proto::time::Moment;

/// The most that one reservation can delay later ones. A size from a corrupt index could otherwise
/// block all tasks indefinitely.
const BYTES_MAX: u64 = 128 << 20;

#[derive(Debug)]
pub struct RateLimit {
    /// Bytes per second, or 0 without a limit.
    rate: AtomicU64,
    bytes: Mutex<TokenBucket>,
}

impl RateLimit {
    pub fn new(rate: u64) -> Self {
        Self {
            rate: rate.into(),
            bytes: Mutex::new(TokenBucket::full(rate as f64, 0.0)),
        }
    }

    pub fn set(&self, rate: u64) {
        self.rate.store(rate, Ordering::Relaxed);
    }

    /// Waits until the earlier work is paid for, and then charges `bytes`.
    pub async fn wait(&self, runtime: &dyn Runtime, bytes: u64) {
        let delay = self.reserve(runtime.now(), bytes);
        if !delay.is_zero() {
            runtime.sleep(delay).await;
        }
    }

    fn reserve(&self, now: Moment, bytes: u64) -> Duration {
        let rate = self.rate.load(Ordering::Relaxed);
        if rate == 0 {
            return Duration::ZERO;
        }
        let mut bucket = self.bytes.lock();
        bucket.set_rate(rate as f64, 0.0, now);
        bucket.reserve(bytes.min(BYTES_MAX) as f64, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_waits_for_the_work_before_it_and_idle_time_is_not_saved_up() {
        let limit = RateLimit::new(1000);
        let delay_ms = |at_ms| {
            let now = Moment(0).after(Duration::from_millis(at_ms));
            limit.reserve(now, 500).as_millis()
        };
        assert_eq!([0, 0, 250, 9000, 9000].map(delay_ms), [0, 500, 750, 0, 500]);
        limit.set(0);
        assert_eq!(delay_ms(9000), 0);
    }
}
