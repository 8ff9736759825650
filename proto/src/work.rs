//! Region load, which stores report in region heartbeats and PD balances.
//!
//! Load is measured in units of one point read.

use crate::pdpb::{QueryStats, RegionHeartbeatRequest, TimeInterval};
use std::ops::Sub;
use std::time::Duration;

/// The number of bytes that cost as much as a point read.
const BYTES: f64 = 4096.0;
/// The cost of a write on the leader. With two followers, a write costs six reads in total.
const LEADER_WRITE_COST: f64 = 3.0;
const FOLLOWER_WRITE_COST: f64 = 1.5;

/// Returns whether a load has changed by so much that its earlier samples say nothing about it. A store reports such a
/// change within seconds, and PD then starts a new average.
pub fn is_sharp_change(before: f64, after: f64) -> bool {
    before.max(after) > 1.5 * before.min(after)
}

/// A region's request counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of keys read.
    pub reads: u64,
    /// The bytes of keys and values read.
    pub read_bytes: u64,
    /// The number of write commands.
    pub writes: u64,
    /// The bytes of keys and values written.
    pub written_bytes: u64,
}

/// A region's load, in equivalent point reads.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Work {
    /// The leader's read load.
    pub reads: f64,
    /// The leader's write load.
    pub writes: f64,
    /// Each follower's write load.
    pub follows: f64,
}

impl Work {
    /// Returns the leader's total load.
    pub fn leads(self) -> f64 {
        self.reads + self.writes
    }
}

impl Counts {
    /// Converts the counters to load.
    pub fn work(self) -> Work {
        let writes = self.writes as f64;
        let written = self.written_bytes as f64 / BYTES;
        Work {
            reads: self.reads as f64 + self.read_bytes as f64 / BYTES,
            writes: LEADER_WRITE_COST * writes + written,
            follows: FOLLOWER_WRITE_COST * writes + written,
        }
    }

    /// Writes the counters into a heartbeat, for the interval of length `since` that ends at the
    /// Unix time `now_ms`.
    pub fn tell(self, heartbeat: &mut RegionHeartbeatRequest, since: Duration, now_ms: u64) {
        let end = now_ms / 1000;
        let seconds = (since.as_secs_f64().round() as u64).max(1);
        // The interval has whole seconds, so the counters are scaled to keep their rates.
        let factor = seconds as f64 / since.as_secs_f64();
        let scaled = |count: u64| (count as f64 * factor).round() as u64;
        heartbeat.interval = Some(TimeInterval {
            start_timestamp: end.saturating_sub(seconds),
            end_timestamp: end,
        });
        heartbeat.query_stats = Some(QueryStats {
            get: scaled(self.reads),
            put: scaled(self.writes),
            ..QueryStats::default()
        });
        heartbeat.bytes_read = scaled(self.read_bytes);
        heartbeat.bytes_written = scaled(self.written_bytes);
    }

    /// Reads the counters and the length of their interval from a heartbeat, if it has them.
    pub fn told(heartbeat: &RegionHeartbeatRequest) -> Option<(Self, Duration)> {
        let interval = heartbeat.interval?;
        let requests = heartbeat.query_stats?;
        let seconds = interval.end_timestamp.checked_sub(interval.start_timestamp);
        let counts = Self {
            reads: requests.get,
            read_bytes: heartbeat.bytes_read,
            writes: requests.put,
            written_bytes: heartbeat.bytes_written,
        };
        let seconds = seconds.filter(|seconds| *seconds > 0)?;
        Some((counts, Duration::from_secs(seconds)))
    }
}

impl Sub for Counts {
    type Output = Self;

    fn sub(self, before: Self) -> Self {
        Self {
            reads: self.reads.saturating_sub(before.reads),
            read_bytes: self.read_bytes.saturating_sub(before.read_bytes),
            writes: self.writes.saturating_sub(before.writes),
            written_bytes: self.written_bytes.saturating_sub(before.written_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_survive_a_heartbeat() {
        let counts = Counts {
            reads: 5000,
            read_bytes: 8192,
            writes: 1000,
            written_bytes: 4096,
        };
        let mut heartbeat = RegionHeartbeatRequest::default();
        assert_eq!(Counts::told(&heartbeat), None);
        counts.tell(&mut heartbeat, Duration::from_secs(10), 1_700_000_000_999);
        let told = Counts::told(&heartbeat);
        assert_eq!(told, Some((counts, Duration::from_secs(10))));
        let work = counts.work();
        assert_eq!(
            (work.reads, work.writes, work.follows),
            (5002.0, 3001.0, 1501.0)
        );
        counts.tell(&mut heartbeat, Duration::from_millis(1250), 5000);
        let (scaled, interval) = Counts::told(&heartbeat).expect("it has counters");
        assert_eq!((scaled.reads, interval.as_secs()), (4000, 1));
    }
}
