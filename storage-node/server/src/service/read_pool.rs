//! The read pool: threads for reads and transactional commands that may block on the disk.

use crate::clock;
use crate::metrics::Metrics;
use crate::router::Router;
use crossbeam::channel::{Receiver, Sender, TrySendError};
use std::sync::Arc;
use tokio::sync::mpsc;
use yadkv_engine::Engine;
use yadkv_proto::id::RegionId;
use yadkv_storage_core::dispatch::{Dispatcher, Next};
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::raftstore::read::{ConfirmedRead, LeaseRead};
use yadkv_storage_core::raftstore::task::ReadTask;
use yadkv_storage_core::txn::scheduler::group::Group;
use yadkv_storage_core::txn::scheduler::{Evaluated, Scheduler, TxnCommand, Work};

/// Maximum queued jobs. Further ones get `ServerIsBusy`, so a worker never blocks.
pub const QUEUE: usize = 4096;

#[derive(Debug)]
pub enum ReadJob {
    /// A lease read. It falls back to ReadIndex if the lease is invalid after the read.
    Lease(LeaseRead, ReadTask),
    /// A read that ReadIndex has confirmed.
    Confirmed(ConfirmedRead),
    Scheduled(Work),
    /// Stops one thread.
    Stop,
}

/// Evaluates transactional commands inline from the cache, or else on the read pool.
pub struct PoolScheduler {
    pub reads: Sender<ReadJob>,
    /// The groups that wait for timestamps from PD.
    pub timestamps: mpsc::Sender<Box<Group>>,
    pub kv: Arc<dyn Engine>,
}

impl std::fmt::Debug for PoolScheduler {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "PoolScheduler({} queued)", self.reads.len())
    }
}

impl Scheduler for PoolScheduler {
    fn try_evaluate(
        &self,
        command: Box<TxnCommand>,
    ) -> Result<Option<(RegionId, Input)>, Box<TxnCommand>> {
        let evaluated = command.evaluate_cached(&*self.kv)?;
        Ok(evaluated.next(clock::moment()))
    }

    fn schedule(&self, work: Work) {
        if let Work::Timestamps(group) = work {
            if let Err(full) = self.timestamps.try_send(group) {
                Work::Timestamps(full.into_inner()).reject_busy();
            }
        } else if let Err(TrySendError::Full(ReadJob::Scheduled(work))) =
            self.reads.try_send(ReadJob::Scheduled(work))
        {
            work.reject_busy();
        }
    }
}

#[derive(Clone)]
pub struct ReadThread {
    /// The queue that all read threads share.
    pub jobs: Receiver<ReadJob>,
    pub kv: Arc<dyn Engine>,
    pub router: Router,
    pub dispatcher: Arc<Dispatcher>,
    pub metrics: Metrics,
}

impl ReadThread {
    /// Runs until it receives [`ReadJob::Stop`].
    pub fn run(self) {
        while let Ok(job) = self.jobs.recv() {
            match job {
                ReadJob::Confirmed(read) if read.is_txn_command() => {
                    let command = self.dispatcher.confirmed_command(read, clock::moment());
                    self.run_scheduled(Work::Command(command));
                }
                ReadJob::Confirmed(read) => read.serve(&self.kv),
                ReadJob::Scheduled(work) => self.run_scheduled(work),
                ReadJob::Lease(read, task) => self.lease(read, task),
                ReadJob::Stop => return,
            }
        }
    }

    fn run_scheduled(&self, work: Work) {
        match work {
            Work::Command(command) => self.conclude(command.evaluate(&*self.kv)),
            Work::Group(group) => self.conclude(group.evaluate(&*self.kv)),
            Work::Read(task) => self.route(self.dispatcher.resume_read(*task, clock::moment())),
            Work::Timestamps(_) => self.dispatcher.scheduler.schedule(work),
        }
    }

    fn conclude(&self, evaluated: Evaluated) {
        if let Some((region, input)) = evaluated.next(clock::moment()) {
            self.router.send(region, input);
        }
    }

    fn route(&self, next: Next) {
        match next {
            Next::Read(read, task) => self.lease(read, task),
            Next::Send(region, input) => {
                self.router.send(region, input);
            }
            // Only a new request can need a lookup.
            Next::Done | Next::AskPd(_) => {}
        }
    }

    fn lease(&self, read: LeaseRead, task: ReadTask) {
        let response = read.evaluate(&*self.kv, &task.responder, &task.request);
        let now = clock::moment();
        if read.confirm(now) {
            self.metrics.count_local_read(&read);
            return self
                .dispatcher
                .finish_read(&read, task, response, &*self.kv, now);
        }
        self.route(self.dispatcher.read_index(task, now));
    }
}
