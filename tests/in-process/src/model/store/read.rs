//! Simulated read threads, which serve lease reads and ReadIndex reads and evaluate transaction
//! commands.
//!
//! A lease read takes the real server's four steps, with arbitrary events in between: load the
//! delegate, read the engine, read the clock, and confirm the lease. If the confirmation fails, the
//! read goes to the worker.

use super::{Rows, StoreHost};
use crate::model::event::StoreEvent;
use crate::model::machine::Machine;
use crate::model::scheduler::{Scheduler, Shared};
use parking_lot::Mutex;
use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use yadkv_engine::{Cached, Engine};
use yadkv_planted::{self as planted, Planted};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Moment;
use yadkv_storage_core::dispatch::Next;
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::raftstore::read::{ConfirmedRead, LeaseRead};
use yadkv_storage_core::raftstore::task::ReadTask;
use yadkv_storage_core::region::view::RegionView;
use yadkv_storage_core::request;
use yadkv_storage_core::request::region_error;
use yadkv_storage_core::request::responder::{Reply, Responder};
use yadkv_storage_core::txn::scheduler::group::Group;
use yadkv_storage_core::txn::scheduler::{Evaluated, Scheduler as _, TxnCommand, Work};

/// A task of the read threads.
#[allow(clippy::large_enum_variant, reason = "few at a time")]
pub enum Job {
    /// A lease read.
    Lease(Box<Lease>),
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
    /// For an injected bug: a read that accesses the engine before it is dispatched.
    Early(StoreRequest, Reply),
    /// For an injected bug: the dispatch of such a read, with its early result.
    Decide(StoreRequest, Reply, Option<StoreResponse>),
}

/// A lease read between two steps.
pub struct Lease {
    read: LeaseRead,
    task: ReadTask,
    response: Option<StoreResponse>,
    clock: Option<Moment>,
    /// The rows that a transactional get has read so far. Writes may happen between two lookups.
    lookups: Vec<Cached>,
}

impl StoreHost {
    /// Dispatches a request, unless an injected bug diverts it.
    pub(super) fn admit(&mut self, scheduler: &Shared, request: StoreRequest, reply: Reply) {
        let read = matches!(
            request,
            StoreRequest::RawGet(_)
                | StoreRequest::RawBatchGet(_)
                | StoreRequest::RawGetKeyTtl(_)
                | StoreRequest::RawScan(_)
        );
        if read && planted::is(Planted::EngineBeforeDelegate) {
            self.schedule_job(scheduler, Job::Early(request, reply));
        } else {
            self.decide(scheduler, request, reply, None);
        }
    }

    pub(super) fn decide(
        &mut self,
        scheduler: &Shared,
        request: StoreRequest,
        reply: Reply,
        response: Option<StoreResponse>,
    ) {
        let now = scheduler.lock().clock(self.machine());
        let Some(running) = self.running() else {
            return;
        };
        let next = running.dispatcher.submit(request, reply, now);
        self.follow(scheduler, next, response);
    }

    fn follow(&mut self, scheduler: &Shared, next: Next, response: Option<StoreResponse>) {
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
                let lease = Lease {
                    read,
                    task,
                    response,
                    clock: None,
                    lookups: Vec::new(),
                };
                self.schedule_job(scheduler, Job::Lease(Box::new(lease)));
            }
        }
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
            let pause = pause(&mut scheduler, self.machine());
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
            Some(Job::Lease(lease)) => self.step_lease_read(scheduler, &rows, lease),
            Some(Job::Confirmed(read)) if read.is_txn_command() => {
                let now = scheduler.lock().moment(self.machine());
                if let Some(running) = self.running() {
                    let command = running.dispatcher.confirmed_command(read, now);
                    running.commands.schedule(Work::Command(command));
                }
            }
            Some(Job::Confirmed(read)) => read.serve(&(rows as Arc<dyn Engine>)),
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
                    self.follow(scheduler, next, None);
                }
            }
            Some(Job::Conclude(evaluated)) => {
                let now = scheduler.lock().moment(self.machine());
                if let Some((region, input)) = evaluated.next(now) {
                    self.input(scheduler, region, input);
                }
            }
            Some(Job::Early(request, reply)) => {
                let view = running.store_state.regions.get(region_of(&request));
                let response = view
                    .and_then(|view| read_unchecked(view, &(rows as Arc<dyn Engine>), &request));
                self.schedule_job(scheduler, Job::Decide(request, reply, response));
            }
            Some(Job::Decide(request, reply, response)) => {
                self.decide(scheduler, request, reply, response);
            }
            None => {}
        }
    }

    fn step_lease_read(&mut self, scheduler: &Shared, rows: &Rows, mut lease: Box<Lease>) {
        let region = region_of(&lease.task.request);
        let Some(clock) = lease.clock else {
            if lease.response.is_none() {
                let (responder, request) = (&lease.task.responder, &lease.task.request);
                let cached = match request {
                    StoreRequest::KvGet(_) | StoreRequest::KvBatchGet(_) => {
                        match next_lookup(&lease.read, rows, request, &mut lease.lookups) {
                            ControlFlow::Continue(()) => {
                                return self.schedule_job(scheduler, Job::Lease(lease));
                            }
                            ControlFlow::Break(cached) => cached,
                        }
                    }
                    _ => lease.read.evaluate_cached(rows, request),
                };
                let response =
                    cached.unwrap_or_else(|| lease.read.evaluate(rows, responder, request));
                lease.response = Some(response);
            } else if planted::is(Planted::ClockBeforeEngine) {
                lease.clock = self.last_round(region);
            } else {
                lease.clock = Some(scheduler.lock().moment(self.machine()));
            }
            return self.schedule_job(scheduler, Job::Lease(lease));
        };
        let confirmed = lease.read.confirm(clock);
        let Lease {
            read,
            task,
            response,
            ..
        } = *lease;
        match (response, self.running()) {
            (Some(response), Some(running)) if confirmed => {
                running
                    .dispatcher
                    .finish_read(&read, task, response, rows, clock);
            }
            _ => self.input(scheduler, region, Input::Read(task)),
        }
    }
}

fn region_of(request: &StoreRequest) -> RegionId {
    RegionId(request::describe(request).map_or(0, |(_, context)| context.region_id))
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

/// Evaluates a read against the engine without any leadership check.
fn read_unchecked(
    view: Arc<RegionView>,
    engine: &Arc<dyn Engine>,
    request: &StoreRequest,
) -> Option<StoreResponse> {
    let (kind, _) = request::describe(request)?;
    let slot = Arc::new(Mutex::new(None));
    let fill = slot.clone();
    let read = ConfirmedRead {
        view,
        leader_term: None,
        request: request.clone(),
        responder: Responder::new(
            kind,
            Box::new(move |response| *fill.lock() = Some(response)),
        ),
    };
    read.serve(engine);
    slot.lock().take()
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
