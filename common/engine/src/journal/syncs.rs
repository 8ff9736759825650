//! Whose turn it is to sync.
//!
//! *Place*: every sync of a [`super::Journal`] passes here, but that which ends a segment.
//!
//! *Life of a turn*: somebody wants records durable → waits, if a sync under way is for them too → has a lane, if no sync is under way
//! or the last one has taken [`SYNC_GAP`] by now → syncs → frees it. On a quick disk syncs so follow each other, and each serves all
//! that came meanwhile; on a slow one nobody waits for the end of one that is of no use to him.
//!
//! *Limits*: [`SYNCS_MAX`] at once.
//!
//! *Next stop*: [`super::segment`].

use parking_lot::{Condvar, Mutex};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Syncs that may be under way at once. With three a record waits a sixth of a sync for the next one to begin, instead of half.
pub const SYNCS_MAX: usize = 3;
/// Least time between the beginnings of two that are. Less: each serves few.
pub const SYNC_GAP: Duration = Duration::from_millis(2);

/// What is durable, and what is about to be.
pub(super) struct Syncs {
    /// Records up to this sequence number.
    durable: AtomicU64,
    under_way: Mutex<UnderWay>,
    ended: Condvar,
    gap: Duration,
}

struct UnderWay {
    /// Up to which sequence number each one is for, at least.
    lanes: [Option<u64>; SYNCS_MAX],
    /// When the last one began.
    began: Instant,
}

/// Leave to sync, until it is dropped.
pub(super) struct Turn<'a> {
    syncs: &'a Syncs,
    /// Nobody else has it meanwhile.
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

    /// Records up to this sequence number are durable.
    pub(super) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Relaxed)
    }

    /// Those up to `sequence` are now.
    pub(super) fn reached(&self, sequence: u64) {
        self.durable.fetch_max(sequence, Ordering::Relaxed);
    }

    /// Waits for a turn; none if others have made the records up to `sequence` durable.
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

    /// The lane of who asks for `sequence` while `held` are under way, which end a moment later and reach `reached`; and whether he
    /// has waited for that.
    fn asks(syncs: &Syncs, held: &[u64], sequence: u64, reached: u64) -> (Option<usize>, bool) {
        let turns: Vec<_> = held.iter().map(|held| syncs.turn(*held)).collect();
        thread::scope(|scope| {
            let asking = scope.spawn(|| {
                let lane = syncs.turn(sequence).map(|turn| turn.lane);
                (lane, syncs.durable() == reached)
            });
            // Only so that who would not wait has the time to show it.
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
