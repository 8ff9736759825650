//! Log sequences, by which stores recognise an old copy of a data directory.
//!
//! A store that comes back from a file-system snapshot has forgotten votes and acknowledged entries, and could help
//! to elect a leader that lacks them. Each store therefore keeps a counter in its Raft log engine, which it raises
//! while it writes to the log. The liveness heartbeats carry the durable value to its neighbours, which store it too,
//! and its requests carry it to PD.
//!
//! ```text
//! store 1    opened at 40 ── 41 ── 42 ── 43 ── stops      starts from last night's copy, opened at 41
//! store 2    knows 40        41    42    43               says "43", so store 1 knows that it is outdated
//! ```
//!
//! A recovery retires the replicas of an outdated or salvaged store, which may then start again. Its sequence
//! continues in the next **epoch**, above all that the others know.
//!
//! A copy that lacks only the last second of writes has the same sequence, and is not recognised here.

use crate::planted::{self, Planted};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use yadkv_consensus::LogStore;
use yadkv_proto::extensionpb::LogSequence;
use yadkv_proto::id::StoreId;
use yadkv_proto::recoverypb;

const COUNTER_BITS: u32 = 40;

/// Returns the first value of the epoch after that of `sequence`.
pub(crate) fn next_epoch(sequence: u64) -> u64 {
    (sequence | ((1 << COUNTER_BITS) - 1)).saturating_add(1)
}

#[derive(Debug, Default)]
pub struct LogSequences {
    /// True if the log has been written since the counter was last raised.
    is_written: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    own: LogSequence,
    /// One entry for each store ever heard from.
    others: BTreeMap<StoreId, LogSequence>,
    has_unsaved_others: bool,
    /// The highest of this store's values that another server has shown to be missing here.
    evidence: u64,
}

impl LogSequences {
    /// Loads the stored sequences. The store's own continues at `floor` or above.
    pub(crate) fn restore(
        &self,
        stored: recoverypb::LogSequences,
        store: StoreId,
        boot_id: u64,
        floor: u64,
    ) {
        let opened = stored.own.max(floor);
        let others = stored.others.into_iter();
        *self.state() = State {
            own: LogSequence {
                store_id: store.0,
                boot_id,
                opened,
                current: opened,
            },
            others: others.map(|one| (StoreId(one.store_id), one)).collect(),
            has_unsaved_others: false,
            evidence: 0,
        };
    }

    /// Records that the store has voted or appended entries.
    pub(crate) fn on_log_written(&self) {
        // Every round calls this, and a load leaves the cache line shared.
        if !self.is_written.load(Ordering::Relaxed) {
            self.is_written.store(true, Ordering::Relaxed);
        }
    }

    /// Returns this store's durable sequence.
    pub fn own(&self) -> LogSequence {
        self.state().own
    }

    /// Returns the newest sequence that another store has reported.
    pub fn of(&self, store: StoreId) -> Option<LogSequence> {
        self.state().others.get(&store).copied()
    }

    /// Records another store's sequence.
    pub(crate) fn observe(&self, reported: LogSequence) {
        let mut state = self.state();
        let known = state.others.entry(StoreId(reported.store_id)).or_default();
        // An old copy must not replace the known sequence, which is the evidence against it.
        if reported.follows(known) {
            *known = reported;
            state.has_unsaved_others = true;
        }
    }

    /// Records the value with which another server has shown that the directory is an old copy.
    pub(crate) fn note_evidence(&self, seen: u64) {
        let mut state = self.state();
        state.evidence = state.evidence.max(seen);
    }

    /// Returns the highest value that this store is known to have had.
    pub(crate) fn highest(&self) -> u64 {
        let state = self.state();
        state.evidence.max(state.own.current)
    }

    /// Returns whether this process has voted or appended entries.
    pub(crate) fn has_written(&self) -> bool {
        let own = self.own();
        own.current > own.opened || self.is_written.load(Ordering::Relaxed)
    }

    /// Returns whether another store has seen a state of this store that the directory lacks.
    pub fn is_outdated_by(&self, seen: &LogSequence) -> bool {
        let own = self.own();
        // Only the values of another process count, and they are compared with the value at startup. The current
        // one could overtake them while an old copy keeps writing.
        seen.store_id == own.store_id
            && seen.boot_id != own.boot_id
            && seen.current > own.opened
            && !planted::is(Planted::OutdatedStoreServes)
    }

    /// Returns whether [`Self::save`] has work. An idle store writes nothing.
    pub fn has_changed(&self) -> bool {
        self.is_written.load(Ordering::Relaxed) || self.state().has_unsaved_others
    }

    /// Raises the counter if the log has been written, and syncs all sequences. Only one thread may call this.
    pub fn save(&self, log: &LogStore) -> yadkv_engine::Result<()> {
        // The flag is cleared before the sync, so that a log write during the sync raises the counter again.
        let step = u64::from(self.is_written.swap(false, Ordering::Relaxed));
        let record = {
            let mut state = self.state();
            state.has_unsaved_others = false;
            recoverypb::LogSequences {
                own: state.own.current + step,
                others: state.others.values().copied().collect(),
            }
        };
        log.set_sequences(&record)?;
        // Others must not learn the value earlier, or a power loss would look like a rollback.
        self.state().own.current = record.own;
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use yadkv_engine::memory::Memory;

    fn open(stored: recoverypb::LogSequences, boot_id: u64, floor: u64) -> LogSequences {
        let sequences = LogSequences::default();
        sequences.restore(stored, StoreId(1), boot_id, floor);
        sequences
    }

    #[test]
    fn only_an_old_copy_is_outdated() {
        let log =
            LogStore::open(Arc::new(Memory::new(yadkv_consensus::FAMILIES.len())), 0).unwrap();
        let write = |store: &LogSequences, neighbour: &LogSequences| {
            store.on_log_written();
            store.save(&log).unwrap();
            neighbour.observe(store.own());
            log.sequences().unwrap()
        };
        let neighbour = LogSequences::default();
        let seen = || neighbour.of(StoreId(1)).unwrap();
        let first = open(Default::default(), 1, 0);
        let old = write(&first, &neighbour);
        let latest = write(&first, &neighbour);
        assert!(!first.has_changed());
        assert!(!first.is_outdated_by(&seen()));
        assert!(!open(latest, 2, 0).is_outdated_by(&seen()));

        // The evidence outlasts what the copy writes before it learns of it.
        let copy = open(old.clone(), 3, 0);
        for _ in 0..3 {
            write(&copy, &neighbour);
        }
        assert!(copy.is_outdated_by(&seen()));

        let recovered = open(old, 4, next_epoch(seen().current));
        assert!(!recovered.is_outdated_by(&seen()));
        neighbour.observe(recovered.own());
        assert_eq!(seen(), recovered.own());
    }
}
