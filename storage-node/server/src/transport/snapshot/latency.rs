//! Decides whether foreground work has become slow, from successive readings of its latency histogram.
//!
//! The baseline is the distribution of the recent intervals that snapshots did not disturb. An interval is slow if more
//! than a hundredth of its work took over [`SLOW`] times the baseline's p99.

use crate::metrics::activity::p99;

const SLOW: f64 = 1.5;
/// An interval with less work than this is idle.
const WORK_MIN: f64 = 5.0;
/// The work that a baseline needs, so that its p99 is not a single outlier.
const BASELINE_MIN: f64 = 200.0;
/// The weight that the baseline keeps with each interval that is added, which makes it cover about a hundred.
const KEPT: f64 = 0.99;

/// The upper bound of each bucket in seconds, and the work up to it. The last bound is infinite.
type Buckets = Vec<(f64, f64)>;

#[derive(Default)]
pub(super) struct LatencyWatch {
    previous: Buckets,
    baseline: Buckets,
}

impl LatencyWatch {
    /// Ends an interval with the histogram's totals, and returns whether it was slow. Without a baseline every busy
    /// interval is, so that the caller backs off until there is one.
    pub(super) fn is_slow(&mut self, totals: &[(f64, u64)], is_undisturbed: bool) -> bool {
        let totals =
            Buckets::from_iter(totals.iter().map(|(bound, count)| (*bound, *count as f64)));
        if self.previous.is_empty() {
            self.baseline = totals.iter().map(|(bound, _)| (*bound, 0.0)).collect();
            self.previous.clone_from(&self.baseline);
        }
        let pairs = totals.iter().zip(&self.previous);
        let interval = Buckets::from_iter(pairs.map(|(new, old)| (new.0, new.1 - old.1)));
        self.previous = totals;
        if work(&interval) < WORK_MIN {
            return false;
        }
        let usual = p99(&self.baseline).filter(|_| work(&self.baseline) >= BASELINE_MIN);
        if is_undisturbed {
            for (old, new) in self.baseline.iter_mut().zip(&interval) {
                old.1 = old.1 * KEPT + new.1;
            }
        }
        // One outlier is no evidence, however little other work there was.
        let tolerated = (work(&interval) / 100.0).max(1.0);
        usual.is_none_or(|usual| work_above(&interval, SLOW * usual) > tolerated)
    }
}

fn work(buckets: &Buckets) -> f64 {
    buckets.last().map_or(0.0, |(_, count)| *count)
}

/// Returns the work that took longer than `seconds`, interpolated within its bucket.
fn work_above(buckets: &Buckets, seconds: f64) -> f64 {
    let (mut lower, mut below) = (0.0, 0.0);
    for &(bound, count) in buckets {
        if bound >= seconds {
            return work(buckets) - below - (count - below) * (seconds - lower) / (bound - lower);
        }
        (lower, below) = (bound, count);
    }
    0.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_is_compared_with_that_of_undisturbed_intervals() {
        let mut watch = LatencyWatch::default();
        let mut totals = [1.0, 2.0, 4.0, f64::INFINITY].map(|bound| (bound, 0));
        let mut is_slow = |fast: u64, slow: u64, is_undisturbed| {
            for (bound, count) in &mut totals {
                *count += if *bound < 4.0 { fast } else { fast + slow };
            }
            watch.is_slow(&totals, is_undisturbed)
        };
        assert!(!is_slow(0, 4, false), "the store is idle");
        assert!(is_slow(1000, 0, false), "there is no baseline");
        is_slow(1000, 0, true);
        assert!(!is_slow(1000, 10, false));
        assert!(!is_slow(10, 1, false));
        // The baseline ignores what snapshots cause, however long it lasts.
        assert!((0..1000).all(|_| is_slow(1000, 20, false)));
        // A workload that has become slower by itself is the new baseline.
        assert!(!(0..1000).all(|_| is_slow(1000, 20, true)));
    }
}
