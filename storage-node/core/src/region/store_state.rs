//! The state of a whole store that its threads share. Each part synchronises itself.

use super::catch_up::CatchUp;
use super::changes::ChangeQueue;
use super::clearance::Clearance;
use super::differences::Differences;
use super::log_sequence::LogSequences;
use super::receipts::Receipts;
use super::registry::RegionRegistry;
use super::store_liveness::StoreLiveness;
use super::wall_clock::WallClock;
use crate::closed_ts::demand::WatchDemand;
use crate::closed_ts::stamp_clock::StampClock;
use arc_swap::ArcSwap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use yadkv_proto::extensionpb::LogSequence;
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::{AtomicTs, Ts};

/// The limits of the cache of [`StoreState::safe_ts`].
const SAFE_TS_RANGES: usize = 256;
const SAFE_TS_KEY_BYTES: usize = 64;
const SAFE_TS_LIFETIME: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct StoreState {
    pub regions: RegionRegistry,
    pub liveness: Arc<StoreLiveness>,
    pub clearance: Clearance,
    pub sequences: LogSequences,
    pub catch_up: CatchUp,
    pub differences: Differences,
    pub stamps: Arc<StampClock>,
    pub wall_clock: Arc<WallClock>,
    pub changes: Arc<ChangeQueue>,
    pub demand: WatchDemand,
    pub receipts: Arc<Receipts>,
    lock_floor: AtomicTs,
    safe_ts: Mutex<SafeTsCache>,
    /// The regions that still count on a peer which a recovery has retired here.
    retired: ArcSwap<imbl::OrdSet<RegionId>>,
}

#[derive(Debug, Default)]
struct SafeTsCache {
    results: Vec<SafeTs>,
    /// The floor at which all results expire.
    expiry: Ts,
}

#[derive(Debug)]
struct SafeTs {
    range: KeyRange,
    ts: Ts,
}

impl StoreState {
    /// Ends the store's clearance if another server has seen a state that its directory lacks.
    pub fn check_own_sequence(&self, seen: Option<LogSequence>) {
        if let Some(seen) = seen.filter(|seen| self.sequences.is_outdated_by(seen)) {
            self.sequences.note_evidence(seen.current);
            self.clearance.set_outdated();
        }
    }

    /// Returns the timestamp up to which transactions are too old to take locks. A client could otherwise keep
    /// adding locks just above the GC safe point, and so hold it back for ever.
    pub fn lock_floor(&self) -> Ts {
        self.lock_floor.load(Ordering::Relaxed)
    }

    /// Sets the floor that PD has reported. It falls when a client sets a GC barrier below it.
    pub fn set_lock_floor(&self, ts: Ts) {
        self.lock_floor.store(ts, Ordering::Relaxed);
    }

    /// Returns a recent [`RegionRegistry::lowest_closed_ts`], or 0. Every client-go instance polls this for its keyspace.
    pub fn safe_ts(&self, range: KeyRange) -> Ts {
        let floor = self.stamps.floor();
        let mut cache = self.safe_ts.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.expiry <= floor {
            cache.results = Vec::new();
            cache.expiry = floor.after(SAFE_TS_LIFETIME);
        }
        if let Some(known) = cache.results.iter().find(|known| known.range == range) {
            return known.ts;
        }
        let ts = self.regions.lowest_closed_ts(&range).unwrap_or(Ts::ZERO);
        if cache.results.len() < SAFE_TS_RANGES
            && range.start.len().max(range.end.len()) <= SAFE_TS_KEY_BYTES
        {
            cache.results.push(SafeTs { range, ts });
        }
        ts
    }

    /// Records that a region's leader has addressed a retired peer.
    pub(crate) fn report_retired(&self, region: RegionId) {
        self.retired.rcu(|regions| regions.update(region));
    }

    /// Returns the regions that have been reported since the last call.
    pub(crate) fn take_retired(&self) -> Vec<RegionId> {
        self.retired.swap(Arc::default()).iter().copied().collect()
    }
}
