//! Limits the rate of a store's responses to polls.
//!
//! A response costs far more than an event in it. While many watchers are busy, their responses therefore
//! take turns, and each carries the changes since the last. Below the store's rate, no watcher waits.

use std::time::Duration;
use yadkv_fair::TokenBucket;
use yadkv_proto::time::Moment;

/// The longest time between a session's responses that pacing can cause.
const DELAY_MAX: Duration = Duration::from_millis(150);
/// The number of responses that a store may send at once after a quiet period.
const BURST: u32 = 128;

pub(super) struct Pacer {
    /// `None` without a limit.
    responses: Option<TokenBucket>,
}

impl Pacer {
    /// `spacing` is the time between two responses.
    pub(super) fn new(spacing: Duration) -> Self {
        let limited = || TokenBucket::full(1.0 / spacing.as_secs_f64(), BURST.into());
        Self {
            responses: (!spacing.is_zero()).then(limited),
        }
    }

    /// Returns the time for the next response of a session whose last one was at `previous`.
    pub(super) fn take_turn(&mut self, previous: Moment, now: Moment) -> Moment {
        let Some(responses) = &mut self.responses else {
            return now;
        };
        // Thousands of idle watchers must not use up the turns of a busy one.
        if now.since(previous) >= DELAY_MAX {
            return now;
        }
        let delay = responses.delay(now);
        // No response waits for a longer debt, so it would only prolong the pacing.
        if delay < DELAY_MAX {
            responses.charge(1.0);
        }
        now.after(delay).min(previous.after(DELAY_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPACING: Duration = Duration::from_micros(500);

    #[test]
    fn a_watcher_below_the_rate_never_waits() {
        let mut pacer = Pacer::new(SPACING);
        let mut now = Moment(0).after(Duration::from_secs(1));
        for _ in 0..10_000 {
            for _idle in 0..10 {
                pacer.take_turn(Moment(0), now);
            }
            let previous = now;
            now = now.after(SPACING);
            assert_eq!(pacer.take_turn(previous, now), now);
        }
    }

    #[test]
    fn busy_watchers_wait_for_a_bounded_time_and_a_quiet_one_does_not() {
        let mut pacer = Pacer::new(SPACING);
        let now = Moment(0).after(Duration::from_secs(1));
        let turns: Vec<_> = (0..1000).map(|_| pacer.take_turn(now, now)).collect();
        assert_eq!(turns[BURST as usize + 1], now.after(SPACING));
        assert_eq!(turns[999], now.after(DELAY_MAX));
        assert_eq!(pacer.take_turn(Moment(0), now), now);
    }
}
