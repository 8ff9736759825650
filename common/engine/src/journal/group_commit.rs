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

pub(super) struct GroupCommit {
    /// The sequence number up to which records are durable.
    durable: AtomicU64,
    in_flight: Mutex<InFlight>,
    ended: Condvar,
    gap: Duration,
}

struct InFlight {
    /// For each fsync in flight, a sequence number that it is known to cover.
    slots: [Option<u64>; SYNCS_MAX],
    /// The start of the latest fsync.
    began: Instant,
}

/// Permission to run an fsync, released on drop.
pub(super) struct SyncPermit<'a> {
    syncs: &'a GroupCommit,
    /// The index of the sync handle reserved for this permit.
    pub(super) slot: usize,
}

impl GroupCommit {
    pub(super) fn new(durable: u64, gap: Duration) -> Self {
        Self {
            durable: AtomicU64::new(durable),
            in_flight: Mutex::new(InFlight {
                slots: [None; SYNCS_MAX],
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
    pub(super) fn advance_durable(&self, sequence: u64) {
        self.durable.fetch_max(sequence, Ordering::Relaxed);
    }

    /// Waits for a permit. Returns `None` if other threads have made `sequence` durable.
    pub(super) fn acquire(&self, sequence: u64) -> Option<SyncPermit<'_>> {
        let mut in_flight = self.in_flight.lock();
        while self.durable() < sequence {
            let furthest = in_flight.slots.iter().flatten().max().copied();
            let free = in_flight.slots.iter().position(Option::is_none);
            let Some(slot) = free.filter(|_| furthest < Some(sequence)) else {
                self.ended.wait(&mut in_flight);
                continue;
            };
            let now = Instant::now();
            let due = in_flight.began + self.gap;
            if furthest.is_none() || now >= due {
                in_flight.slots[slot] = Some(sequence);
                in_flight.began = now;
                return Some(SyncPermit { syncs: self, slot });
            }
            self.ended.wait_until(&mut in_flight, due);
        }
        None
    }
}

impl Drop for SyncPermit<'_> {
    fn drop(&mut self) {
        self.syncs.in_flight.lock().slots[self.slot] = None;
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
    fn request_permit(
        syncs: &GroupCommit,
        held: &[u64],
        sequence: u64,
        reached: u64,
    ) -> (Option<usize>, bool) {
        let turns: Vec<_> = held.iter().map(|held| syncs.acquire(*held)).collect();
        thread::scope(|scope| {
            let requester = scope.spawn(|| {
                let slot = syncs.acquire(sequence).map(|permit| permit.slot);
                (slot, syncs.durable() == reached)
            });
            // Give a request that does not block time to return.
            thread::sleep(Duration::from_millis(50));
            syncs.advance_durable(reached);
            drop(turns);
            requester.join().expect("it returns")
        })
    }

    #[test]
    fn slow_syncs_overlap_in_separate_slots() {
        let syncs = GroupCommit::new(0, SYNC_GAP);
        let turns = [1, 2, 3].map(|sequence| syncs.acquire(sequence).expect("a turn"));
        assert_eq!(turns.map(|permit| permit.slot), [0, 1, 2]);
    }

    #[test]
    fn caller_joins_a_sync_that_covers_it() {
        let syncs = GroupCommit::new(0, Duration::ZERO);
        assert_eq!(request_permit(&syncs, &[7], 7, 7), (None, true));
    }

    #[test]
    fn caller_waits_within_the_gap_or_without_a_free_slot() {
        let syncs = GroupCommit::new(0, Duration::from_secs(3600));
        assert_eq!(request_permit(&syncs, &[1], 2, 1), (Some(0), true));
        let syncs = GroupCommit::new(0, Duration::ZERO);
        assert!(matches!(
            request_permit(&syncs, &[1, 2, 3], 4, 3),
            (Some(_), true)
        ));
    }
}
