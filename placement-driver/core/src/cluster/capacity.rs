//! A store's capacity, which is its weight in data balancing.
//!
//! The capacity is the store's free plus used bytes. Other users of the disk change that sum all the time, so
//! PD rounds it to a coarse step, and keeps the step until the sum is well inside another. Rounding alone would
//! put equal disks near a boundary on different steps for good. Stores of about the same size therefore
//! follow whichever of them was rounded last:
//!
//! ```text
//! heartbeat of    measured    capacity
//! store 1         72.0 GiB    80.6 GiB    rounded up
//! store 2         71.7 GiB    64.0 GiB    rounded down
//! store 1         72.0 GiB    64.0 GiB    follows store 2
//! ```

use yadkv_proto::pdpb::StoreStats;
use yadkv_proto::time::Moment;

/// The number of steps per doubling, which makes them 26 % apart.
const STEPS_PER_DOUBLING: f64 = 3.0;
/// A store keeps its step until its size is this many steps away.
const DRIFT_MAX: f64 = 0.75;
/// Sizes that are closer than this many steps, or about 5 %, count as equal.
const EQUAL_WITHIN: f64 = 0.2;

/// The result of a rounding. A later one compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rounding {
    at: Moment,
    step: u8,
}

#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// The size in the last heartbeat, in steps.
    measured: f64,
    rounding: Rounding,
}

impl Capacity {
    /// Returns a store's capacity after a heartbeat, given its `previous` one and those of all stores.
    pub(super) fn new(
        stats: &StoreStats,
        previous: Option<Self>,
        all: impl Iterator<Item = Self>,
        now: Moment,
    ) -> Self {
        let bytes = stats.available.saturating_add(stats.used_size).max(1);
        let measured = (bytes as f64).log2() * STEPS_PER_DOUBLING;
        let fits = |rounding: &Rounding| (f64::from(rounding.step) - measured).abs() < DRIFT_MAX;
        let kept = previous.map(|previous| previous.rounding).filter(fits);
        let own = kept.unwrap_or(Rounding {
            at: now,
            step: measured.round() as u8,
        });
        // Following keeps the time of the rounding, so two stores cannot take turns in following each other.
        let rounding = all
            .filter(|other| (other.measured - measured).abs() < EQUAL_WITHIN)
            .map(|other| other.rounding)
            .filter(fits)
            .fold(own, Rounding::max);
        Self { measured, rounding }
    }

    pub fn bytes(self) -> f64 {
        (f64::from(self.rounding.step) / STEPS_PER_DOUBLING).exp2()
    }
}
