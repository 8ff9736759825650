//! The apply thread, which writes the committed entries of many regions in one batch.
//!
//! A single thread preserves each region's order. Responses follow the write, and an apply error
//! stops the node.

use super::Failure;
use crate::metrics::Metrics;
use crate::router::Router;
use crossbeam::channel::Sender;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender};
use yadkv_engine::Engine;
use yadkv_storage_core::raftstore::apply::queue::{ApplyQueue, ApplyTask, Barrier, Next};
use yadkv_storage_core::raftstore::apply::{Applier, ApplyError};
use yadkv_storage_core::raftstore::snapshot::install::LifecycleTask;

/// The workers' non-blocking handle to the apply queue. The thread ends when the last clone is
/// dropped.
#[derive(Clone)]
pub struct ApplySender {
    queue: Arc<Mutex<ApplyQueue>>,
    /// Wakes apply; one token is enough. Crossbeam's receiver would spin before each sleep.
    wake: SyncSender<()>,
}

impl ApplySender {
    /// `wake` must have a capacity of one.
    pub fn new(queue: Arc<Mutex<ApplyQueue>>, wake: SyncSender<()>) -> Self {
        Self { queue, wake }
    }

    /// Queues the tasks and then the barriers.
    pub fn add(&self, tasks: Vec<ApplyTask>, barriers: impl IntoIterator<Item = Barrier>) {
        let mut barriers = barriers.into_iter().peekable();
        if tasks.is_empty() && barriers.peek().is_none() {
            return;
        }
        {
            let mut queue = self.queue.lock();
            queue.add(tasks);
            barriers.for_each(|barrier| queue.push_barrier(barrier));
        }
        // An error means that a wake-up is already pending, or that the node is stopping.
        let _ = self.wake.try_send(());
    }

    /// Returns the number of queued regions, how many have evicted entries, and the bytes in
    /// memory.
    pub fn waiting(&self) -> (usize, usize, usize) {
        let queue = self.queue.lock();
        (queue.len(), queue.evicted(), queue.bytes())
    }
}

pub struct ApplyThread {
    pub applier: Applier,
    pub queue: Arc<Mutex<ApplyQueue>>,
    /// Closed when all workers have exited.
    pub woken: Receiver<()>,
    /// Approximate entry bytes per batch.
    pub bytes_max: usize,
    pub lifecycle_tasks: Sender<LifecycleTask>,
    pub kv: Arc<dyn Engine>,
    pub router: Router,
    pub metrics: Metrics,
    pub failure: Failure,
}

impl ApplyThread {
    /// Runs until all workers are gone.
    pub fn run(mut self) {
        if let Err(error) = self.run_until_stopped() {
            self.failure.report("apply", &error);
        }
    }

    fn run_until_stopped(&mut self) -> Result<(), ApplyError> {
        loop {
            // Yield the CPU first, unless a client is waiting for apply.
            if self.queue.lock().can_wait() {
                std::thread::yield_now();
            }
            let next = self.queue.lock().next(self.bytes_max);
            match next {
                Some(Next::Apply(tasks)) => self.apply(tasks)?,
                Some(Next::Barrier(barrier)) => self.run_barrier(barrier)?,
                None if self.woken.recv().is_ok() => {}
                None if self.queue.lock().is_empty() => return Ok(()),
                None => {}
            }
        }
    }

    fn run_barrier(&mut self, barrier: Barrier) -> Result<(), ApplyError> {
        match barrier {
            Barrier::Lifecycle(task) => {
                self.applier.suspend(task.region());
                // An error means that the node is stopping.
                let _ = self.lifecycle_tasks.send(task);
            }
            Barrier::Resume(region) => {
                if self.applier.resume(region) {
                    self.apply(Vec::new())?;
                }
            }
            Barrier::Forget(region) => self.applier.forget(region),
        }
        Ok(())
    }

    /// Applies the tasks, and then any that were parked behind their batch.
    fn apply(&mut self, tasks: Vec<ApplyTask>) -> Result<(), ApplyError> {
        self.apply_once(tasks)?;
        while self.applier.on_batch_written() {
            self.apply_once(Vec::new())?;
        }
        Ok(())
    }

    fn apply_once(&mut self, tasks: Vec<ApplyTask>) -> Result<(), ApplyError> {
        let timer = self.metrics.apply.seconds.start_timer();
        let mut prepared = self.applier.prepare(tasks)?;
        let remaining = std::mem::take(&mut prepared.remaining);
        self.queue.lock().requeue(remaining);
        let entries = prepared.entries;
        self.kv
            .write(std::mem::take(&mut prepared.batch), prepared.durability)?;
        let applied = prepared.finish();
        timer.observe_duration();
        self.metrics.apply.entries.inc_by(entries);
        for progress in &applied {
            self.metrics.apply.bytes.inc_by(progress.written.bytes);
            self.metrics.apply.keys.inc_by(progress.written.keys);
        }
        self.router.applied(applied);
        Ok(())
    }
}
