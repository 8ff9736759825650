//! Polls for corrupt SST files every second and deletes those that no replica needs, like the real
//! server.
//!
//! No fault corrupts the store's own metadata, because that would stop the node.

use super::StoreHost;
use crate::model::event::StoreEvent;
use crate::model::scheduler::{Scheduler, Shared};
use std::time::Duration;
use yadkv_engine::Engine;
use yadkv_storage_core::health::corruption::{self, Corruption};
use yadkv_storage_core::raftstore::message::{Input, StoreInput};

/// The poll interval, and the longest time between attempts to delete files.
const INTERVAL: Duration = Duration::from_secs(1);

impl StoreHost {
    /// Starts polling and deletion with independent phases.
    pub(super) fn watch_corruption(&self, scheduler: &mut Scheduler) {
        let first = scheduler.rngs.machine(self.machine()).millis(0, 1000);
        self.later(scheduler, first, StoreEvent::PollCorruption);
        self.later(scheduler, INTERVAL, StoreEvent::DeleteCorruptFiles);
    }

    /// Notifies the workers of the regions that may have corrupt data.
    pub(super) fn poll_corruption(&mut self, scheduler: &Shared) {
        self.later(&mut scheduler.lock(), INTERVAL, StoreEvent::PollCorruption);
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
        let last = std::mem::replace(&mut running.corruption, found.clone());
        let halts = !running.store_state.regions.halted().is_empty();
        if !found.files.is_empty() || found != last || halts {
            self.trace_corruption(scheduler, &found, &last);
            self.broadcast(scheduler, || {
                Input::Store(StoreInput::Corrupt(found.regions.clone()))
            });
        }
    }

    fn trace_corruption(&self, scheduler: &Shared, found: &Corruption, last: &Corruption) {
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

    pub(super) fn on_deletion_timer(&mut self, scheduler: &Shared) {
        self.later(
            &mut scheduler.lock(),
            INTERVAL,
            StoreEvent::DeleteCorruptFiles,
        );
        self.delete_corrupt_files(scheduler);
    }

    /// Deletes corrupt files, unless a snapshot installation or peer destruction is in progress.
    pub(super) fn delete_corrupt_files(&mut self, scheduler: &Shared) {
        let Some(running) = self.running() else {
            return;
        };
        let kv = running.rows.clone();
        if running.lifecycle.is_moving() || kv.corrupt_files().is_ok_and(|files| files.is_empty()) {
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
