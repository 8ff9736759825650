//! The time by which a store's leaders expire keys: the median of the clocks that it knows.
//!
//! A region's clock never goes back. A single entry from a leader whose clock is a day ahead would expire a day's keys, and
//! then stop all expiry for a day. One that is behind would give its puts expiry times that have passed. The store
//! therefore compares its wall clock with those of its neighbours, and with PD's timestamps:
//!
//! | its own clock | the others | the time for its entries |
//! |---|---|---|
//! | 12:00 | 12:00, 12:00, 18:00 | its own |
//! | 18:00 | 12:00, 12:00, 12:00 | 12:00 and the [`TOLERANCE`] |
//! | 06:00 | 12:00, 12:00, 12:00 | 12:00 less the tolerance |
//! | 18:00 | 12:00 | 12:00 and the tolerance, because a key that expires late is the smaller harm |
//!
//! The readings of the others advance with the monotonic clock, so they stay valid while a store is cut off.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use yadkv_proto::id::StoreId;
use yadkv_proto::time::{Moment, Now};

/// The distance from the median up to which a store keeps its own time. It covers the delay of the readings.
pub const TOLERANCE: Duration = Duration::from_millis(500);
/// The age at which a store's reading gives way to newer ones. Stores that are gone must not outvote a correction.
const READING_AGE_MAX: Duration = Duration::from_secs(60);

/// The owner of another clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Pd,
    Store(StoreId),
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    /// The other clock's lead over this store's monotonic clock.
    offset_ms: i64,
    received: Moment,
}

#[derive(Debug)]
pub struct WallClock {
    readings: Mutex<BTreeMap<Source, Reading>>,
    /// The offsets between which the store's own clock is the median.
    earliest_offset_ms: AtomicI64,
    latest_offset_ms: AtomicI64,
}

impl Default for WallClock {
    fn default() -> Self {
        Self {
            readings: Mutex::default(),
            earliest_offset_ms: i64::MIN.into(),
            latest_offset_ms: i64::MAX.into(),
        }
    }
}

fn millis(moment: Moment) -> i64 {
    (moment.0 / 1_000_000).cast_signed()
}

impl WallClock {
    /// Records the time of another clock.
    pub fn observe(&self, source: Source, wall_ms: u64, received: Moment) {
        let wall_ms = i64::try_from(wall_ms).unwrap_or(i64::MAX);
        let reading = Reading {
            offset_ms: wall_ms - millis(received),
            received,
        };
        let mut readings = self.readings.lock().unwrap_or_else(PoisonError::into_inner);
        readings.insert(source, reading);
        readings.retain(|source, reading| {
            *source == Source::Pd || received.since(reading.received) < READING_AGE_MAX
        });
        let mut offsets = Vec::from_iter(readings.values().map(|reading| reading.offset_ms));
        offsets.sort_unstable();
        // With the store's own clock added, the lower median is that clock or one of these two.
        let middle = offsets.len() / 2;
        let earliest = middle
            .checked_sub(1)
            .map_or(i64::MIN, |below| offsets[below]);
        let latest = offsets[middle];
        self.earliest_offset_ms.store(earliest, Ordering::Relaxed);
        self.latest_offset_ms.store(latest, Ordering::Relaxed);
    }

    /// Returns the time in milliseconds since the Unix epoch.
    pub fn now_ms(&self, own: Now) -> u64 {
        let tolerance_ms = TOLERANCE.as_millis() as i64;
        let bound = |offset_ms: &AtomicI64, slack_ms: i64| {
            let offset_ms = offset_ms.load(Ordering::Relaxed);
            let time_ms = offset_ms.saturating_add(millis(own.moment) + slack_ms);
            u64::try_from(time_ms).unwrap_or(0)
        };
        let earliest_ms = bound(&self.earliest_offset_ms, -tolerance_ms);
        let latest_ms = bound(&self.latest_offset_ms, tolerance_ms);
        // The two bounds may come from different updates, so they can cross.
        own.wall_ms.max(earliest_ms).min(latest_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// Returns the hour that a store takes one hour after it has got the readings of the others.
    fn hour(own: u64, others: &[u64]) -> u64 {
        let clock = WallClock::default();
        for (store, other) in (1..).zip(others) {
            clock.observe(Source::Store(StoreId(store)), other * HOUR_MS, Moment(0));
        }
        let now_ms = clock.now_ms(Now {
            moment: Moment(HOUR_MS * 1_000_000),
            wall_ms: (own + 1) * HOUR_MS,
        });
        (now_ms + HOUR_MS / 2) / HOUR_MS - 1
    }

    #[test]
    fn one_wrong_clock_has_no_effect() {
        for wrong in [6, 18] {
            assert_eq!(hour(wrong, &[12, 12]), 12);
            assert_eq!(hour(wrong, &[12, 12, 12]), 12);
            assert_eq!(hour(12, &[wrong, 12]), 12);
            assert_eq!(hour(12, &[wrong, 12, 12]), 12);
            assert_eq!(hour(wrong, &[]), wrong);
        }
        assert_eq!((hour(18, &[12]), hour(12, &[18])), (12, 12));
    }

    #[test]
    fn stores_that_are_gone_lose_their_vote() {
        let clock = WallClock::default();
        let later = Moment(0).after(READING_AGE_MAX);
        for store in 1..=3 {
            clock.observe(Source::Store(StoreId(store)), HOUR_MS, Moment(0));
        }
        clock.observe(Source::Store(StoreId(4)), 5 * HOUR_MS, later);
        let own = Now {
            moment: later,
            wall_ms: 5 * HOUR_MS,
        };
        assert_eq!(clock.now_ms(own), own.wall_ms);
    }
}
