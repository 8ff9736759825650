//! Reads the system clocks. The core receives the time as an argument.

use rustix::time::{ClockId, Timespec, clock_gettime};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use yadkv_proto::time::{Moment, Now};

/// Returns the monotonic time and the wall time.
pub fn now() -> Now {
    // The standard library calls the C library, where tests can replace the wall clock
    // (`tests/kit/clock`); rustix bypasses it.
    let wall = SystemTime::now().duration_since(UNIX_EPOCH);
    Now {
        moment: moment(),
        wall_ms: wall.map_or(0, |wall| wall.as_millis() as u64),
    }
}

/// CLOCK_BOOTTIME, which also counts while the machine is suspended: a lease must not outlive a
/// suspend.
pub fn moment() -> Moment {
    Moment(nanos(clock_gettime(ClockId::Boottime)))
}

/// Returns the CPU time that the calling thread has used.
pub fn thread_cpu_time() -> Duration {
    Duration::from_nanos(nanos(clock_gettime(ClockId::ThreadCPUTime)))
}

fn nanos(time: Timespec) -> u64 {
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds
        .saturating_mul(1_000_000_000)
        .saturating_add(u64::try_from(time.tv_nsec).unwrap_or(0))
}
