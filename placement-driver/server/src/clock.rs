//! Reads the operating system's clocks on behalf of the core.

use rustix::time::{ClockId, Timespec, clock_gettime};
use std::time::{SystemTime, UNIX_EPOCH};
use yadkv_proto::time::{Moment, Now};

/// Reads both clocks. `CLOCK_BOOTTIME` includes time spent suspended, so a lease cannot outlive a
/// suspend.
pub fn now() -> Now {
    // The standard library calls the C library, where tests can replace the wall clock (`tests/kit/clock`); rustix bypasses it.
    let wall = SystemTime::now().duration_since(UNIX_EPOCH);
    Now {
        moment: Moment(nanos(clock_gettime(ClockId::Boottime))),
        wall_ms: wall.map_or(0, |wall| wall.as_millis() as u64),
    }
}

fn nanos(time: Timespec) -> u64 {
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds
        .saturating_mul(1_000_000_000)
        .saturating_add(u64::try_from(time.tv_nsec).unwrap_or(0))
}
