//! Converts between timestamps and wall times.
//!
//! Timestamps usually follow the wall clock. They lead it after a clock was set back or PD was recovered,
//! and trail it after a clock has jumped ahead. A backup therefore records a reading of both whenever
//! their difference changes, and an operator's time is converted with those readings.

use std::time::Duration;
use yadkv_proto::backuppb::{Backup, ClockReading};
use yadkv_proto::ts::Ts;

/// The difference that needs no reading. A new PD leader's timestamps lead by up to this much.
const TOLERANCE_MS: i64 = 500;
/// The number of readings in a backup. Beyond it, the one with the smallest step is dropped.
const READINGS_MAX: usize = 256;
/// Two timestamps for one wall time count as the same if they are this close. Readings of a clock that is
/// being slewed have such steps.
const STEP_MIN: Duration = Duration::from_secs(2);

/// The readings of all backups, oldest first. The first also holds for earlier timestamps.
pub struct Clock(Vec<ClockReading>);

/// Returns the milliseconds by which a reading's timestamp leads its wall time.
fn lead_ms(reading: &ClockReading) -> i64 {
    (Ts(reading.ts).physical_ms() as i64).saturating_sub_unsigned(reading.wall_ms)
}

/// Records a wall time that was read between two timestamps, unless the last reading explains it.
pub(crate) fn observe(readings: &mut Vec<ClockReading>, before: Ts, after: Ts, wall_ms: u64) {
    let lead_at = |ts: Ts| lead_ms(&ClockReading { ts: ts.0, wall_ms });
    let least = lead_at(before);
    let most = lead_at(after);
    let known = readings.last().map_or(0, lead_ms);
    let is_explained =
        least.saturating_sub(TOLERANCE_MS) <= known && known <= most.saturating_add(TOLERANCE_MS);
    if is_explained && !readings.is_empty() {
        return;
    }
    let lead = if is_explained {
        known
    } else {
        known.max(least).min(most)
    };
    readings.push(ClockReading {
        ts: before.0,
        wall_ms: before.physical_ms().saturating_sub_signed(lead),
    });
    if readings.len() > READINGS_MAX {
        let step =
            |number: &usize| lead_ms(&readings[*number]).abs_diff(lead_ms(&readings[number - 1]));
        readings.remove((1..READINGS_MAX).min_by_key(step).unwrap_or(1));
    }
}

impl Clock {
    pub fn of<'a>(backups: impl IntoIterator<Item = &'a Backup>) -> Self {
        let mut readings = Vec::new();
        for backup in backups {
            // Format 1 has no readings, and its times were shown as those of its timestamps.
            let ts = backup.ts;
            let wall_ms = Ts(backup.ts).physical_ms();
            readings.extend(
                backup
                    .clock
                    .is_empty()
                    .then_some(ClockReading { ts, wall_ms }),
            );
            readings.extend(&backup.clock);
        }
        readings.sort_by_key(|reading| reading.ts);
        readings.dedup_by_key(|reading| lead_ms(reading));
        Self(readings)
    }

    /// Returns the wall time at which a timestamp was issued.
    pub fn wall_ms(&self, ts: Ts) -> u64 {
        let number = self.0.partition_point(|reading| Ts(reading.ts) <= ts);
        let lead = self.0.get(number.saturating_sub(1)).map_or(0, lead_ms);
        ts.physical_ms().saturating_sub_signed(lead)
    }

    /// Returns the timestamps at which the wall clock has shown or skipped a time, oldest first. There are
    /// several if it was set back.
    pub fn timestamps(&self, wall_ms: u64) -> Vec<Ts> {
        let mut found = Vec::new();
        // Whether the wall clock is still before the time when a reading begins to hold.
        let mut is_ahead = true;
        for (number, reading) in self.0.iter().enumerate() {
            let ts = Ts::first_of_ms(wall_ms.saturating_add_signed(lead_ms(reading)));
            let start = if number == 0 {
                Ts::ZERO
            } else {
                Ts(reading.ts)
            };
            let has_ended = self.0.get(number + 1).is_some_and(|next| Ts(next.ts) <= ts);
            if !has_ended && (is_ahead || start.physical_ms() <= ts.physical_ms()) {
                found.push(ts.max(start));
            }
            is_ahead = has_ended;
        }
        found.extend(self.0.is_empty().then(|| Ts::first_of_ms(wall_ms)));
        found.dedup_by(|later, first| later.since(*first).max(first.since(*later)) < STEP_MIN);
        found
    }

    /// Describes a timestamp by its wall time in UTC.
    pub fn describe(&self, ts: Ts) -> String {
        format!("{} (timestamp {ts})", utc(self.wall_ms(ts)))
    }
}

/// Formats a time in RFC 3339, with milliseconds.
pub fn utc(wall_ms: u64) -> String {
    let time = i64::try_from(wall_ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", time.unwrap_or(jiff::Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes pairs of a timestamp's and the wall clock's seconds.
    fn clock(observed: &[(u64, u64)]) -> Clock {
        let mut backup = Backup::default();
        for (ts_s, wall_s) in observed {
            let ts = Ts::first_of_ms(ts_s * 1000);
            observe(&mut backup.clock, ts, ts.next(), wall_s * 1000);
        }
        Clock::of(&[backup])
    }

    fn seconds(clock: &Clock, wall_s: u64) -> Vec<u64> {
        let found = clock.timestamps(wall_s * 1000).into_iter();
        found.map(|ts| ts.physical_ms() / 1000).collect()
    }

    #[test]
    fn a_time_that_the_clock_has_shown_twice_has_two_timestamps() {
        let clock = clock(&[(100, 100), (110, 110), (120, 60), (130, 70)]);
        assert_eq!(clock.0.len(), 2);
        assert_eq!(
            [50, 90, 125].map(|at| seconds(&clock, at)),
            [vec![50], vec![90, 150], vec![185]]
        );
        assert_eq!(
            [110, 150].map(|at| clock.wall_ms(Ts::first_of_ms(at * 1000))),
            [110_000, 90_000]
        );
    }

    #[test]
    fn a_time_that_the_clock_has_skipped_has_the_timestamp_of_the_jump() {
        let clock = clock(&[(100, 100), (110, 500), (120, 510)]);
        assert_eq!(
            [105, 300, 505].map(|at| seconds(&clock, at)),
            [[105], [110], [115]]
        );
    }

    #[test]
    fn a_long_slew_has_a_bounded_number_of_readings_and_no_ambiguous_time() {
        let clock = clock(&Vec::from_iter(
            (0..1000).map(|step| (5000 + 9 * step, 4000 + 10 * step)),
        ));
        assert_eq!(clock.0.len(), READINGS_MAX);
        for step in 0..1000 {
            let found = seconds(&clock, 4000 + 10 * step);
            assert!(
                found.len() == 1 && found[0].abs_diff(5000 + 9 * step) <= 8,
                "{step}: {found:?}"
            );
        }
    }
}
