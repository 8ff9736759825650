//! The apply threads, each of which writes the committed entries of its regions in batches.
//!
//! A thread holds its own [`Applier`] from preparing a batch until the results are delivered.
//! That lock is uncontended, except when a thread commits a merge and takes all of them in
//! ascending order. An apply error stops the node.

use super::{Failure, STOP_POLL};
use crate::clock;
use crate::metrics::Metrics;
use crate::pauses;
use crate::router::Router;
use crossbeam::channel::Sender;
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use yadkv_engine::pauses::HandOver;
use yadkv_engine::{Durability, Engine};
use yadkv_proto::id::RegionId;
use yadkv_storage_core::raftstore::apply::queue::{ApplyQueue, ApplyTask, Barrier, Next};
use yadkv_storage_core::raftstore::apply::{Applier, ApplyError};
use yadkv_storage_core::raftstore::shard::Shard;
use yadkv_storage_core::raftstore::snapshot::install::LifecycleTask;

/// The queues of all apply threads. Adding to them never waits for apply. Cheap to clone.
#[derive(Clone)]
pub struct ApplyQueues(Arc<[Inbox]>);

struct Inbox {
    queue: Mutex<ApplyQueue>,
    has_work: Condvar,
}

impl Inbox {
    fn push(&self, add: impl FnOnce(&mut ApplyQueue)) {
        add(&mut self.queue.lock());
        self.has_work.notify_one();
    }
}

impl ApplyQueues {
    /// Creates queues that together keep up to `bytes_max` of entries in memory.
    pub fn new(threads: usize, bytes_max: usize) -> Self {
        let budget = ApplyQueue::new(bytes_max);
        let inbox = |_| Inbox {
            queue: Mutex::new(budget.sibling()),
            has_work: Condvar::new(),
        };
        Self((0..threads).map(inbox).collect())
    }

    /// Queues the tasks and then the barriers.
    pub fn add(&self, mut tasks: Vec<ApplyTask>, barriers: impl IntoIterator<Item = Barrier>) {
        while let Some(first) = tasks.first() {
            let owner = self.owner(first.region);
            let owned = tasks.extract_if(.., |task| self.owner(task.region) == owner);
            self.0[owner].push(|queue| queue.add(owned));
        }
        for barrier in barriers {
            self.0[self.owner(barrier.region())].push(|queue| queue.push_barrier(barrier));
        }
    }

    /// Returns the number of queued regions, how many have evicted entries, and the bytes in
    /// memory.
    pub fn waiting(&self) -> (usize, usize, usize) {
        self.0
            .iter()
            .fold((0, 0, 0), |(tasks, evicted, bytes), inbox| {
                let queue = inbox.queue.lock();
                (
                    tasks + queue.len(),
                    evicted + queue.evicted(),
                    bytes + queue.bytes(),
                )
            })
    }

    fn owner(&self, region: RegionId) -> usize {
        Shard::owner(region, self.0.len() as u64) as usize
    }
}

pub struct ApplyThread {
    /// The index of this thread's applier and queue.
    pub number: usize,
    pub appliers: Arc<[Mutex<Applier>]>,
    pub queues: ApplyQueues,
    /// Approximate entry bytes per batch.
    pub bytes_max: usize,
    pub lifecycle_tasks: Sender<LifecycleTask>,
    pub kv: Arc<dyn Engine>,
    pub router: Router,
    pub metrics: Metrics,
    pub failure: Failure,
}

impl ApplyThread {
    /// Runs until the node stops and the queue is empty.
    pub fn run(self) {
        while let Some(next) = self.next() {
            let done = match next {
                Next::Apply(tasks) => self.apply(tasks),
                Next::Barrier(barrier) => self.run_barrier(barrier),
            };
            if done.is_err() {
                return;
            }
        }
    }

    fn next(&self) -> Option<Next> {
        let inbox = &self.queues.0[self.number];
        let mut queue = inbox.queue.lock();
        loop {
            match queue.next(self.bytes_max) {
                None if !self.failure.stop.is_cancelled() => {
                    inbox.has_work.wait_for(&mut queue, STOP_POLL)
                }
                next => return next,
            };
        }
    }

    fn run_barrier(&self, barrier: Barrier) -> Result<(), Stopped> {
        let applier = &self.appliers[self.number];
        match barrier {
            Barrier::Lifecycle(task) => {
                applier.lock().suspend(task.region());
                // An error means that the node is stopping.
                let _ = self.lifecycle_tasks.send(task);
            }
            Barrier::Resume(region) => {
                let has_ready_tasks = applier.lock().resume(region);
                if self.queues.owner(region) == self.number {
                    for other in (0..self.appliers.len()).filter(|other| *other != self.number) {
                        self.queues.0[other]
                            .push(|queue| queue.push_barrier(Barrier::Resume(region)));
                    }
                }
                if has_ready_tasks {
                    self.apply(Vec::new())?;
                }
            }
            Barrier::Forget(region) => applier.lock().forget(region),
        }
        Ok(())
    }

    /// Applies the tasks, and then any that were parked behind their batch.
    fn apply(&self, mut tasks: Vec<ApplyTask>) -> Result<(), Stopped> {
        let mut needs_all = false;
        loop {
            let shards = if needs_all {
                0..self.appliers.len()
            } else {
                self.number..self.number + 1
            };
            let mut held: Vec<_> = self.appliers[shards.clone()]
                .iter()
                .map(Mutex::lock)
                .collect();
            // A failed batch leaves its appliers ahead of the engine, so they must not be reused.
            if self.failure.has_failed() {
                return Err(Stopped);
            }
            let mut own = held.remove(self.number - shards.start);
            let others = held.iter_mut().map(|other| &mut **other).collect();
            if let Err(error) = self.write_batch(&mut own, others, std::mem::take(&mut tasks)) {
                self.failure.report("apply", &error);
                return Err(Stopped);
            }
            if !own.on_batch_written() {
                return Ok(());
            }
            needs_all = own.needs_all_shards();
        }
    }

    fn write_batch(
        &self,
        applier: &mut Applier,
        others: Vec<&mut Applier>,
        tasks: Vec<ApplyTask>,
    ) -> Result<(), ApplyError> {
        let timer = self.metrics.apply.seconds.start_timer();
        let mut prepared = applier.prepare(tasks, others)?;
        let remaining = std::mem::take(&mut prepared.remaining);
        self.queues.0[self.number].queue.lock().requeue(remaining);
        let entries = prepared.entries;
        prepared.on_writing(clock::moment());
        self.kv
            .write(prepared.take_writes(), Durability::Buffered)?;
        let applied = prepared.finish();
        self.metrics
            .apply
            .busy(self.number)
            .inc_by(timer.stop_and_record());
        self.metrics.apply.entries.inc_by(entries);
        for progress in &applied {
            self.metrics.apply.bytes.inc_by(progress.written.bytes);
            self.metrics.apply.keys.inc_by(progress.written.keys);
        }
        // The clients have their responses, and the workers do not know of that yet.
        pauses::at(HandOver::AfterWrite);
        self.router.applied(applied);
        Ok(())
    }
}

/// The node has failed, and the error has been reported.
struct Stopped;
