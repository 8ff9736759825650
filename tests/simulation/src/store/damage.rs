//! Looks for damaged data files every second, and takes away those that nobody needs.
//!
//! *Place*: the same as `storage-node/server/src/damage.rs`, and the end of a turn of `threads/moves.rs`.
//!
//! *Limits*: damage in the store's own records would stop the node; no fault damages those.
//!
//! *Next stop*: `yadkv_storage_core::health::corruption`.

use super::StoreHost;
use crate::scheduler::{Scheduler, Shared, StoreEvent};
use std::time::Duration;
use yadkv_engine::Engine;
use yadkv_storage_core::health::corruption::{self, Corruption};
use yadkv_storage_core::raftstore::message::Input;

/// Time between two looks, and at most between two sweeps.
const INTERVAL: Duration = Duration::from_secs(1);

impl StoreHost {
    /// Looking and sweeping begin, at moments that have nothing to do with each other.
    pub(super) fn watch_damage(&self, scheduler: &mut Scheduler) {
        let first = scheduler.places.machine(self.machine()).millis(0, 1000);
        self.later(scheduler, first, StoreEvent::LookForDamage);
        self.later(scheduler, INTERVAL, StoreEvent::Sweep);
    }

    /// Tells the workers which regions may have damaged data here.
    pub(super) fn look_for_damage(&mut self, scheduler: &Shared) {
        self.later(&mut scheduler.lock(), INTERVAL, StoreEvent::LookForDamage);
        let looked = corruption::find(&self.kv);
        let Some(running) = self.running() else {
            return;
        };
        let found = match looked {
            Ok(found) => found,
            Err(error) => {
                return scheduler
                    .lock()
                    .violated(format!("a look for damage: {error}"));
            }
        };
        let last = std::mem::replace(&mut running.damage, found.clone());
        let halts = !running.directory.halted().is_empty();
        if !found.files.is_empty() || found != last || halts {
            self.note_damage(scheduler, &found, &last);
            self.broadcast(scheduler, || Input::Corrupt(found.regions.clone()));
        }
    }

    fn note_damage(&self, scheduler: &Shared, found: &Corruption, last: &Corruption) {
        if found != last {
            let (machine, files) = (self.machine(), found.files.len());
            let mut scheduler = scheduler.lock();
            crate::note!(
                scheduler,
                "{machine}: {files} damaged files, regions {:?}",
                found.regions
            );
        }
    }

    pub(super) fn sweep_again(&mut self, scheduler: &Shared) {
        self.later(&mut scheduler.lock(), INTERVAL, StoreEvent::Sweep);
        self.sweep(scheduler);
    }

    /// Takes damaged files away, between two moves.
    pub(super) fn sweep(&mut self, scheduler: &Shared) {
        let Some(running) = self.running() else {
            return;
        };
        let kv = running.rows.clone();
        if running.moves.is_moving() || kv.damaged().is_ok_and(|files| files.is_empty()) {
            return;
        }
        match corruption::discard_files(&*kv, &[]) {
            Ok(stay) if stay.is_empty() => {}
            Ok(stay) => scheduler
                .lock()
                .violated(format!("{stay:?} cannot be swept")),
            Err(error) => scheduler.lock().violated(format!("a sweep fails: {error}")),
        }
    }
}
