//! The clock from which a store's leaders stamp their commands, without waiting for PD.
//!
//! The **floor** is the highest timestamp that the store has been asked to close or has received
//! with a vote. Every stamp is above it, which is all that safety needs. Beyond that, stamps follow
//! an estimate of PD's time, so that they order the writes of different regions approximately.
//!
//! The floor must survive a restart. The store therefore keeps a durable bound ahead of it, and
//! takes part in a round only below that bound.
//!
//! This example counts timestamps in seconds. Stamps are above the larger of the first two columns:
//!
//! | event | `floor` | `restored` | `latest_round` | `bound` |
//! |---|---|---|---|---|
//! | PD issues 100, and the store syncs a bound | 100 | 0 | 100 | 103 |
//! | it confirms another store's round for 101 | 101 | 0 | 101 | 103 |
//! | it is asked for 104, and does not confirm | 104 | 0 | 104 | 103 |
//! | it crashes and restarts | 0 | 103 | 0 | 103 |
//! | PD issues 105, and the store syncs a bound | 105 | 0 | 105 | 108 |
//!
//! After the restart the store has forgotten that it confirmed 101, but knows that it confirmed nothing
//! above 103.

use crate::planted::{self, Planted};
use arc_swap::ArcSwap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use yadkv_consensus::{LogStore, OpenError};
use yadkv_engine::Durability;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::{AtomicTs, Ts};

/// The distance by which a new bound leads PD's time. Stamps can lead by as much after a restart,
/// and a smaller distance needs more syncs.
pub const LEAD_MAX: Duration = Duration::from_secs(3);
/// The number of PD timestamps that are remembered per `region.stale_max`.
const SAMPLES: u32 = 16;

#[derive(Debug, Default)]
pub struct StampClock {
    floor: AtomicTs,
    /// The previous process's bound, which counts as the floor until PD has issued a timestamp.
    restored: AtomicTs,
    /// The highest timestamp of any round. The bound follows this instead of the floor, or the leads
    /// of restarted stores would add up.
    latest_round: AtomicTs,
    bound: AtomicTs,
    writing: Mutex<()>,
    /// PD's estimated time when the monotonic clock was zero, or 0.
    offset: AtomicTs,
    /// Recent timestamps, oldest first.
    samples: ArcSwap<Vec<TsoSample>>,
}

/// A timestamp that PD has issued between two local times.
#[derive(Clone, Copy, Debug)]
pub struct TsoSample {
    pub ts: Ts,
    pub asked: Moment,
    pub received: Moment,
}

impl StampClock {
    /// Loads the bound, before any peer can vote.
    pub fn restore(&self, log: &LogStore) -> Result<(), OpenError> {
        let bound = Ts(log.floor()?);
        self.bound.store(bound, SeqCst);
        self.restored.store(bound, SeqCst);
        Ok(())
    }

    /// Returns the floor, which is 0 until every store of the cluster understands stamps.
    pub fn floor(&self) -> Ts {
        // `observe` raises the floor before it clears `restored`. Loading in the opposite order sees at least
        // one of them.
        self.restored.load(SeqCst).max(self.floor.load(SeqCst))
    }

    /// Returns the newest timestamp that PD is known to have issued. Unlike the floor, it never leads PD's time.
    pub fn last_issued(&self) -> Ts {
        self.latest_round.load(SeqCst)
    }

    pub fn raise_floor(&self, ts: Ts) {
        self.floor.fetch_max(ts, SeqCst);
    }

    /// Returns the stamp for a new entry, or 0 while there is no floor.
    pub fn stamp(&self, now: Moment) -> Ts {
        match self.floor() {
            // This store has neither joined a round nor got a vote from one that has, so it has no promise to keep.
            // Some store may still be too old to apply stamps.
            Ts::ZERO => Ts::ZERO,
            floor => floor
                .next()
                .max(self.offset.load(SeqCst).after(now.since(Moment(0)))),
        }
    }

    /// Raises the floor to a round's timestamp, and returns whether it would survive a restart.
    pub fn join_round(&self, ts: Ts) -> bool {
        self.raise_floor(ts);
        // A round beyond the bound is recorded too. That makes the store sync a higher bound, so that it can
        // confirm a later round.
        self.latest_round.fetch_max(ts, SeqCst);
        ts <= self.bound.load(SeqCst)
    }

    /// Records a fresh timestamp from PD.
    pub fn observe(&self, sample: TsoSample, stale_max: Duration) {
        let TsoSample {
            ts,
            asked,
            received,
        } = sample;
        self.join_round(ts);
        // PD has issued this timestamp after all that the previous process can have confirmed, so it replaces
        // the restored bound.
        self.restored.store(Ts::ZERO, SeqCst);
        // Counting from the response makes the estimate lag PD rather than lead it.
        self.offset
            .store(ts.before(received.since(Moment(0))), SeqCst);
        let samples = self.samples.load();
        if samples
            .last()
            .is_none_or(|old| asked.since(old.asked) >= stale_max / SAMPLES)
        {
            let recent = samples
                .iter()
                .copied()
                .filter(|old| asked.since(old.asked) <= stale_max);
            self.samples
                .store(recent.chain([sample]).collect::<Vec<_>>().into());
        }
    }

    /// Returns the lowest timestamp that is known to have been issued within the last `age`. This does
    /// not depend on PD's clock.
    pub fn issued_within(&self, age: Duration, now: Moment) -> Option<Ts> {
        let samples = self.samples.load();
        samples
            .iter()
            // PD may have issued the timestamp at any time after the request, so only that time bounds its age.
            .find(|sample| now.since(sample.asked) <= age)
            .map(|sample| sample.ts)
    }

    /// Returns whether the rounds are approaching the bound.
    pub fn needs_bound(&self) -> bool {
        let latest = self.latest_round.load(SeqCst);
        latest != Ts::ZERO && self.bound.load(SeqCst) < latest.after(LEAD_MAX / 2)
    }

    /// Syncs a new bound if one is needed.
    pub fn raise_bound(&self, log: &LogStore) -> yadkv_engine::Result<()> {
        // Without the lock, a lower bound could reach the disk after a higher one that already permits
        // confirmations.
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        if self.needs_bound() {
            let bound = self.latest_round.load(SeqCst).after(LEAD_MAX);
            assert!(
                bound > self.bound.load(SeqCst),
                "the durable bound only rises"
            );
            let durability = if planted::is(Planted::FloorNotSynced) {
                Durability::Buffered
            } else {
                Durability::Synced
            };
            // The bound is published only once it is durable, because it permits confirmations.
            log.set_floor(bound.0, durability)?;
            self.bound.store(bound, SeqCst);
        }
        Ok(())
    }
}
