//! Notices that the cluster's total load has changed.
//!
//! When clients start or stop, the regions report it over a few seconds. Meanwhile the first ones look like a hot spot,
//! so load is balanced only once the total has been steady for [`SETTLING_TIME`].

use crate::schedule::score::Distribution;
use std::time::Duration;
use yadkv_proto::time::Moment;

/// The length of a leader's reporting window.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// The fraction by which the total may differ from the last one that counted as a change.
const DRIFT_MAX: f64 = 0.2;

#[derive(Default)]
pub(super) struct LoadTrend {
    /// A store's share of the load at the last change.
    share: f64,
    settles_at: Moment,
}

impl LoadTrend {
    pub(super) fn observe(&mut self, load: &Distribution, now: Moment) {
        let share = load.share();
        if (share - self.share).abs() > DRIFT_MAX * share.max(self.share) {
            self.share = share;
            self.settles_at = now.after(SETTLING_TIME);
        }
    }

    pub(super) fn is_changing(&self, now: Moment) -> bool {
        now < self.settles_at
    }
}
