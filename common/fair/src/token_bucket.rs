//! A token bucket that may go into debt, so that a large amount passes and its successors wait.

use std::time::Duration;
use yadkv_proto::time::Moment;

#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    /// Units per second.
    rate: f64,
    /// The most that an idle user saves up.
    burst: f64,
    balance: f64,
    refilled: Moment,
}

impl TokenBucket {
    /// Returns a bucket that has been filling since `empty_at`.
    pub fn new(rate: f64, burst: f64, empty_at: Moment) -> Self {
        Self {
            rate,
            burst,
            balance: 0.0,
            refilled: empty_at,
        }
    }

    pub fn full(rate: f64, burst: f64) -> Self {
        Self {
            balance: burst,
            ..Self::new(rate, burst, Moment::default())
        }
    }

    pub fn rate(&self) -> f64 {
        self.rate
    }

    /// Changes the limit from `now` on. A debt stays.
    pub fn set_rate(&mut self, rate: f64, burst: f64, now: Moment) {
        self.balance(now);
        self.rate = rate;
        self.burst = burst;
    }

    /// Returns the units that are saved up, or the debt as a negative number.
    pub fn balance(&mut self, now: Moment) -> f64 {
        let earned = self.rate * now.since(self.refilled).as_secs_f64();
        self.balance = (self.balance + earned).min(self.burst);
        self.refilled = self.refilled.max(now);
        self.balance
    }

    /// Returns the time until the debt is paid.
    pub fn delay(&mut self, now: Moment) -> Duration {
        let balance = self.balance(now);
        if balance >= 0.0 {
            return Duration::ZERO;
        }
        // At a rate of 0, that is never.
        Duration::try_from_secs_f64(-balance / self.rate).unwrap_or(Duration::MAX)
    }

    pub fn charge(&mut self, units: f64) {
        self.balance -= units;
    }

    /// Charges some work, and returns the time for which it must wait for the work before it.
    pub fn reserve(&mut self, units: f64, now: Moment) -> Duration {
        let delay = self.delay(now);
        self.charge(units);
        delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_waits_for_the_debt_before_it_and_only_the_burst_is_saved_up() {
        let mut bucket = TokenBucket::new(1000.0, 250.0, Moment(0));
        let delay_ms = |at_ms| {
            let now = Moment(0).after(Duration::from_millis(at_ms));
            bucket.reserve(500.0, now).as_millis()
        };
        assert_eq!([0, 0, 250, 9000, 9000].map(delay_ms), [0, 500, 750, 0, 250]);
    }
}
