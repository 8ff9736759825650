//! The simulated apply threads, each of which applies the committed entries of its regions in
//! batches, like the real server.
//!
//! Each batch takes three events. `ApplyPrepare` builds it, and `ApplyWritten` writes it to the
//! engine. `ApplyFinished` publishes the region clocks, sends the responses and notifies the
//! workers. The events of different threads interleave, except around a merge.

use super::{Running, StoreHost};
use crate::model::event::StoreEvent;
use crate::model::event_log::LoggedEvent;
use crate::model::observer::Observer;
use crate::model::scheduler::Shared;
use std::time::Duration;
use yadkv_engine::{Durability, LogEngine};
use yadkv_planted::{self as planted, Planted};
use yadkv_proto::id::{Index, RegionId};
use yadkv_storage_core::raftstore::apply::queue::{ApplyQueue, ApplyTask, Barrier, Next};
use yadkv_storage_core::raftstore::apply::{Applier, ApplyBatch, Change, Progress};
use yadkv_storage_core::raftstore::shard::Shard;
use yadkv_storage_core::raftstore::worker;

/// An apply thread and its queue.
pub(super) struct ApplyHost {
    applier: Applier,
    queue: ApplyQueue,
    state: State,
    /// True if the thread has work left without new tasks.
    continues: bool,
    /// True if its batch in progress includes the other shards.
    holds_all: bool,
}

impl ApplyHost {
    pub(super) fn pool(parts: &worker::Shared, of: u64) -> Vec<Self> {
        let budget = ApplyQueue::new(parts.config.apply_queue_bytes);
        let thread = |number| Self {
            applier: Applier::new(
                Shard { number, of },
                parts.kv.clone(),
                parts.log.clone(),
                parts.store_state.clone(),
                parts.config.apply_bytes,
            ),
            queue: budget.sibling(),
            state: State::Idle,
            continues: false,
            holds_all: false,
        };
        (0..of).map(thread).collect()
    }

    fn wants_all(&self) -> bool {
        self.continues && self.applier.needs_all_shards()
    }

    fn has_batch(&self) -> bool {
        matches!(self.state, State::Writing(_) | State::Written(_))
    }
}

enum State {
    /// The thread has nothing to apply, or waits for another one's batch.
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
        barriers: impl Iterator<Item = Barrier>,
    ) {
        let Some(running) = self.running() else {
            return;
        };
        for task in tasks {
            let owner = running.apply_owner(task.region);
            running.apply[owner].queue.add([task]);
        }
        for barrier in barriers {
            let owner = running.apply_owner(barrier.region());
            running.apply[owner].queue.push_barrier(barrier);
        }
        self.wake_apply(scheduler);
    }

    /// Schedules the idle threads that can make progress.
    pub(super) fn wake_apply(&mut self, scheduler: &Shared) {
        while let Some(running) = self.running()
            && let Some(number) = (0..running.apply.len()).find(|number| running.can_wake(*number))
        {
            running.apply[number].state = State::Scheduled;
            self.apply_soon(scheduler, StoreEvent::ApplyPrepare(number));
        }
    }

    fn apply_soon(&self, scheduler: &Shared, event: StoreEvent) {
        let mut scheduler = scheduler.lock();
        // Apply sometimes falls behind, which reads must tolerate.
        let slow = scheduler.slow_data.contains(&self.machine());
        // A stated capacity already includes such pauses.
        let pauses = scheduler.capacity.is_none();
        let delay = match scheduler.rngs.machine(self.machine()).below(1000) {
            0..100 if slow => scheduler.rngs.machine(self.machine()).millis(500, 2500),
            0..5 if pauses => scheduler.rngs.machine(self.machine()).millis(20, 400),
            _ => scheduler.rngs.machine(self.machine()).micros(10, 150),
        };
        let stalled = scheduler.stalled_apply.get(&self.machine()).copied();
        let stalled = stalled.unwrap_or_default().saturating_sub(scheduler.now);
        let delay = delay + Duration::from_nanos(stalled);
        self.later(&mut scheduler, delay, event);
    }

    pub(super) fn prepare(
        &mut self,
        scheduler: &Shared,
        number: usize,
        observer: &mut dyn Observer,
    ) {
        let tasks = self.next_tasks(scheduler, number);
        let Some(running) = self.running() else {
            return;
        };
        let Some(tasks) = tasks else {
            running.apply[number].state = State::Idle;
            return self.wake_apply(scheduler);
        };
        running.check_entries(scheduler, observer, &tasks);
        // The model needs the changes even if no client watches this store.
        if observer.wants_changes() {
            running.store_state.changes.set_active(true);
        }
        let mut threads: Vec<_> = running.apply.iter_mut().collect();
        let own = threads.remove(number);
        (own.holds_all, own.continues) = (own.wants_all(), false);
        threads.retain(|_| own.holds_all);
        let others = threads
            .into_iter()
            .map(|other| &mut other.applier)
            .collect();
        match own.applier.prepare(tasks, others) {
            Ok(mut prepared) => {
                own.queue.requeue(std::mem::take(&mut prepared.remaining));
                observer.applying_batch(scheduler, &prepared, &running.store_state.regions);
                let bytes = prepared.batch.bytes() as u64;
                own.state = State::Writing(Box::new(prepared));
                let mut scheduler = scheduler.lock();
                if let Some(capacity) = scheduler.capacity {
                    let seconds = bytes as f64 / capacity.applied_bytes_per_second as f64;
                    let delay = Duration::from_secs_f64(seconds);
                    return self.later(&mut scheduler, delay, StoreEvent::ApplyWritten(number));
                }
            }
            Err(error) => return scheduler.lock().violated(format!("apply fails: {error}")),
        }
        self.apply_soon(scheduler, StoreEvent::ApplyWritten(number));
    }

    /// Runs barriers until there is a batch to prepare, and returns its new tasks.
    fn next_tasks(&mut self, scheduler: &Shared, number: usize) -> Option<Vec<ApplyTask>> {
        loop {
            let running = self.running().filter(|running| running.may_apply(number))?;
            let own = &mut running.apply[number];
            // Work that was waiting for the previous write runs before anything else in the queue.
            if own.continues {
                return Some(Vec::new());
            }
            match own.queue.next(running.dispatcher.config.apply_bytes)? {
                Next::Apply(tasks) => return Some(tasks),
                Next::Barrier(Barrier::Lifecycle(task)) => {
                    own.applier.suspend(task.region());
                    running.lifecycle.add(task);
                    self.step_soon(scheduler);
                }
                Next::Barrier(Barrier::Forget(region)) => own.applier.forget(region),
                Next::Barrier(Barrier::Resume(region)) => {
                    own.continues = own.applier.resume(region);
                    if running.apply_owner(region) == number {
                        for other in (0..running.apply.len()).filter(|other| *other != number) {
                            running.apply[other]
                                .queue
                                .push_barrier(Barrier::Resume(region));
                        }
                    }
                }
            }
        }
    }

    pub(super) fn write_data(&mut self, scheduler: &Shared, number: usize) {
        let disk = self.kv.clone();
        let Some(running) = self.running() else {
            return;
        };
        let State::Writing(mut prepared) =
            std::mem::replace(&mut running.apply[number].state, State::Idle)
        else {
            return;
        };
        let batch = prepared.take_writes();
        let written = if planted::is(Planted::RowCacheBypassed) {
            disk.write(batch, Durability::Buffered)
        } else {
            running.rows.write(batch, Durability::Buffered)
        };
        written.expect("no engine error is injected");
        running.apply[number].state = State::Written(prepared);
        self.apply_soon(scheduler, StoreEvent::ApplyFinished(number));
    }

    pub(super) fn finish(&mut self, scheduler: &Shared, number: usize) {
        let Some(running) = self.running() else {
            return;
        };
        let State::Written(prepared) =
            std::mem::replace(&mut running.apply[number].state, State::Idle)
        else {
            return;
        };
        let own = &mut running.apply[number];
        (own.continues, own.holds_all) = (own.applier.on_batch_written(), false);
        let applied = prepared.finish();
        self.on_changes(scheduler);
        note_changes(scheduler, &applied);
        self.applied(scheduler, applied);
        self.wake_apply(scheduler);
    }
}

impl Running {
    fn apply_owner(&self, region: RegionId) -> usize {
        Shard::owner(region, self.apply.len() as u64) as usize
    }

    /// Returns whether a thread could take the locks for its next step.
    fn may_apply(&self, number: usize) -> bool {
        if self.apply[number].wants_all() {
            !self.apply.iter().any(ApplyHost::has_batch)
        } else {
            !self
                .apply
                .iter()
                .any(|other| other.holds_all || other.wants_all())
        }
    }

    fn can_wake(&self, number: usize) -> bool {
        let own = &self.apply[number];
        matches!(own.state, State::Idle)
            && (own.continues || !own.queue.is_empty())
            && self.may_apply(number)
    }

    /// Checks the tasks' entries, including those that were left in the log.
    fn check_entries(&self, scheduler: &Shared, observer: &mut dyn Observer, tasks: &[ApplyTask]) {
        for task in tasks {
            observer.applying(scheduler, self.store, task.region, &task.entries);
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
                observer.applying(scheduler, self.store, task.region, &entries);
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
