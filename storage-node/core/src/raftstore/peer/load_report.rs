//! Decides when a leader reports its load, and over which interval.
//!
//! Every heartbeat carries the counts since the previous one, within one term and epoch version. Between heartbeats, the
//! leader compares each window of [`WINDOW`] with the last report. A window that differs sharply contains the change
//! itself, so the leader reports the next one:
//!
//! ```text
//! seconds      0 ──────── 2 ──────── 4 ──────── 6
//! gets/s       0          0 ── 9000 ────────────────
//! window         as before    differs    is reported
//! ```
//!
//! A new leader and a region with new boundaries report their first window, because PD still has the old load. A region
//! with little load needs no timer, so idle regions cost nothing.

use std::time::Duration;
use yadkv_proto::id::Term;
use yadkv_proto::time::Moment;
use yadkv_proto::work::{Counts, is_sharp_change};

const WINDOW: Duration = Duration::from_secs(2);
/// The load per second below which a change waits for the next heartbeat.
const RATE_MIN: f64 = 100.0;
/// The number of reports between two periodic heartbeats after which each one doubles the window. A load that keeps
/// changing thus cannot flood PD.
const PROMPT_REPORTS: u32 = 3;
const DOUBLINGS_MAX: u32 = 4;

/// The counters of a leader at one time.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    pub(super) at: Moment,
    pub(super) counts: Counts,
    pub(super) term: Term,
    pub(super) version: u64,
}

impl Reading {
    fn rate_since(&self, earlier: &Self) -> f64 {
        (self.counts - earlier.counts).work().leads() / self.at.since(earlier.at).as_secs_f64()
    }
}

/// The starts of the interval that the next heartbeat covers, and of the current window.
#[derive(Clone, Copy)]
struct Starts {
    report: Reading,
    window: Reading,
}

#[derive(Default)]
pub(super) struct LoadReport {
    starts: Option<Starts>,
    /// The load per second in the last report.
    rate: f64,
    /// True if the current window is to be reported.
    is_due: bool,
    /// The number of windows that have been reported since the last periodic heartbeat.
    reports: u32,
}

impl LoadReport {
    /// Returns the counts for a heartbeat and the time that they cover, unless that is too short.
    pub(super) fn take(&mut self, now: Reading) -> Option<(Counts, Duration)> {
        let start = self.starts.map(|starts| starts.report);
        let Some(start) = start.filter(|old| old.term == now.term && old.version == now.version)
        else {
            self.restart(now, true);
            self.reports = 0;
            return None;
        };
        let interval = now.at.since(start.at);
        if interval < WINDOW {
            return None;
        }
        self.rate = now.rate_since(&start);
        self.reports += u32::from(self.is_due);
        self.restart(now, false);
        Some((now.counts - start.counts, interval))
    }

    fn restart(&mut self, now: Reading, is_due: bool) {
        self.starts = Some(Starts {
            report: now,
            window: now,
        });
        self.is_due = is_due;
    }

    pub(super) fn on_periodic_heartbeat(&mut self) {
        self.reports = 0;
    }

    /// Ends the window if it is over. Returns whether a heartbeat must report it.
    pub(super) fn observe(&mut self, now: Reading) -> bool {
        let length = self.window_length();
        let Some(starts) = &mut self.starts else {
            return false;
        };
        if now.at.since(starts.window.at) < length {
            return false;
        }
        if self.is_due {
            return true;
        }
        let rate = now.rate_since(&starts.window);
        starts.window = now;
        if rate.max(self.rate) >= RATE_MIN && is_sharp_change(self.rate, rate) {
            self.restart(now, true);
        }
        false
    }

    /// Returns the end of the window, if it may lead to a report even without further requests.
    pub(super) fn deadline(&self) -> Option<Moment> {
        let starts = self
            .starts
            .filter(|_| self.is_due || self.rate >= RATE_MIN)?;
        Some(starts.window.at.after(self.window_length()))
    }

    fn window_length(&self) -> Duration {
        let doublings = self.reports.saturating_sub(PROMPT_REPORTS);
        WINDOW * (1 << doublings.min(DOUBLINGS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second and the rate of each report in the first minute of a leader.
    fn reports(gets_in: impl Fn(u64) -> u64) -> Vec<(u64, u64)> {
        let mut load = LoadReport::default();
        let mut reading = Reading {
            at: Moment::default(),
            counts: Counts::default(),
            term: Term(6),
            version: 1,
        };
        assert_eq!(load.take(reading), None);
        let mut reports = Vec::new();
        for second in 1..=60 {
            reading.at = reading.at.after(Duration::from_secs(1));
            reading.counts.reads += gets_in(second);
            if load.observe(reading) {
                let (counts, interval) = load.take(reading).expect("a report is due");
                reports.push((second, counts.reads / interval.as_secs()));
            }
        }
        assert_eq!(load.deadline().is_some(), gets_in(60) >= 100);
        reports
    }

    #[test]
    fn a_change_is_reported_within_seconds_and_undiluted() {
        let hot = |second| if (10..=30).contains(&second) { 9000 } else { 0 };
        assert_eq!(reports(hot), [(2, 0), (12, 9000), (34, 0)]);
    }

    #[test]
    fn steady_and_light_loads_are_reported_once() {
        assert_eq!(reports(|second| 900 + second * 4).len(), 1);
        assert_eq!(reports(|second| second / 4 % 2 * 90).len(), 1);
    }

    #[test]
    fn a_load_that_keeps_changing_is_reported_less_and_less() {
        let reports = reports(|second| [200, 20_000][second as usize / 4 % 2]);
        assert!((4..=7).contains(&reports.len()), "{reports:?}");
    }
}
