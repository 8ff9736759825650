//! Paces the snapshots that a store sends and receives, so that they yield to its clients.
//!
//! An interval is slow if the disk is stalled, or if the latency of requests or of log syncs has risen
//! ([`super::latency`]). Log syncs are the foreground work of a store that only follows. A slow interval halves the
//! rate, and any other raises it towards `store.snapshot_rate`. At the floor snapshots are not the cause, so those
//! intervals join the baseline, and a workload that has changed does not hold the rate down for good.
//!
//! Repairs keep half of the setting, and other snapshots get the floor while one runs. A receiver waits only while its
//! rate is reduced, so an idle store takes data from several senders at once.

use super::latency::LatencyWatch;
use crate::clock;
use crate::config::Config;
use crate::metrics::Metrics;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use yadkv_fair::TokenBucket;
use yadkv_metrics::{buckets, gauge_value};
use yadkv_proto::time::Moment;
use yadkv_storage_core::dispatch::Dispatcher;

const INTERVAL: Duration = Duration::from_millis(500);
/// The minimum rate is the limit divided by this.
const FLOOR: u64 = 16;
/// An interval that is not slow adds the limit divided by this.
const RISE: u64 = 16;
/// The time after its last chunk for which a snapshot still costs something, mainly for its installation.
const AFTERMATH: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Send,
    Receive,
}

/// The bandwidth of one direction.
#[derive(Clone, Copy, Default)]
struct Reserved {
    repairs: Flow,
    others: Flow,
}

/// The bandwidth of one kind of snapshot.
#[derive(Clone, Copy)]
struct Flow {
    bytes: TokenBucket,
    /// The time at which its last chunk is paid for.
    busy_until: Option<Moment>,
}

impl Default for Flow {
    fn default() -> Self {
        Self {
            bytes: TokenBucket::full(0.0, 0.0),
            busy_until: None,
        }
    }
}

fn is_recent(flow: Flow, now: Moment) -> bool {
    let until = flow.busy_until;
    until.is_some_and(|until| now < until.after(AFTERMATH))
}

struct State {
    /// The current rate in bytes per second.
    rate: u64,
    /// Indexed by [`Direction`].
    reserved: [Reserved; 2],
}

/// The pace of all snapshots of a store.
pub struct Pace {
    settings: watch::Receiver<Config>,
    state: Mutex<State>,
}

impl Pace {
    pub fn new(settings: watch::Receiver<Config>) -> Self {
        let state = State {
            rate: settings.borrow().store.snapshot_rate.as_u64(),
            reserved: Default::default(),
        };
        Self {
            settings,
            state: Mutex::new(state),
        }
    }

    fn limit(&self) -> u64 {
        self.settings.borrow().store.snapshot_rate.as_u64().max(1)
    }

    /// Reserves bandwidth for a chunk, and returns the time to wait for it.
    pub(super) fn reserve(&self, direction: Direction, is_repair: bool, bytes: usize) -> Duration {
        let limit = self.limit();
        let now = clock::moment();
        let mut state = self.state.lock();
        // A lowered limit takes effect immediately.
        let rate = state.rate.min(limit);
        let is_unlimited = direction == Direction::Receive && rate == limit;
        let reserved = &mut state.reserved[direction as usize];
        let (share, flow) = if is_repair {
            let left_to_others = if is_recent(reserved.others, now) {
                floor(limit)
            } else {
                0
            };
            let share = rate.saturating_sub(left_to_others).max(limit.div_ceil(2));
            (share, &mut reserved.repairs)
        } else if is_recent(reserved.repairs, now) {
            (floor(limit), &mut reserved.others)
        } else {
            (rate, &mut reserved.others)
        };
        if is_unlimited {
            flow.busy_until = Some(now);
            return Duration::ZERO;
        }
        flow.bytes.set_rate(share as f64, 0.0, now);
        let delay = flow.bytes.reserve(bytes as f64, now);
        flow.busy_until = Some(now.after(flow.bytes.delay(now)));
        delay
    }

    /// Returns whether snapshots have been absent lately, or as slow as they get.
    fn is_harmless(&self) -> bool {
        let now = clock::moment();
        let state = self.state.lock();
        let is_floor = state.rate <= floor(self.limit());
        state.reserved.iter().all(|reserved| {
            !is_recent(reserved.repairs, now) && (is_floor || !is_recent(reserved.others, now))
        })
    }

    /// Adjusts the rate until the node stops.
    pub async fn adjust(
        self: Arc<Self>,
        metrics: Metrics,
        dispatcher: Arc<Dispatcher>,
        stop: CancellationToken,
    ) {
        let mut requests = LatencyWatch::default();
        let mut syncs = LatencyWatch::default();
        let mut keys_written = 0;
        let mut intervals = tokio::time::interval(INTERVAL);
        intervals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = intervals.tick() => {}
                () = stop.cancelled() => return,
            }
            let is_harmless = self.is_harmless();
            let has_slow_requests = requests.is_slow(&metrics.requests.data_buckets(), is_harmless);
            let has_slow_syncs = syncs.is_slow(&buckets(&metrics.raft.sync_seconds), is_harmless);
            // Moves sync the log too, and no client waits for that.
            let keys_before = std::mem::replace(&mut keys_written, metrics.apply.keys.get());
            let is_slow = has_slow_requests
                || (has_slow_syncs && keys_written > keys_before)
                || dispatcher.disk_stalls.is_stalled(clock::moment());
            let mut state = self.state.lock();
            state.rate = next_rate(state.rate, self.limit(), is_slow);
            metrics.regions.snapshot_rate.set(gauge_value(state.rate));
        }
    }
}

fn floor(limit: u64) -> u64 {
    limit.div_ceil(FLOOR)
}

fn next_rate(rate: u64, limit: u64, is_slow: bool) -> u64 {
    let next = if is_slow {
        rate.min(limit) / 2
    } else {
        rate.saturating_add(limit.div_ceil(RISE))
    };
    next.clamp(floor(limit), limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_interval_halves_the_rate_and_the_others_bring_it_back() {
        let limit = 1600;
        let (mut rate, mut seen) = (limit, Vec::new());
        for _ in 0..6 {
            rate = next_rate(rate, limit, true);
            seen.push(rate);
        }
        assert_eq!(seen, [800, 400, 200, 100, 100, 100]);
        assert_eq!(next_rate(rate, limit, false), 200);
        for _ in 0..15 {
            rate = next_rate(rate, limit, false);
        }
        assert_eq!(rate, limit);
    }

    #[test]
    fn a_new_limit_applies_in_the_next_interval() {
        assert_eq!(next_rate(1600, 160, false), 160);
        assert_eq!(next_rate(1600, 160, true), 80);
        assert_eq!(next_rate(160, 16_000, true), 1000);
    }

    #[test]
    fn repairs_keep_half_of_the_limit_and_only_a_slow_receiver_waits() {
        // Returns the hours that a reservation takes, which at the limit is one.
        let hours = |is_slow, direction, is_repair| {
            let (_settings, watch) = watch::channel(Config::default());
            let pace = Pace::new(watch);
            if is_slow {
                pace.state.lock().rate = floor(pace.limit());
            }
            pace.reserve(direction, is_repair, pace.limit() as usize * 3600);
            (pace.reserve(direction, is_repair, 1).as_secs_f64() / 3600.0).round()
        };
        for (direction, when_idle) in [(Direction::Send, 1.0), (Direction::Receive, 0.0)] {
            assert_eq!(hours(false, direction, false), when_idle);
            assert_eq!(hours(false, direction, true), when_idle);
            assert_eq!(hours(true, direction, false), 16.0);
            assert_eq!(hours(true, direction, true), 2.0);
        }
    }
}
