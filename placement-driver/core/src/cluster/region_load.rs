//! The moving average of a region's load, computed from the counters in its heartbeats.
//!
//! The counters restart after a leader change, split or merge. The previous average stays in use
//! until the first new sample arrives. A sample that differs sharply from the average replaces it.

use std::time::Duration;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::time::Moment;
use yadkv_proto::work::{Counts, Work, is_sharp_change};

/// The averaging window. A shorter one moves regions because of noise; a longer one leaves stores
/// imbalanced.
const WINDOW: Duration = Duration::from_secs(120);
/// The time after which a load is no longer a burst, so that it may move data and delay merges.
const LASTING_AFTER: Duration = Duration::from_secs(30);
/// The minimum time for which a region's peak load is remembered.
const PEAK_PERIOD: Duration = Duration::from_secs(150);

/// The average traffic of a region's leader, per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Flow {
    pub read_keys: f32,
    pub read_bytes: f32,
    /// The number of write commands.
    pub writes: f32,
    pub written_bytes: f32,
}

/// A region's load, in get-equivalents per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RegionLoad {
    mean: Work,
    flow: Flow,
    /// The time that the mean covers.
    window: Duration,
    /// The leader's peak load in the current and the previous period.
    peaks: [f64; 2],
    since: Moment,
}

impl RegionLoad {
    /// Adds a heartbeat. `same` is false if the region's boundaries have changed.
    #[must_use]
    pub fn updated(mut self, heartbeat: &RegionHeartbeatRequest, same: bool, now: Moment) -> Self {
        if !same {
            self.window = Duration::ZERO;
        }
        if now.since(self.since) >= PEAK_PERIOD {
            self.peaks = [0.0, self.peaks[0]];
            self.since = now;
        }
        let Some((counts, over)) = Counts::told(heartbeat) else {
            return self;
        };
        let all = counts.work();
        let seconds = over.as_secs_f64();
        if is_sharp_change(self.mean.leads(), all.leads() / seconds) {
            self.window = Duration::ZERO;
        }
        self.window = self.window.saturating_add(over).min(WINDOW.max(over));
        let part = seconds / self.window.as_secs_f64();
        for (mean, now) in [
            (&mut self.mean.reads, all.reads),
            (&mut self.mean.writes, all.writes),
            (&mut self.mean.follows, all.follows),
        ] {
            *mean += (now / seconds - *mean) * part;
        }
        for (mean, count) in [
            (&mut self.flow.read_keys, counts.reads),
            (&mut self.flow.read_bytes, counts.read_bytes),
            (&mut self.flow.writes, counts.writes),
            (&mut self.flow.written_bytes, counts.written_bytes),
        ] {
            *mean += ((count as f64 / seconds) as f32 - *mean) * part as f32;
        }
        if self.is_lasting() {
            self.peaks[0] = self.peaks[0].max(self.mean.leads());
        }
        self
    }

    /// Returns whether there is a sample for the current boundaries.
    pub fn has_sample(&self) -> bool {
        self.window > Duration::ZERO
    }

    /// Returns whether the load has been about the same for a while.
    pub fn is_lasting(&self) -> bool {
        self.window >= LASTING_AFTER
    }

    /// Returns the load on the leader.
    pub fn leader_load(&self) -> u64 {
        self.mean.leads() as u64
    }

    /// Returns the part of the leader's load that is reads.
    pub fn reads(&self) -> u64 {
        self.mean.reads as u64
    }

    pub fn flow(&self) -> Flow {
        self.flow
    }

    /// Returns the load on each follower.
    pub fn follower_load(&self) -> u64 {
        self.mean.follows as u64
    }

    /// Returns the leader's recent peak load.
    pub fn peak(&self) -> f64 {
        self.peaks[0].max(self.peaks[1]).max(self.mean.leads())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heartbeat_with(gets: u64, seconds: u64) -> RegionHeartbeatRequest {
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
    fn samples_are_averaged() {
        let first = RegionLoad::default().updated(&heartbeat_with(1000, 10), true, at(10));
        assert_eq!(first.leader_load(), 1000);
        assert!(!first.is_lasting());
        let second = first.updated(&heartbeat_with(1300, 20), true, at(30));
        assert_eq!(second.leader_load(), 1200);
        assert_eq!(second.flow().read_keys.round(), 1200.0);
        assert!(second.is_lasting());
        let later = (0..20).fold(second, |load, turn| {
            load.updated(&heartbeat_with(900, 60), true, at(90 + 60 * turn))
        });
        assert_eq!(later.leader_load(), 900);
    }

    #[test]
    fn a_sharp_change_replaces_the_average() {
        let idle = RegionLoad::default().updated(&heartbeat_with(10, 60), true, at(60));
        let hot = idle.updated(&heartbeat_with(9000, 2), true, at(64));
        assert_eq!((hot.leader_load(), hot.is_lasting()), (9000, false));
        let cold = hot.updated(&heartbeat_with(0, 2), true, at(70));
        assert_eq!((cold.leader_load(), cold.peak()), (0, 10.0));
    }

    #[test]
    fn a_heartbeat_without_counters_keeps_the_load() {
        let load = RegionLoad::default().updated(&heartbeat_with(1000, 60), true, at(60));
        let unresponsive = load.updated(&RegionHeartbeatRequest::default(), false, at(61));
        assert_eq!(unresponsive.leader_load(), 1000);
        // The boundaries changed, so the earlier samples are discarded.
        assert_eq!(
            unresponsive
                .updated(&heartbeat_with(10, 10), true, at(71))
                .leader_load(),
            10
        );
    }

    #[test]
    fn peak_load_expires() {
        let busy = RegionLoad::default().updated(&heartbeat_with(9000, 60), true, at(160));
        let quiet =
            |load: RegionLoad, seconds| load.updated(&heartbeat_with(0, 60), true, at(seconds));
        let load = quiet(quiet(busy, 220), 309);
        assert_eq!(load.peak(), 9000.0);
        assert!(quiet(quiet(quiet(load, 460), 500), 610).peak() < 9000.0 / 4.0);
    }
}
