//! The closed timestamp of a replica.
//!
//! A timestamp T is **closed** on a replica once the replica holds:
//!
//! - every write that was acknowledged before PD issued T;
//! - every raw write with a stamp up to T;
//! - a version or a lock of every transaction that can commit at or below T.
//!
//! Leaders publish [promises](ClosedAtIndex) in [rounds](crate::closed_ts::round). Each concerns one key
//! range, so a split or merge starts again at 0.
//!
//! A follower that lags gets the promises of several rounds before it can use one:
//!
//! ```text
//! event                     pending                    closed
//! has applied index 4                                  100
//! told 110 at index 6       110 at 6                   100
//! told 120 at index 8       110 at 6, 120 at 8         100
//! told 130 at index 9       110 at 6, 130 at 9         100
//! applies up to index 8     130 at 9                   110
//! ```

use crate::planted::{self, Planted};
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use yadkv_proto::id::Index;
use yadkv_proto::ts::{AtomicTs, Ts};

/// States that `ts` is closed on every replica that has applied `index`.
#[derive(Clone, Copy, Debug)]
pub struct ClosedAtIndex {
    pub ts: Ts,
    pub index: Index,
}

#[derive(Debug, Default)]
pub struct ClosedTs {
    closed: AtomicTs,
    last_stamp: AtomicTs,
    pending: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    applied: Index,
    /// The oldest and the newest promise beyond the applied index. With only the newest, a replica
    /// that always lags would never advance.
    promises: [Option<ClosedAtIndex>; 2],
}

impl ClosedTs {
    /// Returns the closed timestamp. Load it before reading the engine.
    pub fn get(&self) -> Ts {
        self.closed.load(Ordering::SeqCst)
    }

    /// Returns a timestamp up to which all raw writes are applied. Stamps rise along the log, so it
    /// advances with every command, even without PD.
    pub fn for_raw_writes(&self) -> Ts {
        self.get().max(self.last_stamp.load(Ordering::Acquire))
    }

    pub fn promise(&self, promise: ClosedAtIndex) {
        self.update(|pending| {
            // This may overwrite the newer of two pending promises. Forgetting a promise only delays the closed
            // timestamp.
            let slot = usize::from(pending.promises[0].is_some());
            pending.promises[slot] = Some(promise);
        });
    }

    /// Records the progress of apply, whose changes must already be published.
    pub fn on_applied(&self, index: Index, last_stamp: Ts) {
        self.last_stamp.store(last_stamp, Ordering::Release);
        self.update(|pending| pending.applied = index);
    }

    fn update(&self, change: impl FnOnce(&mut Pending)) {
        let pending = &mut *self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        change(pending);
        for slot in &mut pending.promises {
            // The entries up to the promised index may hold writes at or below its timestamp. Closing it earlier
            // would let a stale read or a checkpoint miss them.
            let is_due = |one: &mut ClosedAtIndex| {
                one.index <= pending.applied || planted::is(Planted::ClosedBeforeApplied)
            };
            if let Some(due) = slot.take_if(is_due) {
                // Messages can be reordered, and an in-memory lock can lower the result of a later round.
                // What was closed stays closed.
                self.closed.fetch_max(due.ts, Ordering::SeqCst);
            }
        }
        if pending.promises[0].is_none() {
            pending.promises.swap(0, 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_always_lags_still_advances() {
        let closed = ClosedTs::default();
        for index in 10..100 {
            closed.promise(ClosedAtIndex {
                ts: Ts(index),
                index: Index(index),
            });
            closed.on_applied(Index(index - 5), Ts::ZERO);
            assert!(closed.get() <= Ts(index - 5));
        }
        assert!(closed.get() >= Ts(89), "{}", closed.get());
    }
}
