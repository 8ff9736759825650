//! The delays between the attempts of something that has failed.
//!
//! Each delay is twice the one before, up to a limit. A random half of it is left out, so that those who have failed together
//! do not return together.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    next: Duration,
}

impl Backoff {
    /// For a wait on the path of a request, such as for a new leader or for room in an inbox.
    pub const BRIEF: Self = Self::new(Duration::from_millis(20), Duration::from_millis(80));
    /// For a server that does not respond.
    pub const USUAL: Self = Self::new(Duration::from_millis(100), Duration::from_millis(400));
    /// For an attempt that is expensive, or that logs a warning.
    pub const LONG: Self = Self::new(Duration::from_millis(500), Duration::from_millis(1500));

    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self {
            first,
            longest,
            next: first,
        }
    }

    /// Returns the delay before the next attempt.
    pub fn delay(&mut self, random: u64) -> Duration {
        self.delay_from(Duration::ZERO, random)
    }

    /// Returns the first delay, for an attempt that knows nothing of earlier ones.
    pub fn once(mut self, random: u64) -> Duration {
        self.delay(random)
    }

    /// As [`Self::delay`], but starts from the time that a server has advised, if that is longer.
    pub fn delay_from(&mut self, advised: Duration, random: u64) -> Duration {
        let half = self.next.max(advised) / 2;
        self.next = self.next.saturating_mul(2).min(self.longest);
        let span = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).max(1);
        half + Duration::from_nanos(random % span)
    }

    /// Makes the next delay the first one again, after a success.
    pub fn reset(&mut self) {
        self.next = self.first;
    }

    /// Does the same if a connection has outlasted the longest delay. One that breaks at once is no success.
    pub fn reset_if_lasted(&mut self, lasted: Duration) {
        if lasted >= self.longest {
            self.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_vary_by_half() {
        let mut backoff = Backoff::USUAL;
        let least = [0; 4].map(|random| backoff.delay(random).as_millis());
        assert_eq!(least, [50, 100, 200, 200]);
        backoff.reset_if_lasted(Duration::from_millis(399));
        assert_eq!(backoff.delay(199_999_999).as_millis(), 399);
        backoff.reset_if_lasted(Duration::from_millis(400));
        assert_eq!(backoff.delay(0).as_millis(), 50);
        let advised = Duration::from_secs(2);
        assert_eq!(backoff.delay_from(advised, 0).as_millis(), 1000);
    }
}
