//! The regions that are being watched, on this store or on a follower of one of its leaders.
//!
//! They get frequent closing rounds and, if a watch needs it, record their history. Watches repeat
//! their demand, and it lapses after [`LIFETIME`].

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Moment;

pub const LIFETIME: Duration = Duration::from_secs(2);
/// The usual time between the rounds of watched regions.
pub const INTERVAL: Duration = Duration::from_millis(100);
/// The shortest time that a watch can ask for.
pub const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The replica that serves a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServedBy {
    Local,
    Follower,
}

/// The times at which the parts of a region's demand lapse.
#[derive(Clone, Copy, Debug, Default)]
pub struct DemandExpiry {
    pub local: Moment,
    pub follower: Moment,
    pub history: Moment,
}

#[derive(Debug, Default)]
pub struct WatchDemand(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    regions: BTreeMap<RegionId, DemandExpiry>,
    /// The shortest interval of each kind of [`ServedBy`].
    intervals: [Shortest; 2],
}

#[derive(Clone, Copy, Debug, Default)]
struct Shortest {
    interval: Duration,
    until: Moment,
}

/// A watch's interest in one region.
pub struct Interest {
    pub region: RegionId,
    pub needs_history: bool,
}

impl WatchDemand {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Renews the demand for regions.
    pub fn renew(
        &self,
        server: ServedBy,
        regions: impl Iterator<Item = Interest>,
        interval: Duration,
        now: Moment,
    ) {
        let mut state = self.state();
        let until = now.after(LIFETIME);
        let shortest = &mut state.intervals[server as usize];
        // A watch with a longer interval must not keep alive the short one of a watch that has ended.
        if interval <= shortest.interval || shortest.until <= now {
            *shortest = Shortest { interval, until };
        }
        for interest in regions {
            let wanted = state.regions.entry(interest.region).or_default();
            match server {
                ServedBy::Local => wanted.local = until,
                ServedBy::Follower => wanted.follower = until,
            }
            if interest.needs_history {
                wanted.history = until;
            }
        }
    }

    /// Returns the time between rounds that one kind of server needs.
    pub fn interval(&self, server: ServedBy, now: Moment) -> Duration {
        let shortest = self.state().intervals[server as usize];
        if now < shortest.until {
            shortest.interval.clamp(INTERVAL_MIN, INTERVAL)
        } else {
            INTERVAL
        }
    }

    /// Returns the watched regions.
    pub fn regions(&self, now: Moment) -> BTreeMap<RegionId, DemandExpiry> {
        let mut state = self.state();
        state
            .regions
            .retain(|_, wanted| now < wanted.local.max(wanted.follower));
        state.regions.clone()
    }
}
