//! The servers' type for timestamps from PD's timestamp oracle.
//!
//! A timestamp packs the milliseconds of PD's clock and a counter into one integer, so integers
//! compare as the timestamps do:
//!
//! ```text
//!  63                                    18 17              0
//! ┌────────────────────────────────────────┬─────────────────┐
//! │ physical: milliseconds since the epoch │ logical counter │
//! └────────────────────────────────────────┴─────────────────┘
//! ```
//!
//! Protobuf messages and the SDK's interface have the plain `u64`. Code wraps it where it reads a
//! message, and unwraps it where it builds one. A client can send any value, so all arithmetic saturates.

use crate::pdpb;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The width of the logical counter.
pub const LOGICAL_BITS: u32 = 18;

/// A timestamp. Unlike a [`Moment`](crate::time::Moment), it means the same on every machine.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ts(pub u64);

impl Ts {
    /// The protocol's value for "none", which is below every timestamp that PD issues.
    pub const ZERO: Self = Self(0);

    /// A value above every timestamp that PD issues. A read at it sees the newest version.
    pub const MAX: Self = Self(u64::MAX);

    /// The number of timestamps in one millisecond.
    pub const PER_MS: u64 = 1 << LOGICAL_BITS;

    /// Returns the first timestamp of a millisecond since the Unix epoch.
    pub const fn first_of_ms(physical_ms: u64) -> Self {
        Self(physical_ms.saturating_mul(Self::PER_MS))
    }

    /// Returns the last timestamp of a millisecond since the Unix epoch.
    pub const fn last_of_ms(physical_ms: u64) -> Self {
        Self(Self::first_of_ms(physical_ms).0 | (Self::PER_MS - 1))
    }

    /// Returns the milliseconds since the Unix epoch, by PD's clock.
    pub const fn physical_ms(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }

    /// Returns the counter within the millisecond.
    pub const fn logical(self) -> u64 {
        self.0 % Self::PER_MS
    }

    /// Returns whether this is [`Ts::ZERO`].
    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }

    /// Returns the least timestamp above this one.
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the greatest timestamp below this one.
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Adds the whole milliseconds of a duration.
    pub const fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(timestamps_in(duration)))
    }

    /// Subtracts the whole milliseconds of a duration.
    pub const fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(timestamps_in(duration)))
    }

    /// Returns the whole milliseconds since `earlier`, or zero if that is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0) / Self::PER_MS)
    }
}

const fn timestamps_in(duration: Duration) -> u64 {
    let millis = duration
        .as_secs()
        .saturating_mul(1000)
        .saturating_add(duration.subsec_millis() as u64);
    millis.saturating_mul(Ts::PER_MS)
}

impl From<pdpb::Timestamp> for Ts {
    fn from(parts: pdpb::Timestamp) -> Self {
        Self(Self::first_of_ms(parts.physical as u64).0 | parts.logical as u64)
    }
}

/// Shows the plain integer, which is what clients log and what `ctl` accepts.
impl fmt::Display for Ts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, formatter)
    }
}

impl fmt::Debug for Ts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

/// A timestamp that threads share. The methods are those of [`AtomicU64`].
#[derive(Debug, Default)]
pub struct AtomicTs(AtomicU64);

impl AtomicTs {
    #[inline]
    pub fn load(&self, order: Ordering) -> Ts {
        Ts(self.0.load(order))
    }

    #[inline]
    pub fn store(&self, ts: Ts, order: Ordering) {
        self.0.store(ts.0, order);
    }

    #[inline]
    pub fn fetch_max(&self, ts: Ts, order: Ordering) -> Ts {
        Ts(self.0.fetch_max(ts.0, order))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_that_of_the_wire() {
        let ts = Ts::from(pdpb::Timestamp {
            physical: 7,
            logical: 3,
            ..Default::default()
        });
        assert_eq!(ts, Ts(7 * 262_144 + 3));
        assert_eq!(ts.physical_ms(), 7);
        assert_eq!(ts.logical(), 3);
        assert_eq!(Ts::last_of_ms(7).next(), Ts::first_of_ms(8));
    }

    #[test]
    fn durations_count_in_whole_milliseconds() {
        let ts = Ts::first_of_ms(7).next();
        let later = ts.after(Duration::from_micros(2900));
        assert_eq!(later, Ts::first_of_ms(9).next());
        assert_eq!(later.before(Duration::from_millis(2)), ts);
        assert_eq!(later.since(ts), Duration::from_millis(2));
        assert_eq!(later.prev().since(ts), Duration::from_millis(1));
    }

    #[test]
    fn arithmetic_saturates() {
        assert_eq!(Ts::MAX.next(), Ts::MAX);
        assert_eq!(Ts::ZERO.prev(), Ts::ZERO);
        assert_eq!(Ts(1).after(Duration::MAX), Ts::MAX);
        assert_eq!(Ts(1).before(Duration::MAX), Ts::ZERO);
        assert_eq!(Ts::first_of_ms(u64::MAX), Ts::MAX);
        assert_eq!(Ts::ZERO.since(Ts::MAX), Duration::ZERO);
    }
}
