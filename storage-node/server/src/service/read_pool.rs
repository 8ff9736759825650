//! The read pool: threads for reads and transactional commands that may block on the disk.
//!
//! Each thread waits for the disk reads of one request, so their number follows the disk rather than the cores. Scans have a queue
//! and threads of their own, so that no other request waits behind one.

use super::job_queue::JobQueue;
use super::response_budget;
use crate::clock;
use crate::metrics::Metrics;
use crate::pauses;
use crate::router::Router;
use std::sync::Arc;
use tokio::sync::mpsc;
use yadkv_engine::Engine;
use yadkv_engine::pauses::HandOver;
use yadkv_fair::{Client, ClientId, Resource};
use yadkv_proto::errorpb;
use yadkv_proto::id::RegionId;
use yadkv_proto::overload;
use yadkv_proto::time::Moment;
use yadkv_storage_core::dispatch::{Dispatcher, Next};
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::raftstore::read::{ConfirmedRead, LeaseRead, ReadHost, Source, in_one_go};
use yadkv_storage_core::raftstore::task::ReadTask;
use yadkv_storage_core::request::stage::Stage;
use yadkv_storage_core::request::urgency::Urgency;
use yadkv_storage_core::txn::scheduler::group::Group;
use yadkv_storage_core::txn::scheduler::{Evaluated, Scheduler, TxnCommand, Work};

/// Maximum jobs in each queue. Beyond it, one gets `ServerIsBusy`, so a worker never blocks.
const QUEUE: usize = 4096;
/// On busy cores, a scan thread gets a third of another thread's time. At equal priority, their number would let them
/// starve the merge that makes scans cheap.
const SCAN_NICENESS: i32 = 5;

#[derive(Debug)]
pub enum ReadJob {
    /// A lease read. It falls back to ReadIndex if the lease is invalid after the read.
    Lease(LeaseRead, ReadTask),
    /// A read that ReadIndex has confirmed.
    Confirmed(ConfirmedRead),
    Scheduled(Work),
}

impl ReadJob {
    fn is_scan(&self) -> bool {
        match self {
            Self::Lease(_, task) => task.responder.kind().is_scan(),
            Self::Confirmed(read) => read.responder.kind().is_scan(),
            Self::Scheduled(_) => false,
        }
    }

    fn client(&self) -> Option<&Client> {
        match self {
            Self::Lease(_, task) => task.responder.client(),
            Self::Confirmed(read) => read.responder.client(),
            Self::Scheduled(work) => work.client(),
        }
    }

    fn enter(&self, stage: Stage) {
        match self {
            Self::Lease(_, task) => task.responder.enter(stage),
            Self::Confirmed(read) => read.responder.enter(stage),
            Self::Scheduled(work) => work.enter(stage),
        }
    }

    fn urgency(&self) -> Urgency {
        match self {
            Self::Lease(_, task) => task.responder.urgency(),
            Self::Confirmed(read) => read.responder.urgency(),
            Self::Scheduled(work) => work.urgency(),
        }
    }

    fn has_room_for_response(&self) -> bool {
        let caller = match self {
            Self::Lease(_, task) => task.responder.caller(),
            Self::Confirmed(read) => read.responder.caller(),
            Self::Scheduled(_) => None,
        };
        caller.is_none_or(|caller| caller.may_start_scan())
    }

    fn refuse(self) {
        if let Some(client) = self.client() {
            client.note_held_back(Resource::Requests);
        }
        self.reject(overload::error("the read has waited too long for a thread"));
    }

    fn reject(self, busy: errorpb::Error) {
        match self {
            Self::Lease(_, task) => task.responder.reject(busy),
            Self::Confirmed(read) => read.responder.reject(busy),
            Self::Scheduled(work) => work.reject_busy(),
        }
    }
}

/// The pool's queues. Cheap to clone.
#[derive(Clone)]
pub struct ReadPool {
    /// Point reads, batch gets and transactional commands.
    pub points: Arc<JobQueue<ReadJob>>,
    pub scans: Arc<JobQueue<ReadJob>>,
}

impl ReadPool {
    pub fn new(read_threads: usize, scan_threads: usize) -> Self {
        Self {
            points: Arc::new(JobQueue::new(read_threads, QUEUE)),
            scans: Arc::new(JobQueue::new(scan_threads, QUEUE)),
        }
    }

    /// Queues a job. If there is no room, one of the greediest connection gets `ServerIsBusy`. It never blocks.
    pub fn submit(&self, job: ReadJob) {
        job.enter(Stage::Queue);
        let client = job.client().map_or(ClientId::default(), Client::id);
        let (queue, cost) = if job.is_scan() {
            (&self.scans, job.client().map_or(0, Client::last_cost))
        } else {
            (&self.points, 1)
        };
        let claim = job.urgency().claim(client, cost, clock::moment());
        queue.push(claim, job).into_iter().for_each(ReadJob::refuse);
    }

    /// Refuses the jobs that have waited too long.
    pub fn expire(&self) {
        for queue in [&self.points, &self.scans] {
            queue.expire().into_iter().for_each(ReadJob::refuse);
        }
    }

    /// Lets the threads end once they have finished the queued jobs.
    pub fn close(&self) {
        self.points.close();
        self.scans.close();
    }
}

/// Evaluates transactional commands inline from the cache, or else on the read pool.
pub struct PoolScheduler {
    pub reads: ReadPool,
    /// The groups that wait for timestamps from PD.
    pub timestamps: mpsc::Sender<Box<Group>>,
    pub kv: Arc<dyn Engine>,
}

impl std::fmt::Debug for PoolScheduler {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "PoolScheduler({} queued)",
            self.reads.points.waiting()
        )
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
        } else {
            self.reads.submit(ReadJob::Scheduled(work));
        }
    }
}

/// Hosts a lease read on the calling thread.
pub(super) struct ThreadHost<'a> {
    pub(super) kv: &'a dyn Engine,
    pub(super) metrics: &'a Metrics,
}

impl ReadHost for ThreadHost<'_> {
    fn engine(&self) -> &dyn Engine {
        self.kv
    }

    fn now(&self) -> Moment {
        clock::moment()
    }

    async fn pause(&self) {
        pauses::at(HandOver::Lookup);
    }

    fn count_served(&self, read: &LeaseRead) {
        self.metrics.count_local_read(read);
    }
}

/// Waits for a thread's next job, and refuses the overdue ones before it.
fn next_job(queue: &JobQueue<ReadJob>, thread: usize) -> Option<ReadJob> {
    loop {
        let turn = queue.pop(thread)?;
        turn.refused.into_iter().for_each(ReadJob::refuse);
        if turn.job.is_some() {
            return turn.job;
        }
    }
}

#[derive(Clone)]
pub struct ReadThread {
    pub pool: ReadPool,
    pub kv: Arc<dyn Engine>,
    pub router: Router,
    pub dispatcher: Arc<Dispatcher>,
    pub metrics: Metrics,
}

impl ReadThread {
    /// Runs until the queue is closed. `number` identifies the thread among those of the queue.
    pub fn run_points(&self, number: usize) {
        while let Some(job) = next_job(&self.pool.points, number) {
            self.run(job);
        }
    }

    /// The same for scans.
    pub fn run_scans(&self, number: usize) {
        // On Linux this affects only the calling thread.
        if let Err(error) = rustix::process::nice(SCAN_NICENESS) {
            tracing::warn!(%error, "a scan thread keeps its priority, so scans may slow other requests");
        }
        while let Some(job) = next_job(&self.pool.scans, number) {
            if !job.has_room_for_response() {
                job.reject(response_budget::exhausted());
                continue;
            }
            // Scans differ a thousandfold in their cost, which no request shows.
            let client = job.client().cloned();
            let began = clock::moment();
            self.run(job);
            if let Some(client) = client {
                client.set_last_cost(clock::moment().since(began).as_micros() as u64);
            }
        }
    }

    fn run(&self, job: ReadJob) {
        job.enter(Stage::Disk);
        match job {
            ReadJob::Confirmed(read) if read.is_txn_command() => {
                let command = self.dispatcher.confirmed_command(read, clock::moment());
                self.run_scheduled(Work::Command(command));
            }
            ReadJob::Confirmed(read) => read.serve(&self.kv),
            ReadJob::Scheduled(work) => self.run_scheduled(work),
            ReadJob::Lease(read, task) => self.lease(read, task),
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
        let host = ThreadHost {
            kv: &*self.kv,
            metrics: &self.metrics,
        };
        let served = self
            .dispatcher
            .serve_read(read, task, Source::Snapshot, &host);
        self.route(in_one_go(served));
    }
}
