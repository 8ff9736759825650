//! Polls for corrupt SST files every second and deletes those that no replica needs, like the real
//! server.
//!
//! No fault corrupts the store's own metadata, because that would stop the node.

use super::StoreHost;
use crate::event::StoreEvent;
use crate::scheduler::{Scheduler, Shared};
use std::time::Duration;
use yadkv_engine::Engine;
use yadkv_storage_core::health::corruption::{self, Corruption};
use yadkv_storage_core::raftstore::message::Input;

/// The poll interval, and the longest time between attempts to delete files.
const INTERVAL: Duration = Duration::from_secs(1);

impl StoreHost {
    /// Starts polling and deletion with independent phases.
    pub(super) fn watch_damage(&self, scheduler: &mut Scheduler) {
        let first = scheduler.places.machine(self.machine()).millis(0, 1000);
        self.later(scheduler, first, StoreEvent::LookForDamage);
        self.later(scheduler, INTERVAL, StoreEvent::Sweep);
    }

    /// Notifies the workers of the regions that may have corrupt data.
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
                    .violated(format!("polling for corruption fails: {error}"));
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
                "{machine}: {files} corrupt files, regions {:?}",
                found.regions
            );
        }
    }

    pub(super) fn sweep_again(&mut self, scheduler: &Shared) {
        self.later(&mut scheduler.lock(), INTERVAL, StoreEvent::Sweep);
        self.sweep(scheduler);
    }

    /// Deletes corrupt files, unless a snapshot installation or peer destruction is in progress.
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
                .violated(format!("{stay:?} cannot be deleted")),
            Err(error) => scheduler
                .lock()
                .violated(format!("deleting corrupt files fails: {error}")),
        }
    }
}
