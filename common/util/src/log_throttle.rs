//! A rate limit for repeated warnings.

use std::time::{Duration, Instant};

const WARN_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct LogThrottle {
    last: Option<Instant>,
    suppressed: u64,
}

impl LogThrottle {
    /// Returns `None` to suppress a warning. Otherwise returns the number suppressed since the last
    /// one.
    pub fn warn(&mut self) -> Option<u64> {
        let now = Instant::now();
        if self.last.is_some_and(|last| now < last + WARN_EVERY) {
            self.suppressed += 1;
            return None;
        }
        self.last = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}
