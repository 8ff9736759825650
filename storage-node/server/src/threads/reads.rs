//! The read pool: threads for reads and transactional commands that may block on the disk.

use crate::clock;
use crate::metrics::Metrics;
use crate::router::Router;
use crossbeam::channel::{Receiver, Sender, TrySendError};
use std::sync::Arc;
use yadkv_engine::Engine;
use yadkv_proto::id::RegionId;
use yadkv_storage_core::front::{Front, Next};
use yadkv_storage_core::message::Input;
use yadkv_storage_core::read::{ConfirmedRead, LeaseRead};
use yadkv_storage_core::request::ReadTask;
use yadkv_storage_core::txn::command::{Judges, Judging};

/// Maximum queued jobs. Further ones get `ServerIsBusy`, so a worker never blocks.
pub const QUEUE: usize = 4096;

#[derive(Debug)]
pub enum ReadJob {
    /// A lease read. It falls back to ReadIndex if the lease is invalid after the read.
    Lease(LeaseRead, ReadTask),
    /// A read that ReadIndex has confirmed.
    Confirmed(ConfirmedRead),
    Judge(Box<Judging>),
    /// Stops one thread.
    Stop,
}

/// Evaluates transactional commands inline from the cache, or else on the read pool.
pub struct JudgeQueue {
    pub reads: Sender<ReadJob>,
    pub kv: Arc<dyn Engine>,
}

impl std::fmt::Debug for JudgeQueue {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "PoolScheduler({} queued)", self.reads.len())
    }
}

impl Judges for JudgeQueue {
    fn judge_now(&self, command: Box<Judging>) -> Result<Option<(RegionId, Input)>, Box<Judging>> {
        let judged = command.judge_cached(&*self.kv)?;
        Ok(judged.next(clock::moment()))
    }

    fn take(&self, command: Box<Judging>) {
        if let Err(TrySendError::Full(ReadJob::Judge(command))) =
            self.reads.try_send(ReadJob::Judge(command))
        {
            command.refuse_busy();
        }
    }
}

#[derive(Clone)]
pub struct ReadThread {
    /// The queue that all read threads share.
    pub jobs: Receiver<ReadJob>,
    pub kv: Arc<dyn Engine>,
    pub router: Router,
    pub front: Arc<Front>,
    pub metrics: Metrics,
}

impl ReadThread {
    /// Runs until it receives [`ReadJob::Stop`].
    pub fn run(self) {
        while let Ok(job) = self.jobs.recv() {
            match job {
                ReadJob::Confirmed(read) if read.is_judged() => {
                    self.judge(self.front.judging(read, clock::moment()));
                }
                ReadJob::Confirmed(read) => read.serve(&*self.kv),
                ReadJob::Judge(command) => self.judge(command),
                ReadJob::Lease(read, task) => self.lease(read, task),
                ReadJob::Stop => return,
            }
        }
    }

    fn judge(&self, command: Box<Judging>) {
        let judged = command.judge(&*self.kv);
        if let Some((region, input)) = judged.next(clock::moment()) {
            self.router.send(region, input);
        }
    }

    fn lease(&self, read: LeaseRead, task: ReadTask) {
        let response = read.evaluate(&*self.kv, &task.responder, &task.request);
        if read.confirm(clock::moment()) {
            self.metrics.calls.lease_reads.inc();
            return task.responder.answer(response);
        }
        if let Next::Send(region, input) = self.front.read_index(task, clock::moment()) {
            self.router.send(region, input);
        }
    }
}
