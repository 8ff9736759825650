//! Rotation: closes the active segment durably and continues in a spare one.
//!
//! The state lock is released during all disk I/O, so reads, statistics and syncs of earlier
//! records continue. Only appends wait.

use super::record::{Draft, Kind};
use super::segment::Segment;
use super::{Shared, State};
use crate::Result;
use parking_lot::MutexGuard;
use std::io;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Shared {
    /// Waits until the active segment accepts a record of `bytes`. Other threads may change the
    /// state meanwhile.
    pub(super) fn make_room(&self, state: &mut MutexGuard<'_, State>, bytes: usize) -> Result<()> {
        loop {
            if state.healthy()?.rotating {
                self.spare_ready.wait(state);
            } else if !state
                .current()
                .is_full(bytes as u64, self.options.segment_bytes)
            {
                return Ok(());
            } else if !state.spares.is_empty() {
                self.rotate(state, Segment::sync)?;
            } else if state.preparing {
                self.stop_filling.store(true, Ordering::Relaxed);
                self.spare_ready.wait(state);
            } else {
                self.add_spare(state, |number| self.create(number, |_| false))?;
            }
        }
    }

    /// Switches to the first spare segment, which must exist.
    pub(super) fn rotate(
        &self,
        state: &mut MutexGuard<'_, State>,
        sync: impl FnOnce(&Segment) -> io::Result<()>,
    ) -> Result<()> {
        let last = state.current().clone();
        let next = state.spares[0].clone();
        self.write(state, Kind::End, Draft::empty())?;
        state.rotating = true;
        let handles = MutexGuard::unlocked(state, || sync(&last).and_then(|()| next.handles()));
        state.rotating = false;
        self.spare_ready.notify_all();
        state.handles = handles.map_err(|error| self.poison(state, &error))?;
        self.group_commit.advance_durable(state.healthy()?.sequence);
        state.spares.pop_front();
        state.segments.push_back(next);
        self.wake.notify_one();
        Ok(())
    }

    /// Calls `make` to prepare the segment with the next number. A writer that needs it meanwhile
    /// waits.
    pub(super) fn add_spare(
        &self,
        state: &mut MutexGuard<'_, State>,
        make: impl FnOnce(NonZeroU32) -> io::Result<Arc<Segment>>,
    ) -> Result<()> {
        while state.healthy()?.preparing {
            self.spare_ready.wait(state);
        }
        state.preparing = true;
        self.stop_filling.store(false, Ordering::Relaxed);
        let number = state.next_number();
        let made = MutexGuard::unlocked(state, || make(number));
        state.preparing = false;
        self.spare_ready.notify_all();
        let spare = made.map_err(|error| self.poison(state, &error))?;
        state.spares.push_back(spare);
        Ok(())
    }
}
