//! The read pool: threads for reads and transactional commands that may block on the disk.

use crate::clock;
use crate::metrics::Metrics;
use crate::router::Router;
use crossbeam::channel::{Receiver, Sender, TrySendError};
use std::sync::Arc;
use yadkv_engine::Engine;
use yadkv_proto::id::RegionId;
use yadkv_storage_core::dispatch::{Dispatcher, Next};
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::raftstore::read::{ConfirmedRead, LeaseRead};
use yadkv_storage_core::raftstore::task::ReadTask;
use yadkv_storage_core::txn::scheduler::{Scheduler, TxnCommand};

/// Maximum queued jobs. Further ones get `ServerIsBusy`, so a worker never blocks.
pub const QUEUE: usize = 4096;

#[derive(Debug)]
pub enum ReadJob {
    /// A lease read. It falls back to ReadIndex if the lease is invalid after the read.
    Lease(LeaseRead, ReadTask),
    /// A read that ReadIndex has confirmed.
    Confirmed(ConfirmedRead),
    Command(Box<TxnCommand>),
    /// Stops one thread.
    Stop,
}

/// Evaluates transactional commands inline from the cache, or else on the read pool.
pub struct PoolScheduler {
    pub reads: Sender<ReadJob>,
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

    fn schedule(&self, command: Box<TxnCommand>) {
        if let Err(TrySendError::Full(ReadJob::Command(command))) =
            self.reads.try_send(ReadJob::Command(command))
        {
            command.reject_busy();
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
                    self.run_command(self.dispatcher.confirmed_command(read, clock::moment()));
                }
                ReadJob::Confirmed(read) => read.serve(&self.kv),
                ReadJob::Command(command) => self.run_command(command),
                ReadJob::Lease(read, task) => self.lease(read, task),
                ReadJob::Stop => return,
            }
        }
    }

    fn run_command(&self, command: Box<TxnCommand>) {
        let evaluated = command.evaluate(&*self.kv);
        if let Some((region, input)) = evaluated.next(clock::moment()) {
            self.router.send(region, input);
        }
    }

    fn lease(&self, read: LeaseRead, task: ReadTask) {
        let response = read.evaluate(&*self.kv, &task.responder, &task.request);
        if read.confirm(clock::moment()) {
            self.metrics.count_local_read(&read);
            return task.responder.respond(response);
        }
        if let Next::Send(region, input) = self.dispatcher.read_index(task, clock::moment()) {
            self.router.send(region, input);
        }
    }
}
