//! Group commit: schedules all fsyncs of a [`super::Journal`] except the one that closes a segment.
//!
//! A caller waits if an fsync in flight already covers its records. Otherwise it starts its own, as
//! soon as none is in flight or the latest has been running for [`SYNC_GAP`].
//!
//! On a fast disk, fsyncs therefore run back to back, and each covers all records that arrived
//! during the previous one. On a slow disk, up to [`SYNCS_MAX`] overlap, so a caller need not wait
//! out an fsync that does not cover its records.

use parking_lot::{Condvar, Mutex};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The maximum number of concurrent fsyncs. With three, a record waits on average a sixth of the
/// fsync latency for the next one to start, instead of half.
pub const SYNCS_MAX: usize = 3;
/// The minimum time between the starts of overlapping fsyncs. A shorter gap would batch fewer
/// records.
pub const SYNC_GAP: Duration = Duration::from_millis(2);

pub(super) struct Syncs {
    /// The sequence number up to which records are durable.
    durable: AtomicU64,
    under_way: Mutex<UnderWay>,
    ended: Condvar,
    gap: Duration,
}

struct UnderWay {
    /// For each fsync in flight, a sequence number that it is known to cover.
    lanes: [Option<u64>; SYNCS_MAX],
    /// The start of the latest fsync.
    began: Instant,
}

/// Permission to run an fsync, released on drop.
pub(super) struct Turn<'a> {
    syncs: &'a Syncs,
    /// The index of the sync handle reserved for this permit.
    pub(super) lane: usize,
}

impl Syncs {
    pub(super) fn new(durable: u64, gap: Duration) -> Self {
        Self {
            durable: AtomicU64::new(durable),
            under_way: Mutex::new(UnderWay {
                lanes: [None; SYNCS_MAX],
                began: Instant::now(),
            }),
            ended: Condvar::new(),
            gap,
        }
    }

    /// Returns the sequence number up to which records are durable.
    pub(super) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Relaxed)
    }

    /// Records that everything up to `sequence` is durable.
    pub(super) fn reached(&self, sequence: u64) {
        self.durable.fetch_max(sequence, Ordering::Relaxed);
    }

    /// Waits for a permit. Returns `None` if other threads have made `sequence` durable.
    pub(super) fn turn(&self, sequence: u64) -> Option<Turn<'_>> {
        let mut under_way = self.under_way.lock();
        while self.durable() < sequence {
            let furthest = under_way.lanes.iter().flatten().max().copied();
            let free = under_way.lanes.iter().position(Option::is_none);
            let Some(lane) = free.filter(|_| furthest < Some(sequence)) else {
                self.ended.wait(&mut under_way);
                continue;
            };
            let (now, due) = (Instant::now(), under_way.began + self.gap);
            if furthest.is_none() || now >= due {
                under_way.lanes[lane] = Some(sequence);
                under_way.began = now;
                return Some(Turn { syncs: self, lane });
            }
            self.ended.wait_until(&mut under_way, due);
        }
        None
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.syncs.under_way.lock().lanes[self.lane] = None;
        self.syncs.ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    /// Requests a permit for `sequence` while fsyncs for `held` are in flight. They finish shortly
    /// afterwards and make `reached` durable. Returns the granted slot and whether the request
    /// waited for them.
    fn asks(syncs: &Syncs, held: &[u64], sequence: u64, reached: u64) -> (Option<usize>, bool) {
        let turns: Vec<_> = held.iter().map(|held| syncs.turn(*held)).collect();
        thread::scope(|scope| {
            let asking = scope.spawn(|| {
                let lane = syncs.turn(sequence).map(|turn| turn.lane);
                (lane, syncs.durable() == reached)
            });
            // Give a request that does not block time to return.
            thread::sleep(Duration::from_millis(50));
            syncs.reached(reached);
            drop(turns);
            asking.join().expect("it returns")
        })
    }

    #[test]
    fn on_a_slow_disk_syncs_overlap_each_in_a_lane_of_its_own() {
        let syncs = Syncs::new(0, SYNC_GAP);
        let turns = [1, 2, 3].map(|sequence| syncs.turn(sequence).expect("a turn"));
        assert_eq!(turns.map(|turn| turn.lane), [0, 1, 2]);
    }

    #[test]
    fn one_that_is_under_way_serves_who_needs_no_more() {
        let syncs = Syncs::new(0, Duration::ZERO);
        assert_eq!(asks(&syncs, &[7], 7, 7), (None, true));
    }

    #[test]
    fn who_comes_too_soon_or_finds_no_lane_waits_for_an_end() {
        let syncs = Syncs::new(0, Duration::from_secs(3600));
        assert_eq!(asks(&syncs, &[1], 2, 1), (Some(0), true));
        let syncs = Syncs::new(0, Duration::ZERO);
        assert!(matches!(asks(&syncs, &[1, 2, 3], 4, 3), (Some(_), true)));
    }
}
