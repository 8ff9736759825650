//! The cluster clock: the time that PD uses for timestamps, the GC safe point and the expiry of GC barriers.
//!
//! A timestamp that has been issued can never be taken back, and lock TTLs are measured in timestamps. If PD followed its wall clock
//! blindly, a clock that is an hour ahead for a moment would expire every lock and barrier, and then leave timestamps an hour ahead.
//! The cluster clock therefore runs on the monotonic clock, and the leader steers it towards the wall clock:
//!
//! | the wall clock is | the cluster clock |
//! |---|---|
//! | at most [`STEP_MAX`] ahead | equals the wall clock |
//! | further ahead | runs 10 % fast, and jumps only when the difference has lasted for [`JUMP_DELAY`] |
//! | behind | runs 10 % slow, so that locks still expire while the wall clock catches up |
//!
//! Every message between members carries the sender's wall clock and cluster clock. The leader uses the median of the wall clocks,
//! so it never follows the one wrong clock among three. Followers copy the leader's cluster clock, so a failover continues it.
//!
//! *Limits*: when all members have restarted, no monotonic clock has measured the downtime, and the first leader has to trust the
//! median wall clock. A paused virtual machine whose monotonic clock stood still looks like a jump.
//!
//! Timestamps increase strictly whatever this clock says: the replicated bound of [`crate::service::tso::oracle`] guarantees that.

use crate::planted::{self, Planted};
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::id::PeerId;
use yadkv_proto::time::{Moment, Now};

/// The largest forward step of the wall clock that the leader follows at once. It is well below the shortest usual lock TTL of 3 s.
pub const STEP_MAX: Duration = Duration::from_secs(1);
/// The time for which the wall clock must stay further ahead before the leader follows it. A shorter delay leaves an operator no time to correct
/// the clock; a longer one keeps timestamps behind the real time after a virtual machine was paused.
pub const JUMP_DELAY: Duration = Duration::from_secs(15 * 60);
/// The cluster clock gains or loses one part in this many while it differs from the wall clock.
const SLEW_DIVISOR: u128 = 10;
/// The time for which the wall clock of another member counts after its last message.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(3);

/// A time since the Unix epoch, and the monotonic moment at which it was valid.
#[derive(Clone, Copy, Debug)]
struct Reading {
    time: Duration,
    at: Moment,
}

impl Reading {
    fn new(time_ms: u64, at: Moment) -> Self {
        let time = Duration::from_millis(time_ms);
        Self { time, at }
    }

    /// Returns the time at a later moment, assuming that the clock kept pace with the monotonic clock.
    fn extrapolate(self, now: Moment) -> Duration {
        self.time.saturating_add(now.since(self.at))
    }
}

/// A wall clock that is implausibly far ahead of the cluster clock.
#[derive(Clone, Copy, Debug)]
struct Jump {
    since: Moment,
    /// The difference at the last reading.
    gap: Duration,
}

/// One member's copy of the cluster clock.
#[derive(Debug)]
pub struct ClusterClock {
    /// The last reading of this member's wall clock.
    wall: Reading,
    /// The last reading of the cluster clock.
    cluster: Reading,
    /// False until this member has led or heard a leader. Until then the cluster clock is the median wall clock.
    is_set: bool,
    /// The wall clocks of the other members, one entry for each.
    others: BTreeMap<PeerId, Reading>,
    jump: Option<Jump>,
    wall_jumps: u64,
}

impl ClusterClock {
    /// Creates the clock of a member that has just started.
    pub fn new(now: Now) -> Self {
        let wall = Reading::new(now.wall_ms, now.moment);
        Self {
            wall,
            cluster: wall,
            is_set: false,
            others: BTreeMap::new(),
            jump: None,
            wall_jumps: 0,
        }
    }

    /// Advances the clock, and returns `now` with the cluster clock in place of the wall clock.
    pub fn read(&mut self, now: Now, is_leader: bool) -> Now {
        // Without the cluster clock, only the replicated bound keeps timestamps increasing, which is what this bug breaks.
        if planted::is(Planted::TsoBoundReadTooEarly) {
            return now;
        }
        let at = now.moment.max(self.cluster.at);
        self.read_wall(Reading::new(now.wall_ms, at));
        let time = if !self.is_set {
            self.median_wall()
        } else if is_leader {
            self.steer(at)
        } else {
            self.cluster.extrapolate(at)
        };
        self.cluster = Reading { time, at };
        Now {
            wall_ms: self.cluster_ms(),
            ..now
        }
    }

    /// Records the wall clock of another member.
    pub fn observe_wall(&mut self, member: PeerId, wall_ms: u64) {
        let now = self.wall.at;
        self.others
            .retain(|_, sample| now.since(sample.at) < SAMPLE_AGE_MAX);
        self.others.insert(member, Reading::new(wall_ms, now));
    }

    /// Copies the leader's cluster clock.
    pub fn follow_leader(&mut self, cluster_ms: u64) {
        self.cluster = Reading::new(cluster_ms, self.cluster.at);
        self.is_set = true;
    }

    /// Starts a term as the leader, no earlier than `floor_ms`, which an earlier leader's clock has reached.
    pub fn lead(&mut self, floor_ms: u64) {
        self.cluster.time = self.cluster.time.max(Duration::from_millis(floor_ms));
        self.is_set = true;
        self.jump = None;
    }

    /// Returns this member's wall clock at the last reading, in milliseconds since the Unix epoch.
    pub fn wall_ms(&self) -> u64 {
        millis(self.wall.time)
    }

    /// Returns the median of the members' wall clocks at the last reading, in milliseconds since the Unix epoch.
    pub fn median_wall_ms(&self) -> u64 {
        millis(self.median_wall())
    }

    /// Returns the cluster clock at the last reading, in milliseconds since the Unix epoch.
    pub fn cluster_ms(&self) -> u64 {
        millis(self.cluster.time)
    }

    /// Returns how far this member's wall clock is ahead of the cluster clock; negative if it is behind.
    pub fn offset_ms(&self) -> i64 {
        self.wall_ms().wrapping_sub(self.cluster_ms()) as i64
    }

    /// Returns how often this member's wall clock has jumped by more than [`STEP_MAX`], in either direction.
    pub fn wall_jumps(&self) -> u64 {
        self.wall_jumps
    }

    fn read_wall(&mut self, wall: Reading) {
        let expected = self.wall.extrapolate(wall.at);
        let distance = wall.time.abs_diff(expected);
        if distance > STEP_MAX {
            self.wall_jumps += 1;
            tracing::warn!(
                seconds = distance.as_secs(),
                forwards = wall.time > expected,
                "the wall clock jumped; check this machine's time synchronisation"
            );
        }
        self.wall = wall;
    }

    /// Returns the median of the members' wall clocks. Of two middle values it takes the earlier one, because a clock that is behind
    /// does no permanent harm.
    fn median_wall(&self) -> Duration {
        let Reading { time: own, at: now } = self.wall;
        let recent = |sample: &&Reading| now.since(sample.at) < SAMPLE_AGE_MAX;
        let others = self.others.values().filter(recent);
        let all = others.map(|sample| sample.extrapolate(now)).chain([own]);
        let half = all.clone().count().div_ceil(2);
        let covers_half = |time: &Duration| all.clone().filter(|one| one <= time).count() >= half;
        let median = all.clone().filter(covers_half).min().unwrap_or(own);
        // The other readings are late by the network delay, so the local clock is the more exact one where they agree.
        if own.abs_diff(median) <= STEP_MAX {
            own
        } else {
            median
        }
    }

    /// Returns the leader's next reading, which is never before the last one.
    fn steer(&mut self, now: Moment) -> Duration {
        let wall = self.median_wall();
        let expected = self.cluster.extrapolate(now);
        let slew = now.since(self.cluster.at).as_nanos() / SLEW_DIVISOR;
        let slew = Duration::from_nanos(slew as u64);
        let gap = wall.saturating_sub(expected);
        if gap <= STEP_MAX {
            self.jump = None;
            return wall.max(expected - slew);
        }
        // A further jump has to last for the whole delay itself.
        let same = self.jump.filter(|jump| gap <= jump.gap + STEP_MAX);
        let since = same.map_or(now, |jump| jump.since);
        if now.since(since) < JUMP_DELAY {
            self.jump = Some(Jump { since, gap });
            return wall.min(expected.saturating_add(slew));
        }
        tracing::warn!(
            seconds = gap.as_secs(),
            "the wall clock has stayed ahead of the cluster clock; timestamps now follow it"
        );
        self.jump = None;
        wall
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const START_MS: u64 = 1_700_000_000_000;
    const HOUR_MS: i64 = 3_600_000;
    const DELAY_MS: u64 = JUMP_DELAY.as_millis() as u64;

    fn at(elapsed_ms: u64, skew_ms: i64) -> Now {
        Now {
            moment: Moment(elapsed_ms * 1_000_000),
            wall_ms: (START_MS + elapsed_ms).saturating_add_signed(skew_ms),
        }
    }

    fn leader() -> ClusterClock {
        let mut clock = ClusterClock::new(at(0, 0));
        clock.lead(0);
        clock
    }

    /// Returns how far the leader's cluster clock is ahead of the real time.
    fn error_ms(clock: &mut ClusterClock, elapsed_ms: u64, skew_ms: i64) -> i64 {
        let read = clock.read(at(elapsed_ms, skew_ms), true);
        read.wall_ms as i64 - (START_MS + elapsed_ms) as i64
    }

    #[test]
    fn a_small_step_is_followed_at_once() {
        let mut clock = leader();
        assert_eq!(error_ms(&mut clock, 100, 900), 900);
        assert_eq!((clock.offset_ms(), clock.wall_jumps()), (0, 0));
    }

    #[test]
    fn a_jump_is_followed_only_after_it_has_lasted() {
        let mut clock = leader();
        assert_eq!(error_ms(&mut clock, 0, HOUR_MS), 0);
        assert_eq!((clock.offset_ms(), clock.wall_jumps()), (HOUR_MS, 1));
        assert_eq!(error_ms(&mut clock, DELAY_MS - 10, HOUR_MS), 89_999);
        assert_eq!(error_ms(&mut clock, DELAY_MS, HOUR_MS), HOUR_MS);
    }

    #[test]
    fn a_second_jump_restarts_the_delay() {
        let mut clock = leader();
        error_ms(&mut clock, 0, HOUR_MS);
        assert_eq!(error_ms(&mut clock, DELAY_MS, 100 * HOUR_MS), 90_000);
    }

    #[test]
    fn a_cluster_clock_that_is_ahead_runs_slowly_until_the_wall_clock_catches_up() {
        let mut clock = leader();
        clock.lead(START_MS + 10_000);
        assert_eq!(error_ms(&mut clock, 50_000, 0), 5000);
        assert_eq!(clock.offset_ms(), -5000);
        assert_eq!(error_ms(&mut clock, 200_000, 0), 0);
    }

    #[test]
    fn a_suspend_that_the_monotonic_clock_counts_is_no_jump() {
        let mut clock = leader();
        assert_eq!(error_ms(&mut clock, 7 * 24 * HOUR_MS as u64, 0), 0);
        assert_eq!(clock.wall_jumps(), 0);
    }

    #[test]
    fn one_wrong_clock_among_three_is_never_followed() {
        for skews in [[HOUR_MS, 0, 0], [-HOUR_MS, 0, 0], [0, HOUR_MS, 0]] {
            let mut clock = leader();
            for elapsed_ms in (0..2 * DELAY_MS).step_by(1000) {
                assert_eq!(error_ms(&mut clock, elapsed_ms, skews[0]), 0, "{skews:?}");
                clock.observe_wall(PeerId(2), at(elapsed_ms, skews[1]).wall_ms);
                clock.observe_wall(PeerId(3), at(elapsed_ms, skews[2]).wall_ms);
            }
        }
    }

    proptest! {
        /// Whatever the wall clock does, the leader's clock neither stalls nor leaps before the delay is over.
        #[test]
        fn the_rate_is_bounded(steps in prop::collection::vec((0..5000_u64, -HOUR_MS..HOUR_MS), 1..100)) {
            let (mut clock, mut elapsed_ms) = (leader(), 0);
            for (step_ms, skew_ms) in steps {
                let before = clock.cluster_ms();
                elapsed_ms += step_ms;
                let advance = clock.read(at(elapsed_ms, skew_ms), true).wall_ms - before;
                prop_assert!((step_ms * 9 / 10..=step_ms + 1001).contains(&advance));
            }
        }
    }
}
