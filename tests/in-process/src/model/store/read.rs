//! Simulated read threads, which serve lease reads and ReadIndex reads and evaluate transaction
//! commands.
//!
//! A lease read is the core's own, which the server runs in one go. Here each of its pauses ends an event, so that
//! anything can happen between two steps, and between taking a snapshot and using it.

use super::{Rows, StoreHost};
use crate::model::event::StoreEvent;
use crate::model::machine::Machine;
use crate::model::scheduler::{Scheduler, Shared};
use futures::future::LocalBoxFuture;
use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use yadkv_engine::{Cached, Engine};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::time::Moment;
use yadkv_storage_core::dispatch::Next;
use yadkv_storage_core::raftstore::read::{ConfirmedRead, LeaseRead, ReadHost, Source};
use yadkv_storage_core::raftstore::task::ReadTask;
use yadkv_storage_core::request::region_error;
use yadkv_storage_core::request::responder::Reply;
use yadkv_storage_core::txn::scheduler::group::Group;
use yadkv_storage_core::txn::scheduler::{Evaluated, Scheduler as _, TxnCommand, Work};

/// A task of the read threads.
#[allow(clippy::large_enum_variant, reason = "few at a time")]
pub enum Job {
    /// A read at one of its pauses.
    Read(PausedRead),
    /// A scan that occupies a thread, in a run with a capacity.
    Scan(LeaseRead, ReadTask),
    /// A read that ReadIndex has confirmed.
    Confirmed(ConfirmedRead),
    /// A transaction command to evaluate.
    Evaluate(Box<TxnCommand>),
    /// A group of commands that has waited for PD.
    Continue(Box<Group>),
    /// A read that has waited for a lock.
    Repeat(Box<ReadTask>),
    /// An evaluated transaction command.
    Conclude(Box<Evaluated>),
}

/// The remaining steps of a read.
pub struct PausedRead {
    steps: LocalBoxFuture<'static, Next>,
    is_scan: bool,
}

impl StoreHost {
    pub(super) fn dispatch(&mut self, scheduler: &Shared, request: StoreRequest, reply: Reply) {
        let now = scheduler.lock().clock(self.machine());
        let Some(running) = self.running() else {
            return;
        };
        let next = running.dispatcher.submit(request, reply, now);
        self.follow(scheduler, next);
    }

    fn follow(&mut self, scheduler: &Shared, next: Next) {
        let Some(running) = self.running() else {
            return;
        };
        match next {
            Next::Done => {}
            Next::AskPd(pending) => {
                if let Err(full) = running.to_pd.lookups.try_send(pending) {
                    let pending = full.into_inner();
                    let busy = region_error::busy(
                        "too many requests are waiting for the placement driver",
                    );
                    running
                        .dispatcher
                        .reject(&pending.request, pending.reply, busy);
                }
            }
            Next::Send(region, input) => self.input(scheduler, region, input),
            Next::Read(read, task) => {
                let has_capacity = scheduler.lock().capacity.is_some();
                if has_capacity && task.responder.kind().is_scan() {
                    self.queue_scan(scheduler, read, task);
                } else {
                    self.begin_read(scheduler, read, task);
                }
            }
        }
    }

    fn begin_read(&mut self, scheduler: &Shared, read: LeaseRead, task: ReadTask) {
        let machine = self.machine();
        let Some(running) = self.running() else {
            return;
        };
        let is_scan = task.responder.kind().is_scan();
        let dispatcher = running.dispatcher.clone();
        let host = EventHost {
            rows: running.rows.clone(),
            scheduler: scheduler.clone(),
            machine,
        };
        // As in the server, the cache comes first.
        let steps = async move {
            match dispatcher
                .serve_read(read, task, Source::Cache, &host)
                .await
            {
                Next::Read(read, task) => {
                    dispatcher
                        .serve_read(read, task, Source::Snapshot, &host)
                        .await
                }
                next => next,
            }
        };
        let steps = Box::pin(steps);
        self.schedule_job(scheduler, Job::Read(PausedRead { steps, is_scan }));
    }

    pub(super) fn serve_later(&mut self, scheduler: &Shared, read: ConfirmedRead) {
        self.schedule_job(scheduler, Job::Confirmed(read));
    }

    /// Schedules the queued work of transactions, each piece with its own delay.
    pub(crate) fn schedule_commands(&mut self, scheduler: &Shared) {
        while let Some(running) = self.running()
            && let Some(work) = running.commands.next()
        {
            match work {
                Work::Command(command) => self.schedule_job(scheduler, Job::Evaluate(command)),
                Work::Group(group) => self.schedule_job(scheduler, Job::Continue(group)),
                Work::Read(task) => self.schedule_job(scheduler, Job::Repeat(task)),
                Work::Timestamps(group) => {
                    if let Err(full) = running.to_pd.groups.try_send(group) {
                        Work::Timestamps(full.into_inner()).reject_busy();
                    }
                }
            }
        }
    }

    fn schedule_job(&mut self, scheduler: &Shared, job: Job) {
        let (id, delay) = {
            let mut scheduler = scheduler.lock();
            let held = match job {
                Job::Conclude(_) => scheduler.delayed_commands.get(&self.machine()),
                _ => None,
            };
            let held = held.map_or(0, |until| until.saturating_sub(scheduler.now));
            let mut pause = pause(&mut scheduler, self.machine());
            if scheduler.slow_scans && matches!(&job, Job::Read(read) if read.is_scan) {
                pause += scan_pause(&mut scheduler, self.machine());
            }
            if let Job::Evaluate(_) = job {
                let until = scheduler.now + pause.as_nanos() as u64;
                let latest = scheduler
                    .evaluating_until
                    .entry(self.machine())
                    .or_default();
                *latest = until.max(*latest);
            }
            (scheduler.id(), pause + Duration::from_nanos(held))
        };
        if let Some(running) = self.running() {
            running.jobs.insert(id, job);
            self.later(&mut scheduler.lock(), delay, StoreEvent::Read(id));
        }
    }

    /// Runs the next step of a job.
    pub(super) fn step_job(&mut self, scheduler: &Shared, id: u64) {
        let Some(running) = self.running() else {
            return;
        };
        let rows = running.rows.clone();
        match running.jobs.remove(&id) {
            Some(Job::Read(read)) => self.step_read(scheduler, read),
            Some(Job::Scan(read, task)) => {
                self.free_scan_thread();
                self.begin_read(scheduler, read, task);
            }
            Some(Job::Confirmed(read)) if read.is_txn_command() => {
                let now = scheduler.lock().moment(self.machine());
                if let Some(running) = self.running() {
                    let command = running.dispatcher.confirmed_command(read, now);
                    running.commands.schedule(Work::Command(command));
                }
            }
            Some(Job::Confirmed(read)) => self.serve_confirmed(scheduler, read, rows),
            Some(Job::Evaluate(command)) => {
                // The server tries the cached path first. That would always succeed here, so
                // alternate to cover both paths.
                let evaluated = if id.is_multiple_of(2) {
                    command.evaluate_cached(&*rows)
                } else {
                    Err(command)
                };
                let evaluated = evaluated.unwrap_or_else(|command| command.evaluate(&*rows));
                self.schedule_job(scheduler, Job::Conclude(Box::new(evaluated)));
            }
            Some(Job::Continue(group)) => {
                self.schedule_job(scheduler, Job::Conclude(Box::new(group.evaluate(&*rows))));
            }
            Some(Job::Repeat(task)) => {
                let now = scheduler.lock().moment(self.machine());
                if let Some(running) = self.running() {
                    let next = running.dispatcher.resume_read(*task, now);
                    self.follow(scheduler, next);
                }
            }
            Some(Job::Conclude(evaluated)) => {
                let now = scheduler.lock().moment(self.machine());
                if let Some((region, input)) = evaluated.next(now) {
                    self.input(scheduler, region, input);
                }
            }
            None => {}
        }
    }

    fn serve_confirmed(
        &mut self,
        scheduler: &Shared,
        read: ConfirmedRead,
        engine: Arc<dyn Engine>,
    ) {
        let is_scan = read.responder.kind().is_scan();
        if !is_scan || !scheduler.lock().slow_scans {
            return read.serve(&engine);
        }
        let steps = Box::pin(async move {
            read.serve_with_pause(&engine, end_event()).await;
            Next::Done
        });
        self.step_read(scheduler, PausedRead { steps, is_scan });
    }

    /// Runs a read until its next pause or its end.
    fn step_read(&mut self, scheduler: &Shared, mut read: PausedRead) {
        match read
            .steps
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Pending => self.schedule_job(scheduler, Job::Read(read)),
            Poll::Ready(next) => self.follow(scheduler, next),
        }
    }
}

/// Hosts a lease read whose steps are events.
struct EventHost {
    rows: Arc<Rows>,
    scheduler: Shared,
    machine: Machine,
}

impl ReadHost for EventHost {
    fn engine(&self) -> &dyn Engine {
        &*self.rows
    }

    fn now(&self) -> Moment {
        self.scheduler.lock().moment(self.machine)
    }

    fn pause(&self) -> impl Future<Output = ()> {
        end_event()
    }

    async fn read_cache(&self, read: &LeaseRead, request: &StoreRequest) -> Option<StoreResponse> {
        if !matches!(
            request,
            StoreRequest::KvGet(_) | StoreRequest::KvBatchGet(_)
        ) {
            return read.evaluate_cached(&*self.rows, request);
        }
        // A transactional get has no snapshot, so writes may happen between two of its lookups.
        let mut lookups = Vec::new();
        loop {
            match next_lookup(read, &self.rows, request, &mut lookups) {
                ControlFlow::Continue(()) => end_event().await,
                ControlFlow::Break(response) => return response,
            }
        }
    }
}

/// Suspends a read once. It needs no waker, because [`StoreHost::step_read`] schedules its next step.
fn end_event() -> impl Future<Output = ()> {
    let mut has_paused = false;
    std::future::poll_fn(move |_| {
        if std::mem::replace(&mut has_paused, true) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
}

/// Performs one more lookup of a transactional get, replaying the earlier ones. Breaks with the
/// result after the last.
fn next_lookup(
    read: &LeaseRead,
    rows: &Rows,
    request: &StoreRequest,
    lookups: &mut Vec<Cached>,
) -> ControlFlow<Option<StoreResponse>> {
    let (asked, new) = (Cell::new(0), RefCell::new(None));
    let lookup = |family, key: &[u8]| {
        asked.set(asked.get() + 1);
        match lookups.get(asked.get() - 1) {
            Some(known) => Ok(known.clone()),
            None if new.borrow().is_some() => Ok(Cached::Unknown),
            None => {
                let found = rows.get_cached(family, key)?;
                *new.borrow_mut() = Some(found.clone());
                Ok(found)
            }
        }
    };
    let response = read.evaluate_with(lookup, request);
    lookups.extend(new.into_inner());
    if asked.get() > lookups.len() {
        ControlFlow::Continue(())
    } else {
        ControlFlow::Break(response)
    }
}

/// Returns the delay between two steps, during which a thread may be descheduled or wait for the
/// disk.
fn pause(scheduler: &mut Scheduler, machine: Machine) -> Duration {
    let hangs =
        scheduler.slow_data.contains(&machine) && scheduler.rngs.machine(machine).chance(500);
    match scheduler.rngs.machine(machine).below(100) {
        _ if hangs => scheduler.rngs.machine(machine).millis(50, 2500),
        0..=5 if scheduler.steady => scheduler.rngs.machine(machine).micros(5, 100),
        0..=1 => scheduler.rngs.machine(machine).millis(200, 1500),
        2..=5 => scheduler.rngs.machine(machine).millis(1, 50),
        _ => scheduler.rngs.machine(machine).micros(5, 100),
    }
}

/// Returns the additional delay between two steps of a slow scan. Half of them have none, so that scans overtake each
/// other.
fn scan_pause(scheduler: &mut Scheduler, machine: Machine) -> Duration {
    let random = scheduler.rngs.machine(machine);
    if random.chance(500) {
        random.millis(1, 40)
    } else {
        Duration::ZERO
    }
}
