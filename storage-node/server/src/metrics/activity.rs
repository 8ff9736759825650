//! The recent throughput, p99 and errors of a store's data requests, for the console.
//!
//! The rates are differences between readings of the Prometheus metrics, which are taken only when the console
//! asks. The first reading therefore has no rates. Requests that are meant to wait, such as a watch's polls, are
//! left out.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;
use yadkv_proto::time::Moment;

/// The longest time that the rates cover.
const WINDOW: Duration = Duration::from_secs(30);
/// The shortest one, and the least time between two readings that are kept.
const SPACING: Duration = Duration::from_secs(1);

/// The counts since the store has started.
#[derive(Clone, Debug, Default)]
pub(super) struct Reading {
    pub(super) at: Moment,
    /// The upper bound of each latency bucket in seconds, and the requests up to it. The last is infinite.
    pub(super) buckets: Vec<(f64, u64)>,
    pub(super) errors: Vec<(&'static str, u64)>,
}

#[derive(Debug, PartialEq)]
pub struct Rates {
    pub window: Duration,
    pub requests: f64,
    /// In seconds. Absent without requests.
    pub p99: Option<f64>,
    /// The kinds of region error that have occurred, per second.
    pub errors: Vec<(&'static str, f64)>,
}

#[derive(Debug, Default)]
pub struct Activity {
    readings: Mutex<VecDeque<Reading>>,
}

impl Activity {
    /// Adds a reading, and returns the rates since the oldest one in the window.
    pub(super) fn rates(&self, now: Reading) -> Option<Rates> {
        let mut readings = self.readings.lock();
        readings.retain(|old| now.at.since(old.at) <= WINDOW);
        let oldest = readings
            .front()
            .filter(|old| now.at.since(old.at) >= SPACING);
        let rates = oldest.map(|old| now.since(old));
        if readings
            .back()
            .is_none_or(|last| now.at.since(last.at) >= SPACING)
        {
            readings.push_back(now);
        }
        rates
    }
}

impl Reading {
    fn since(&self, old: &Self) -> Rates {
        let window = self.at.since(old.at);
        let buckets = self.buckets.iter().zip(&old.buckets);
        let buckets =
            Vec::from_iter(buckets.map(|(new, old)| (new.0, new.1.saturating_sub(old.1) as f64)));
        let errors = self
            .errors
            .iter()
            .zip(&old.errors)
            .filter(|(new, old)| new.1 > old.1);
        Rates {
            window,
            requests: buckets
                .last()
                .map_or(0.0, |(_, all)| all / window.as_secs_f64()),
            p99: p99(&buckets),
            errors: errors
                .map(|(new, old)| (new.0, (new.1 - old.1) as f64 / window.as_secs_f64()))
                .collect(),
        }
    }
}

/// Interpolates within a bucket as Prometheus does, so that the console agrees with the dashboards.
pub fn p99(buckets: &[(f64, f64)]) -> Option<f64> {
    let rank = 0.99 * buckets.last().filter(|(_, all)| *all > 0.0)?.1;
    let mut lower = (0.0, 0.0);
    for &(bound, count) in buckets.iter().filter(|(bound, _)| bound.is_finite()) {
        if count >= rank {
            return Some(lower.0 + (bound - lower.0) * (rank - lower.1) / (count - lower.1));
        }
        lower = (bound, count);
    }
    Some(lower.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_only_the_window() {
        let activity = Activity::default();
        let read = |seconds, counts: [u64; 3], errors| {
            activity.rates(Reading {
                at: Moment::default().after(Duration::from_secs(seconds)),
                buckets: [1.0, 2.0, f64::INFINITY].into_iter().zip(counts).collect(),
                errors: vec![("busy", errors), ("other", 5)],
            })
        };
        assert_eq!(read(0, [1000; 3], 1), None);
        let expected = Rates {
            window: Duration::from_secs(10),
            requests: 10.0,
            p99: Some(1.5),
            errors: vec![("busy", 2.0)],
        };
        assert_eq!(read(10, [1098, 1100, 1100], 21), Some(expected));
        let p99_of = |rates: Option<Rates>| rates.map(|rates| rates.p99);
        assert_eq!(p99_of(read(35, [1098, 1100, 1100], 21)), Some(None));
        assert_eq!(p99_of(read(36, [1098, 1100, 1101], 21)), Some(Some(2.0)));
        assert_eq!(read(100, [2000; 3], 21), None);
    }
}
