//! Time values, which servers and the simulation pass to the cores.
//!
//! A [`Moment`] is monotonic and measures leases, elections and deadlines. The wall clock is used
//! for TTLs and timestamps, and may jump in either direction.

use crate::ts::Ts;
use std::time::Duration;

/// A point on this machine's CLOCK_BOOTTIME, in nanoseconds; comparable only within one machine.
///
/// BOOTTIME and not MONOTONIC: a lease must not survive a suspended machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(pub u64);

impl Moment {
    /// Adds a duration, saturating at the maximum.
    pub fn after(self, duration: Duration) -> Self {
        Self(
            self.0
                .saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)),
        )
    }

    /// Returns the time since `earlier`, or zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Both clocks, read together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock.
    pub moment: Moment,
    /// Wall clock, milliseconds since the Unix epoch.
    pub wall_ms: u64,
}

/// Returns the difference between two TSO timestamps that are `duration` apart.
pub const fn ts_delta(duration: Duration) -> u64 {
    Ts::ZERO.after(duration).0
}

/// Returns the time from one TSO timestamp to another, or zero if they are reversed.
pub fn ts_elapsed(earlier: u64, later: u64) -> Duration {
    Ts(later).since(Ts(earlier))
}
