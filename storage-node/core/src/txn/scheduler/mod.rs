//! The transaction scheduler: acquires a command's latches, evaluates it and proposes its writes.
//!
//! The dispatcher wraps each transactional write in a [`TxnCommand`], which goes through these
//! steps:
//!
//! 1. Take the region's [`EvalToken`], which exists only on a leader that has applied an entry of
//!    its own term. Without one, ask the Raft worker to confirm leadership, as a read would.
//! 2. Acquire the latches of the keys, or queue behind their holders.
//! 3. Evaluate the command against an engine snapshot ([`crate::txn::commands`]), in a [`Group`] with the commands that
//!    wait for the same keys.
//! 4. If the group writes nothing and the lease is still valid, respond. Otherwise propose its rows under
//!    the same token, and respond once they are applied.
//!
//! The token must be taken before the engine is read. The latches are held until the outcome is
//! known, or until this store can no longer learn it.
//!
//! ```text
//! prewrite k, start 10    latch ── finds no lock ── proposes ── applied, releases
//! prewrite k, start 11        queues for the latch ──────────────────────▶ finds the lock of 10
//! ```
//!
//! The engine shows the first lock only once it is applied. If the latch were released at the proposal,
//! both transactions would find the key free, and both would commit.

pub mod group;

use super::commands::{self, gc, range_deletion, region_locks};
use crate::mvcc::errors;
use crate::planted::{self, Planted};
use crate::raftstore::message::Input;
use crate::raftstore::read::{LeaseRead, error_response};
use crate::raftstore::task::{ReadTask, WriteTask};
use crate::region::contended_keys::Contention;
use crate::region::latch::{Acquisition, LatchGuard, LatchWaiter, LockState};
use crate::region::lock_wait;
use crate::region::view::{EvalToken, RegionView};
use crate::request::region_error;
use crate::request::responder::{Caller, Outcome, Responder};
use crate::request::stage::Stage;
use crate::request::urgency::Urgency;
use bytes::Bytes;
use group::Group;
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use yadkv_engine::Engine;
use yadkv_fair::Client;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::errorpb;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::KeyError;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

/// Maximum number of keys in a command that is evaluated inline on a service thread.
const INLINE_KEYS_MAX: usize = 16;

/// Runs work on threads that may block on disk I/O. The methods themselves must not block; a
/// full scheduler rejects the work.
pub trait Scheduler: fmt::Debug + Send + Sync {
    /// Evaluates a new command inline and returns the input for the Raft worker, if any. Returns
    /// the command as the error if it needs the disk.
    fn try_evaluate(
        &self,
        command: Box<TxnCommand>,
    ) -> Result<Option<(RegionId, Input)>, Box<TxnCommand>> {
        Err(command)
    }

    fn schedule(&self, work: Work);
}

/// What a [`Scheduler`] is asked to do.
#[derive(Debug)]
pub enum Work {
    /// Call [`TxnCommand::evaluate`].
    Command(Box<TxnCommand>),
    /// Call [`Group::evaluate`].
    Group(Box<Group>),
    /// Ask PD for [`Group::TIMESTAMPS`] timestamps, and then call [`Group::resume`].
    Timestamps(Box<Group>),
    /// Call [`Dispatcher::resume_read`](crate::dispatch::Dispatcher::resume_read), because a lock wait has ended.
    Read(Box<ReadTask>),
}

impl Work {
    /// Returns the connection of a single command.
    pub fn client(&self) -> Option<&Client> {
        match self {
            Self::Command(command) => command.responder.client(),
            Self::Read(task) => task.responder.client(),
            Self::Group(_) | Self::Timestamps(_) => None,
        }
    }

    /// Returns its urgency in a queue. A command has been admitted as a write, so only its deadline ends the wait.
    pub fn urgency(&self) -> Urgency {
        match self {
            Self::Command(command) => Urgency {
                patience: Urgency::NONE.patience,
                ..command.responder.urgency()
            },
            Self::Read(task) => task.responder.urgency(),
            Self::Group(_) | Self::Timestamps(_) => Urgency::NONE,
        }
    }

    /// Records the stage of its requests.
    pub fn enter(&self, stage: Stage) {
        match self {
            Self::Command(command) => command.responder.enter(stage),
            Self::Read(task) => task.responder.enter(stage),
            Self::Group(group) | Self::Timestamps(group) => group.enter(stage),
        }
    }

    /// Ends work for which its queue has no room.
    pub fn reject_busy(self) {
        let busy = region_error::busy("the transaction scheduler is full");
        match self {
            Self::Command(command) => command.reject_busy(),
            Self::Group(group) => group.reject(&busy),
            Self::Timestamps(group) => group.resume(None),
            Self::Read(task) => task.responder.reject(busy),
        }
    }
}

/// A FIFO scheduler for single-threaded drivers.
#[derive(Debug, Default)]
pub struct CommandQueue(Mutex<VecDeque<Work>>);

impl CommandQueue {
    pub fn next(&self) -> Option<Work> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .pop_front()
    }

    pub fn is_empty(&self) -> bool {
        let commands = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        commands.is_empty()
    }
}

impl Scheduler for CommandQueue {
    fn schedule(&self, work: Work) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push_back(work);
    }
}

/// The state of the store when a command arrives.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    pub at: Moment,
    /// The estimate of PD's clock.
    pub pd_ms: u64,
    /// A transaction that began at or before this timestamp may take no further locks.
    pub lock_floor: Ts,
    /// The size limit of a Raft entry.
    pub entry_bytes_max: usize,
}

/// A transactional write command that awaits evaluation.
pub struct TxnCommand {
    request: StoreRequest,
    responder: Responder,
    arrival: Arrival,
    view: Arc<RegionView>,
    scheduler: Arc<dyn Scheduler>,
    latches: Option<LatchGuard>,
    /// Set once the Raft worker has confirmed that this peer is the leader.
    leader_confirmed: bool,
    /// The response to send if the lock wait times out.
    locked: Option<StoreResponse>,
    /// The stored key for whose lock the command waits or has waited.
    awaited_key: Option<Bytes>,
    /// Set once the command has not fitted into a group, so that it gets to head one of its own.
    is_oversized: bool,
    /// The stored key at which the last page of a region-wide command has ended.
    page_end: Option<Bytes>,
}

/// The next step after an attempt to evaluate a command.
pub enum Evaluated {
    /// The command is queued or has been answered.
    Done,
    /// The command goes to the region's Raft worker.
    Send(RegionId, Input),
    /// The command writes nothing. Its response is valid if this peer is still the leader.
    ReadOnly(Box<ReadOnly>),
}

/// A command or a group that turned out to be a read.
pub struct ReadOnly {
    lease: Option<LeaseRead>,
    /// A write without rows, whose responder has its response prepared.
    write: WriteTask,
}

impl TxnCommand {
    pub fn new(
        request: StoreRequest,
        responder: Responder,
        arrival: Arrival,
        view: Arc<RegionView>,
        scheduler: Arc<dyn Scheduler>,
    ) -> Self {
        Self {
            request,
            responder,
            arrival,
            view,
            scheduler,
            latches: None,
            leader_confirmed: false,
            locked: None,
            awaited_key: None,
            is_oversized: false,
            page_end: None,
        }
    }

    /// Records that the Raft worker has confirmed leadership.
    #[must_use]
    pub fn confirmed(mut self) -> Self {
        self.leader_confirmed = true;
        self
    }

    /// Rejects the command with `ServerIsBusy`.
    pub fn reject_busy(self) {
        self.reject(region_error::busy("the transaction scheduler is full"));
    }

    fn reject(self, error: errorpb::Error) {
        // Only one waiter is woken per release. If it vanished, the others would wait for a lock that is
        // free.
        if let Some(key) = self.awaited_key.filter(|_| self.latches.is_none()) {
            self.view.latches().defer_wake_up(key);
        }
        self.responder.reject(error);
    }

    /// Returns whether nobody needs the command any more. Others wait for the end of a transaction, even if its own
    /// client has gone.
    fn is_abandoned(&self) -> bool {
        !self.request.frees_resources() && !self.responder.is_awaited()
    }

    /// Evaluates the command, or queues it for its latches. May block on disk I/O.
    pub fn evaluate(mut self: Box<Self>, engine: &dyn Engine) -> Evaluated {
        if self.is_abandoned() {
            self.reject(region_error::too_late());
            return Evaluated::Done;
        }
        let Some(token) = self.view.eval_token() else {
            return self.ask_worker();
        };
        if self.latches.is_none() {
            // GC learns its keys from a scan without latches, and reads them again once it holds those.
            if let StoreRequest::Sweep(sweep) = &mut self.request {
                match gc::find(sweep.clone(), self.view.range(), &*engine.snapshot()) {
                    Ok(found) => *sweep = found,
                    Err(error) => {
                        let response = error_response(self.responder.kind(), error.into());
                        self.responder.respond(response);
                        return Evaluated::Done;
                    }
                }
            }
            if let StoreRequest::KvPrewrite(prewrite) = &mut self.request
                && prewrite.range_deletion.is_some()
                && let Err(error) = range_deletion::find(
                    prewrite,
                    &self.view,
                    &*engine.snapshot(),
                    self.arrival.entry_bytes_max,
                )
            {
                let response = error_response(self.responder.kind(), error);
                self.responder.respond(response);
                return Evaluated::Done;
            }
            let keys = match commands::latch_keys(&self.request) {
                Ok(keys) => keys,
                Err(invalid) => {
                    self.responder.invalid(invalid.to_string());
                    return Evaluated::Done;
                }
            };
            if let Some(clean) = region_locks::final_response(&self.request) {
                return self.next_page(token, clean, engine);
            }
            match self.acquire(keys, token) {
                Some(command) => self = command,
                None => return Evaluated::Done,
            }
        }
        let latches = self.latches.take();
        let mut group = Box::new(Group::new(&self, token, latches));
        group.gather(self);
        group.evaluate(engine)
    }

    /// Evaluates a new command from the cache alone. On a cache miss, returns the command with any
    /// latches that it has acquired.
    ///
    /// The lookups need no snapshot, because the latches keep other commands from changing the
    /// keys.
    pub fn evaluate_cached(
        mut self: Box<Self>,
        engine: &dyn Engine,
    ) -> Result<Evaluated, Box<Self>> {
        let is_small = match &self.request {
            StoreRequest::KvPrewrite(request) => {
                request.mutations.len() <= INLINE_KEYS_MAX && request.range_deletion.is_none()
            }
            StoreRequest::KvPessimisticLock(request) => request.mutations.len() <= INLINE_KEYS_MAX,
            StoreRequest::KvCommit(request) => request.keys.len() <= INLINE_KEYS_MAX,
            _ => false,
        };
        let is_new = self.latches.is_none() && self.awaited_key.is_none();
        if !is_small || !is_new {
            return Err(self);
        }
        let Some(token) = self.view.eval_token() else {
            return Err(self);
        };
        let Ok(keys) = commands::latch_keys(&self.request) else {
            return Err(self);
        };
        match self.acquire(keys, token) {
            Some(command) => self = command,
            None => return Ok(Evaluated::Done),
        }
        // Only a thread that may block can hand a lock over to its waiters in the same round.
        if self
            .latches
            .as_ref()
            .is_some_and(LatchGuard::has_lock_waiters)
        {
            return Err(self);
        }
        let latches = self.latches.take();
        let group = Group::new(&self, token, latches);
        group.evaluate_cached(self, engine)
    }

    /// Returns the command with its latches, or `None` if it is queued or has been rejected.
    fn acquire(self: Box<Self>, keys: Vec<Bytes>, token: EvalToken) -> Option<Box<Self>> {
        let view = self.view.clone();
        let arrived = self.arrival.at;
        match view.latches().acquire(keys, self) {
            Acquisition::Granted(mut command, guard) => {
                command.hold(guard);
                // Leadership or the key range may have changed before the latches were acquired.
                if view.eval_token() == Some(token) {
                    return Some(command);
                }
                command.responder.reject(region_error::stale_command());
            }
            Acquisition::Queued(key) => view.record_contention(&key, Contention::Queued, arrived),
            Acquisition::Rejected(command) => command.reject_busy(),
        }
        None
    }

    /// Stores the latches. A command that was woken from a lock wait passes the wake-up on if it
    /// fails.
    fn hold(&mut self, mut guard: LatchGuard) {
        if let Some(key) = &self.awaited_key {
            guard.on_release.locks.insert(key.clone(), LockState::Free);
        }
        self.latches = Some(guard);
    }

    /// Records that the command has been waiting for its latches, which it cannot note before it is queued.
    fn note_latch_wait(&self) {
        self.responder.enter_at(Stage::Lock, self.arrival.at);
    }

    /// Queues the command for evaluation.
    fn schedule(self: Box<Self>) {
        let scheduler = self.scheduler.clone();
        scheduler.schedule(Work::Command(self));
    }

    /// Asks the Raft worker to confirm leadership, or to wait for a leader.
    fn ask_worker(self: Box<Self>) -> Evaluated {
        if self.leader_confirmed {
            // Leadership was lost again, or a range deletion is in progress.
            self.responder.reject(region_error::stale_command());
            return Evaluated::Done;
        }
        let task = ReadTask {
            request: self.request,
            responder: self.responder,
            arrived: self.arrival.at,
        };
        Evaluated::Send(self.view.id(), Input::Read(task))
    }

    /// Runs a region-wide command on the next page of locks, then reschedules it for the remainder.
    fn next_page(
        mut self: Box<Self>,
        token: EvalToken,
        clean: StoreResponse,
        engine: &dyn Engine,
    ) -> Evaluated {
        // The group loads the delegate, which must happen before the engine is read.
        let group = Group::new(&self, token, None);
        let page = match region_locks::next_page(
            &self.request,
            self.view.range(),
            &mut self.page_end,
            &*engine.snapshot(),
            self.responder.tenant(),
        ) {
            Ok(Some(page)) => page,
            Ok(None) => return group.finish_unchanged(*self, clean),
            Err(error) => {
                let response = error_response(self.responder.kind(), error);
                self.responder.respond(response);
                return Evaluated::Done;
            }
        };
        let view = self.view.clone();
        let scheduler = self.scheduler.clone();
        let arrival = self.arrival;
        let kind = self.responder.kind();
        let placeholder = Responder::new(kind, Box::new(|_| {}));
        let whole = std::mem::replace(&mut self.responder, placeholder);
        let all = std::mem::replace(&mut self.request, page);
        let mut rest = Box::new(Self::new(all, whole, arrival, view, scheduler));
        rest.page_end = self.page_end.take();
        self.responder = Responder::new(kind, Box::new(AfterPage { rest, clean }));
        self.evaluate(engine)
    }
}

/// Continues a region-wide command once a page has the response `clean`.
struct AfterPage {
    rest: Box<TxnCommand>,
    clean: StoreResponse,
}

impl Caller for AfterPage {
    fn respond(self: Box<Self>, response: StoreResponse) {
        if response != self.clean || planted::is(Planted::ResolvedOnePage) {
            return self.rest.responder.respond(response);
        }
        self.rest.schedule();
    }

    fn enter(&self, stage: Stage, at: Option<Moment>) {
        if let Some(caller) = self.rest.responder.caller() {
            caller.enter(stage, at);
        }
    }
}

impl lock_wait::LockWaiter for TxnCommand {
    fn wake(self: Box<Self>) {
        self.schedule();
    }

    fn time_out(mut self: Box<Self>) {
        match self.locked.take() {
            Some(locked) => self.responder.respond(locked),
            None => self.responder.reject(region_error::stale_command()),
        }
    }

    fn fail(self: Box<Self>, error: KeyError) {
        let response = errors::pessimistic_lock_response(error);
        self.responder.respond(response);
    }

    fn is_wanted(&self) -> bool {
        self.responder.is_awaited()
    }
}

impl LatchWaiter for TxnCommand {
    fn wake(mut self: Box<Self>, guard: LatchGuard) {
        self.note_latch_wait();
        self.hold(guard);
        self.schedule();
    }
}

impl Evaluated {
    /// Returns the input for the Raft worker, if any. `now` must be read after the evaluation.
    ///
    /// A read-only result is answered here if the lease is still valid; otherwise it is confirmed
    /// through the log.
    pub fn next(self, now: Moment) -> Option<(RegionId, Input)> {
        let ReadOnly { lease, write } = match self {
            Self::Done => return None,
            Self::Send(region, input) => return Some((region, input)),
            Self::ReadOnly(unchanged) => *unchanged,
        };
        // A deposed leader could report a lock or a conflict that no longer exists, or miss a commit.
        let confirmed = lease.is_some_and(|lease| lease.confirm(now));
        if confirmed || planted::is(Planted::ReadOnlyResultUnconfirmed) {
            write.responder.done(Outcome::Done);
            return None;
        }
        Some((RegionId(write.context.region_id), Input::Write(write)))
    }
}

impl fmt::Debug for TxnCommand {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "TxnCommand({})", self.request.name())
    }
}
