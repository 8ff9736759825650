//! The timers of the store's background work, which tests of real processes would otherwise wait for.
//!
//! No lease, election or request timeout is among them, because those must agree between servers.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The time between the passes that reclaim disk space.
    pub reclaim_interval: Duration,
    /// The interval at which automatic compactions get new region clocks.
    pub filter_interval: Duration,
    /// A store that has logged next to nothing for this long flushes its memtables.
    pub flush_after: Duration,
    /// After this long, it also compacts level 0 and shrinks its Raft log files.
    pub compact_after: Duration,
    /// The time between the searches for the keys of deleted keyspaces.
    pub purge_interval: Duration,
    /// The least time for which those keys stay after the store has learned of the deletion. A continuous backup ends the
    /// keyspace's window well before that.
    pub purge_delay: Duration,
    /// Raft workers change their threads whatever the load, since a test's is too low for that.
    pub has_restless_workers: bool,
}

impl Timing {
    /// Returns the timers of this process.
    pub fn from_environment() -> Self {
        let speed = yadkv_settings::timers::speed();
        let seconds = |count| Duration::from_secs(count) / speed.get();
        Self {
            reclaim_interval: seconds(5),
            filter_interval: seconds(60),
            flush_after: seconds(20),
            compact_after: seconds(150),
            purge_interval: seconds(3),
            purge_delay: seconds(10),
            has_restless_workers: speed.get() > 1,
        }
    }
}
