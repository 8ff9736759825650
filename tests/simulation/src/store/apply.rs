//! The simulated apply thread, which applies the committed entries of many regions in one write,
//! like the real server.
//!
//! Each batch takes three events. `ApplyPrepare` builds it. `ApplyWritten` writes it to the data
//! engine, synced only if a region changed. `ApplyFinished` publishes the region clocks, sends the
//! responses and notifies the workers.

use super::{Running, StoreHost};
use crate::check::invariants::Invariants;
use crate::event::StoreEvent;
use crate::event_log::LoggedEvent;
use crate::planted::{self, Planted};
use crate::scheduler::Shared;
use std::time::Duration;
use yadkv_engine::LogEngine;
use yadkv_proto::id::{Index, RegionId};
use yadkv_storage_core::raftstore::apply::queue::{ApplyTask, Barrier, Next};
use yadkv_storage_core::raftstore::apply::{ApplyBatch, Change, Progress};

/// The state of the apply thread.
pub enum State {
    /// Nothing to apply.
    Idle,
    /// The thread is about to poll its queue.
    Scheduled,
    /// The batch is being written.
    Writing(Box<ApplyBatch>),
    /// The batch is written, but its results are not published yet.
    Written(Box<ApplyBatch>),
}

impl StoreHost {
    pub(super) fn submit_to_apply(
        &mut self,
        scheduler: &Shared,
        tasks: Vec<ApplyTask>,
        orders: Vec<Barrier>,
    ) {
        let Some(running) = self.running() else {
            return;
        };
        running.apply_queue.add(tasks);
        for order in orders {
            running.apply_queue.push_barrier(order);
        }
        if !running.apply_queue.is_empty() && matches!(running.apply, State::Idle) {
            running.apply = State::Scheduled;
            self.apply_soon(scheduler, StoreEvent::ApplyPrepare);
        }
    }

    fn apply_soon(&self, scheduler: &Shared, event: StoreEvent) {
        let mut scheduler = scheduler.lock();
        // Apply sometimes falls behind, which reads must tolerate.
        let slow = scheduler.slow_data.contains(&self.machine());
        let delay = match scheduler.rngs.machine(self.machine()).below(1000) {
            0..100 if slow => scheduler.rngs.machine(self.machine()).millis(500, 2500),
            0..5 => scheduler.rngs.machine(self.machine()).millis(20, 400),
            _ => scheduler.rngs.machine(self.machine()).micros(10, 150),
        };
        let stalled = scheduler.stalled_apply.get(&self.machine()).copied();
        let stalled = stalled.unwrap_or_default().saturating_sub(scheduler.now);
        let delay = delay + Duration::from_nanos(stalled);
        self.later(&mut scheduler, delay, event);
    }

    pub(super) fn prepare(&mut self, scheduler: &Shared, invariants: &mut Invariants) {
        let Some(running) = self.running() else {
            return;
        };
        let bytes_max = running.dispatcher.config.apply_bytes;
        let mut resumed = std::mem::take(&mut running.continues);
        let mut tasks = Vec::new();
        // Work that was waiting for the previous write runs before anything else in the queue.
        while !resumed {
            match running.apply_queue.next(bytes_max) {
                Some(Next::Apply(taken)) => {
                    tasks = taken;
                    break;
                }
                Some(Next::Barrier(Barrier::Lifecycle(order))) => {
                    running.applier.suspend(order.region());
                    running.lifecycle.add(order);
                    self.step_soon(scheduler);
                    return self.prepare(scheduler, invariants);
                }
                Some(Next::Barrier(Barrier::Forget(region))) => running.applier.forget(region),
                Some(Next::Barrier(Barrier::Resume(region))) => {
                    resumed |= running.applier.resume(region);
                }
                None => break,
            }
        }
        if tasks.is_empty() && !resumed {
            running.apply = State::Idle;
            return;
        }
        running.check_entries(scheduler, invariants, &tasks);
        match running.applier.prepare(tasks) {
            Ok(mut prepared) => {
                let rest = std::mem::take(&mut prepared.remaining);
                running.apply_queue.requeue(rest);
                if let Err(violation) = invariants.atomicity.applying(&prepared.batch) {
                    scheduler.lock().violated(violation);
                }
                running.apply = State::Writing(Box::new(prepared));
            }
            Err(error) => return scheduler.lock().violated(format!("apply fails: {error}")),
        }
        self.apply_soon(scheduler, StoreEvent::ApplyWritten);
    }

    pub(super) fn write_data(&mut self, scheduler: &Shared) {
        let disk = self.kv.clone();
        let Some(running) = self.running() else {
            return;
        };
        let State::Writing(mut prepared) = std::mem::replace(&mut running.apply, State::Idle)
        else {
            return;
        };
        let batch = std::mem::take(&mut prepared.batch);
        let written = if planted::is(Planted::WritePastRows) {
            disk.write(batch, prepared.durability)
        } else {
            running.rows.write(batch, prepared.durability)
        };
        written.expect("no engine error is injected");
        running.apply = State::Written(prepared);
        self.apply_soon(scheduler, StoreEvent::ApplyFinished);
    }

    pub(super) fn finish(&mut self, scheduler: &Shared) {
        let Some(running) = self.running() else {
            return;
        };
        let State::Written(prepared) = std::mem::replace(&mut running.apply, State::Idle) else {
            return;
        };
        running.continues |= running.applier.on_batch_written();
        let more = running.continues || !running.apply_queue.is_empty();
        if more {
            running.apply = State::Scheduled;
        }
        let applied = prepared.finish();
        note_changes(scheduler, &applied);
        self.applied(scheduler, applied);
        if more {
            self.apply_soon(scheduler, StoreEvent::ApplyPrepare);
        }
    }
}

impl Running {
    /// Checks the tasks' entries, including those that were left in the log.
    fn check_entries(&self, scheduler: &Shared, invariants: &mut Invariants, tasks: &[ApplyTask]) {
        for task in tasks {
            invariants.applying(scheduler, self.store, task.region, &task.entries);
            let mut peers = self
                .workers
                .iter()
                .filter_map(|host| host.worker.peer(task.region));
            let known = peers.next().map(|peer| peer.applied().index.next());
            let held = task.entries.last().map(|entry| Index(entry.index + 1));
            let mut next = held.or(known).unwrap_or(task.last.next());
            // Apply itself reports an unreadable entry.
            while next <= task.last
                && let Ok(entries) = self.log.entries(task.region, next, task.last)
            {
                invariants.applying(scheduler, self.store, task.region, &entries);
                next = Index(next.0 + entries.len() as u64);
            }
        }
    }
}

/// Logs region changes and counts merges.
fn note_changes(scheduler: &Shared, applied: &[Progress]) {
    let mut scheduler = scheduler.lock();
    for change in applied.iter().flat_map(|progress| &progress.changes) {
        let region = change.region();
        let version = region.region_epoch.map_or(0, |epoch| epoch.version);
        let counted = (RegionId(region.id), version);
        let changed = LoggedEvent::changed(change, &scheduler.stores);
        scheduler.log_event(changed);
        match change {
            Change::Absorbed(_) => drop(scheduler.merged.insert(counted)),
            Change::MergeRolledBack(_) => drop(scheduler.rolled_back.insert(counted)),
            _ => {}
        }
    }
}
