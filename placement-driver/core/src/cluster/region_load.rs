//! The moving average of a region's load, computed from the counters in its heartbeats.
//!
//! The counters restart after a leader change, split or merge. The previous average stays in use
//! until the first new sample arrives.

use std::time::Duration;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::time::Moment;
use yadkv_proto::work::{Counts, Work};

/// The averaging window. A shorter one moves regions after every burst; a longer one leaves stores
/// imbalanced.
const WINDOW: Duration = Duration::from_secs(120);
/// The minimum time for which a region's peak load is remembered.
const MEMORY: Duration = Duration::from_secs(150);

/// A region's load, in get-equivalents per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Load {
    mean: Work,
    /// The time that the mean covers.
    window: Duration,
    /// The leader's peak load in the current and the previous period.
    most: [f64; 2],
    since: Moment,
}

impl Load {
    /// Adds a heartbeat. `same` is false if the region's boundaries have changed.
    #[must_use]
    pub fn after(mut self, heartbeat: &RegionHeartbeatRequest, same: bool, now: Moment) -> Self {
        if !same {
            self.window = Duration::ZERO;
        }
        if now.since(self.since) >= MEMORY {
            (self.most, self.since) = ([0.0, self.most[0]], now);
        }
        let Some((counts, over)) = Counts::told(heartbeat) else {
            return self;
        };
        self.window = (self.window + over).min(WINDOW.max(over));
        let part = over.as_secs_f64() / self.window.as_secs_f64();
        let (all, seconds) = (counts.work(), over.as_secs_f64());
        for (mean, now) in [
            (&mut self.mean.reads, all.reads),
            (&mut self.mean.writes, all.writes),
            (&mut self.mean.follows, all.follows),
        ] {
            *mean += (now / seconds - *mean) * part;
        }
        self.most[0] = self.most[0].max(self.mean.leads());
        self
    }

    /// Returns whether there is a sample for the current boundaries.
    pub fn is_counted(&self) -> bool {
        self.window > Duration::ZERO
    }

    /// Returns the load on the leader.
    pub fn leads(&self) -> u64 {
        self.mean.leads() as u64
    }

    /// Returns the part of the leader's load that is reads.
    pub fn reads(&self) -> u64 {
        self.mean.reads as u64
    }

    /// Returns the load on each follower.
    pub fn follows(&self) -> u64 {
        self.mean.follows as u64
    }

    /// Returns the leader's recent peak load.
    pub fn most(&self) -> f64 {
        self.most[0].max(self.most[1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(gets: u64, seconds: u64) -> RegionHeartbeatRequest {
        let counts = Counts {
            reads: gets * seconds,
            ..Counts::default()
        };
        let mut heartbeat = RegionHeartbeatRequest::default();
        counts.tell(&mut heartbeat, Duration::from_secs(seconds), 1_000_000);
        heartbeat
    }

    fn at(seconds: u64) -> Moment {
        Moment::default().after(Duration::from_secs(seconds))
    }

    #[test]
    fn the_first_count_is_believed_and_later_ones_are_averaged() {
        let first = Load::default().after(&told(1000, 10), true, at(10));
        assert_eq!(first.leads(), 1000);
        let second = first.after(&told(4000, 20), true, at(30));
        assert_eq!(second.leads(), 3000);
        let long = second.after(&told(0, 60), true, at(90));
        assert_eq!(long.leads(), 1000);
        let later = (0..20).fold(long, |load, turn| {
            load.after(&told(500, 60), true, at(150 + 60 * turn))
        });
        assert_eq!(later.leads(), 500);
    }

    #[test]
    fn who_has_not_counted_yet_changes_nothing() {
        let load = Load::default().after(&told(1000, 60), true, at(60));
        let silent = load.after(&RegionHeartbeatRequest::default(), false, at(61));
        assert_eq!(silent.leads(), 1000);
        // The boundaries changed, so the earlier samples are discarded.
        assert_eq!(silent.after(&told(10, 10), true, at(71)).leads(), 10);
    }

    #[test]
    fn a_busy_time_is_remembered_for_a_while() {
        let busy = Load::default().after(&told(9000, 60), true, at(160));
        let quiet = |load: Load, seconds| load.after(&told(0, 60), true, at(seconds));
        let load = quiet(quiet(busy, 220), 309);
        assert_eq!(load.most(), 9000.0);
        assert!(quiet(quiet(quiet(load, 460), 500), 610).most() < 9000.0 / 4.0);
    }
}
