//! The transaction scheduler: acquires a command's latches, evaluates it and proposes its writes.
//!
//! The dispatcher wraps each transactional write in a [`TxnCommand`], which goes through these
//! steps:
//!
//! 1. Take the region's [`EvalToken`], which exists only on a leader that has applied an entry of
//!    its own term. Without one, ask the Raft worker to confirm leadership, as a read would.
//! 2. Acquire the latches of the keys, or queue behind their holders.
//! 3. Evaluate the command against an engine snapshot ([`crate::txn::commands`]).
//! 4. If it writes nothing and the lease is still valid, respond. Otherwise propose its rows under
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

use super::blocked::{Blocked, blocked};
use super::commands::{self, WriteResult, gc, prewrite, region_locks};
use super::gc::remaining_estimate;
use super::growth;
use crate::mvcc::cache_reader::CacheReader;
use crate::mvcc::errors;
use crate::mvcc::unresolved;
use crate::planted::{self, Planted};
use crate::raftstore::message::Input;
use crate::raftstore::read::{LeaseRead, error_response};
use crate::raftstore::task::{ReadTask, WriteTask};
use crate::raw::write;
use crate::region::concurrency_manager::MemoryLockGuard;
use crate::region::fence;
use crate::region::latch::LockHandover;
use crate::region::latch::{Acquisition, LatchGuard, LatchWaiter};
use crate::region::lock_wait::{self, LockWaitEntry};
use crate::region::view::{EvalToken, RegionView};
use crate::request::region_error;
use crate::request::responder::{Caller, PreparedResponse, Responder, WriteGuard};
use crate::request::{describe, take_context};
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use yadkv_engine::Engine;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::errorpb;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::KeyError;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{SweepEnd, Transact, TransactRow};

/// Maximum number of keys in a command that is evaluated inline on a service thread.
const INLINE_KEYS_MAX: usize = 16;

/// Runs commands on threads that may block on disk I/O. The methods themselves must not block; a
/// full scheduler rejects the command.
pub trait Scheduler: fmt::Debug + Send + Sync {
    /// Evaluates a new command inline and returns the input for the Raft worker, if any. Returns
    /// the command as the error if it needs the disk.
    fn try_evaluate(
        &self,
        command: Box<TxnCommand>,
    ) -> Result<Option<(RegionId, Input)>, Box<TxnCommand>> {
        Err(command)
    }

    /// Queues a command for evaluation.
    fn schedule(&self, command: Box<TxnCommand>);
}

/// A FIFO scheduler for single-threaded drivers.
#[derive(Debug, Default)]
pub struct CommandQueue(Mutex<VecDeque<Box<TxnCommand>>>);

impl CommandQueue {
    pub fn next(&self) -> Option<Box<TxnCommand>> {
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
    fn schedule(&self, command: Box<TxnCommand>) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push_back(command);
    }
}

/// A transactional write command that awaits evaluation.
pub struct TxnCommand {
    request: StoreRequest,
    responder: Responder,
    arrived: Moment,
    view: Arc<RegionView>,
    scheduler: Arc<dyn Scheduler>,
    latches: Option<LatchGuard>,
    /// Set once the Raft worker has confirmed that this peer is the leader.
    leader_confirmed: bool,
    /// The response to send if the lock wait times out.
    locked: Option<StoreResponse>,
    /// Set if the command was woken from a lock wait.
    was_woken: bool,
    /// A transaction that began at or before this timestamp may take no further locks.
    lock_floor: Ts,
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

/// A command that turned out to be a read.
pub struct ReadOnly {
    lease: Option<LeaseRead>,
    response: StoreResponse,
    write: WriteTask,
}

/// The guards of a proposed command. The in-memory locks are declared first, so that they are
/// dropped before the latches admit the next writer.
struct Guards {
    memory_locks: Option<MemoryLockGuard>,
    latches: Option<LatchGuard>,
}

impl WriteGuard for Guards {
    fn on_applied(&mut self) {
        // The engine has the write now. Unlock before the client can read it back.
        self.memory_locks = None;
        self.latches.on_applied();
    }
}

impl TxnCommand {
    pub fn new(
        request: StoreRequest,
        responder: Responder,
        arrived: Moment,
        view: Arc<RegionView>,
        scheduler: Arc<dyn Scheduler>,
    ) -> Self {
        Self {
            request,
            responder,
            arrived,
            view,
            scheduler,
            latches: None,
            leader_confirmed: false,
            locked: None,
            was_woken: false,
            lock_floor: Ts::ZERO,
        }
    }

    /// Refuses new locks of transactions that began at or before a timestamp.
    #[must_use]
    pub fn with_lock_floor(mut self, lock_floor: Ts) -> Self {
        self.lock_floor = lock_floor;
        self
    }

    /// Records that the Raft worker has confirmed leadership.
    #[must_use]
    pub fn confirmed(mut self) -> Self {
        self.leader_confirmed = true;
        self
    }

    /// Rejects the command with `ServerIsBusy`.
    pub fn reject_busy(self) {
        // Only one waiter is woken per release. If it vanished, the others would wait for a lock that is
        // free.
        if self.was_woken && self.latches.is_none() {
            let keys = commands::latch_keys(&self.request).unwrap_or_default();
            self.view.latches().defer_wake_up(keys);
        }
        self.responder
            .reject(region_error::busy("the transaction scheduler is full"));
    }

    /// Evaluates the command, or queues it for its latches. May block on disk I/O.
    pub fn evaluate(mut self: Box<Self>, engine: &dyn Engine) -> Evaluated {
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
            let latches = self.view.latches().clone();
            match latches.acquire(keys, self) {
                Acquisition::Granted(command, guard) => {
                    self = command;
                    self.hold(guard);
                }
                Acquisition::Queued => return Evaluated::Done,
                Acquisition::Rejected(command) => {
                    command.reject_busy();
                    return Evaluated::Done;
                }
            }
            // Leadership or the key range may have changed before the latches were acquired.
            if self.view.eval_token() != Some(token) {
                return self.reject_stale();
            }
        }
        match self.evaluate_latched(token, engine, None) {
            Ok(evaluated) => evaluated,
            // Only a cache miss returns the command, and this evaluation may read the disk.
            Err(command) => command.reject_stale(),
        }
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
            StoreRequest::KvPrewrite(request) => request.mutations.len() <= INLINE_KEYS_MAX,
            StoreRequest::KvCommit(request) => request.keys.len() <= INLINE_KEYS_MAX,
            _ => false,
        };
        let is_new = self.latches.is_none() && !self.was_woken;
        if !is_small || !is_new {
            return Err(self);
        }
        let Some(token) = self.view.eval_token() else {
            return Err(self);
        };
        let Ok(keys) = commands::latch_keys(&self.request) else {
            return Err(self);
        };
        let latches = self.view.latches().clone();
        match latches.acquire(keys, self) {
            Acquisition::Granted(command, guard) => {
                self = command;
                self.latches = Some(guard);
            }
            Acquisition::Queued => return Ok(Evaluated::Done),
            Acquisition::Rejected(command) => {
                command.reject_busy();
                return Ok(Evaluated::Done);
            }
        }
        if self.view.eval_token() != Some(token) {
            return Ok(self.reject_stale());
        }
        self.evaluate_latched(token, engine, Some(CacheReader::new(engine)))
    }

    /// Stores the latches. A command that was woken from a lock wait passes the wake-up on if it
    /// fails.
    fn hold(&mut self, mut guard: LatchGuard) {
        guard.on_release.wakes_waiters = self.was_woken;
        self.latches = Some(guard);
    }

    /// Rejects a command whose token is no longer valid.
    fn reject_stale(self) -> Evaluated {
        self.responder.reject(region_error::stale_command());
        Evaluated::Done
    }

    /// Evaluates the command under its latches. If a cache reader is given, uses only that and
    /// returns the command on a miss.
    fn evaluate_latched(
        self: Box<Self>,
        token: EvalToken,
        engine: &dyn Engine,
        cache: Option<CacheReader<'_>>,
    ) -> Result<Evaluated, Box<Self>> {
        // A fence that is raised after this check invalidates the token.
        let data =
            describe(&self.request).and_then(|(kind, context)| fence::needed_by(kind, context));
        if data.is_some_and(|data| self.view.applied().fence().covers(data)) {
            self.responder.reject(region_error::fenced(self.view.id()));
            return Ok(Evaluated::Done);
        }
        // The command may turn out to be a read, whose delegate must be loaded before the engine is read.
        let lease = LeaseRead::begin(self.view.clone());
        let memory_guard = match self.lock_in_memory(token) {
            Ok(memory_guard) => memory_guard,
            Err(error) => {
                self.responder.reject(error);
                return Ok(Evaluated::Done);
            }
        };
        let min_commit_ts = memory_guard
            .as_ref()
            .map(|memory_guard| memory_guard.commit_ts);
        let range = self.view.range();
        let result = match &cache {
            Some(cache) => commands::evaluate(&self.request, cache, range, min_commit_ts),
            None => commands::evaluate(&self.request, &*engine.snapshot(), range, min_commit_ts),
        };
        let quota = self.responder.caller().and_then(Caller::growth_limit);
        // The quota of a closed keyspace reads more rows, which this thread may not wait for.
        let needs_disk = quota.is_some_and(|quota| quota.is_closed());
        if cache.is_some_and(|cache| cache.has_missed() || needs_disk) {
            return Err(self);
        }
        let result = result.and_then(|mut result| {
            if let Some(quota) = quota {
                let kind = self.responder.kind();
                let request = &self.request;
                growth::limit(quota, kind, request, &mut result, engine, self.arrived)?;
            }
            Ok(result)
        });
        // Load the safe point after reading the engine: GC raises it before it deletes anything.
        let safe_point = self.view.applied().safe_point();
        let lock_floor = safe_point.max(self.lock_floor);
        Ok(match result {
            Ok(result)
                if let Some(start_ts) =
                    starts_below_safe_point(&self.request, &result, lock_floor) =>
            {
                let reason = errors::below_safe_point(&self.view, start_ts, lock_floor);
                self.responder.invalid(reason);
                Evaluated::Done
            }
            Ok(result)
                if let Some(start_ts) =
                    commits_below_safe_point(&self.request, &result, safe_point) =>
            {
                let unknown = region_error::txn_status_collected(start_ts, safe_point);
                self.responder.reject(unknown);
                Evaluated::Done
            }
            Ok(result) => self.finish(token, lease, result, memory_guard),
            Err(error) => {
                let response = error_response(self.responder.kind(), error);
                self.responder.respond(response);
                Evaluated::Done
            }
        })
    }

    /// Updates `max_ts`. For a 1PC or async-commit prewrite, also takes the in-memory locks, which
    /// determine its `min_commit_ts`.
    fn lock_in_memory(&self, token: EvalToken) -> Result<Option<MemoryLockGuard>, errorpb::Error> {
        let manager = self.view.concurrency_manager();
        if let Some(ts) = commands::read_ts(&self.request) {
            // The response reveals the keys as of this timestamp, so the command counts as a read.
            manager.update_max_ts(ts);
        }
        let StoreRequest::KvPrewrite(prewrite) = &self.request else {
            return Ok(None);
        };
        if !prewrite::needs_min_commit_ts(prewrite) {
            return Ok(None);
        }
        // An earlier leader may have served reads above `max_ts`. Only 2PC, whose commit timestamp comes from
        // PD, is sure to commit above them.
        if !manager.is_synced(token.term) {
            return if prewrite::cannot_fall_back(prewrite) {
                Err(region_error::max_ts_not_synced(self.view.id()))
            } else {
                Ok(None)
            };
        }
        let keys = prewrite::written_keys(prewrite);
        Ok(Some(manager.lock_keys(keys, prewrite::base_lock(prewrite))))
    }

    /// Turns the result into a proposal, a lock wait or a read-only response.
    fn finish(
        mut self: Box<Self>,
        token: EvalToken,
        lease: Option<LeaseRead>,
        result: WriteResult,
        mut memory_guard: Option<MemoryLockGuard>,
    ) -> Evaluated {
        assert!(
            result.rows.is_empty() || self.latches.is_some(),
            "rows are computed under their latches"
        );
        let frees = result.releases_lock();
        let locks = result.writes_lock();
        let context = describe(&self.request).map(|(_, context)| context);
        unresolved::queue_async_commit_locks(&self.view, context, &result.response);
        self.view.defer_locks(&result.deferred);
        if result.rows.is_empty()
            && let Some(blocked) = blocked(&self.request, self.responder.kind(), &result)
        {
            return self.wait(token, blocked);
        }
        let WriteResult { rows, response, .. } = result;
        let transact = transact(&self.request, rows, &response);
        let unchanged = transact.rows.is_empty() && transact.end.is_none();
        if planted::is(Planted::MemoryLocksDroppedEarly) {
            memory_guard = None;
        }
        if let Some(latches) = &mut self.latches {
            let holder = match &self.request {
                StoreRequest::KvPrewrite(request) if locks => Some(request.start_version),
                StoreRequest::KvPessimisticLock(request) if locks => Some(request.start_version),
                _ => None,
            };
            // A woken command that does not lock the key wakes the next waiter.
            latches.on_applied = LockHandover {
                wakes_waiters: frees || (self.was_woken && !locks),
                holder: holder.map(Ts),
            };
        }
        if planted::is(Planted::LatchFreedEarly) {
            self.latches = None;
        }
        // The guards travel with the responder, so every way in which the proposal can end releases them.
        let guards = Guards {
            memory_locks: memory_guard,
            latches: self.latches,
        };
        let operation = Operation::Transact(transact);
        let write = WriteTask {
            context: take_context(&mut self.request).unwrap_or_default(),
            bytes: write::bytes(&operation),
            operation,
            responder: self
                .responder
                .prepare(PreparedResponse::new(response.clone(), guards)),
            arrived: self.arrived,
            token: Some(token),
        };
        if !unchanged {
            return Evaluated::Send(self.view.id(), Input::Write(write));
        }
        Evaluated::ReadOnly(Box::new(ReadOnly {
            lease,
            response,
            write,
        }))
    }

    /// Releases the latches and enters the lock wait queue.
    fn wait(mut self: Box<Self>, token: EvalToken, blocked: Blocked) -> Evaluated {
        let Some(latches) = self.latches.take() else {
            self.responder.respond(blocked.response);
            return Evaluated::Done;
        };
        self.locked = Some(blocked.response);
        let view = self.view.clone();
        let waiting = LockWaitEntry {
            wait: blocked.wait,
            since: self.arrived,
            until: self.arrived.after(blocked.timeout),
            tenant: self.responder.tenant().map(|tenant| tenant.name.clone()),
            waiter: self,
        };
        if let Some(rejected) = latches.wait(waiting) {
            rejected.waiter.time_out();
        }
        view.mark_contended();
        if view.eval_token() != Some(token) {
            // The queue may have been drained just before this command entered it.
            view.latches().wake_all();
        }
        Evaluated::Done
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
            arrived: self.arrived,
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
        let lease = LeaseRead::begin(self.view.clone());
        let page = match region_locks::next_page(
            &self.request,
            self.view.range(),
            &*engine.snapshot(),
            self.responder.tenant(),
        ) {
            Ok(Some(page)) => page,
            Ok(None) => {
                return self.finish(token, lease, WriteResult::unchanged(clean), None);
            }
            Err(error) => {
                let response = error_response(self.responder.kind(), error);
                self.responder.respond(response);
                return Evaluated::Done;
            }
        };
        let view = self.view.clone();
        let scheduler = self.scheduler.clone();
        let arrived = self.arrived;
        let kind = self.responder.kind();
        let placeholder = Responder::new(kind, Box::new(|_| {}));
        let whole = std::mem::replace(&mut self.responder, placeholder);
        let all = std::mem::replace(&mut self.request, page);
        let then = move |response: StoreResponse| {
            if response != clean || planted::is(Planted::ResolvedOnePage) {
                return whole.respond(response);
            }
            let next = Self::new(all, whole, arrived, view, scheduler.clone());
            scheduler.schedule(Box::new(next));
        };
        self.responder = Responder::new(kind, Box::new(then));
        self.evaluate(engine)
    }
}

/// Builds the Raft log operation for a command's rows.
fn transact(request: &StoreRequest, rows: Vec<TransactRow>, response: &StoreResponse) -> Transact {
    let (StoreRequest::Sweep(sweep), StoreResponse::Sweep(swept)) = (request, response) else {
        return Transact {
            rows,
            ..Transact::default()
        };
    };
    let end = SweepEnd {
        before: remaining_estimate(sweep, swept),
        kept: sweep.kept,
    };
    Transact {
        rows,
        safe_point: sweep.safe_point,
        end: swept.next.is_empty().then_some(end),
        // Subtracting more would hide the garbage that has been written since the pass began.
        swept: sweep.before - end.before,
    }
}

/// Returns the `start_ts` of a prewrite or lock request that is at or below the safe point and
/// would take new locks or fail. GC may have removed its conflicts or its commit record. A retry
/// that finds its own locks is allowed.
fn starts_below_safe_point(
    request: &StoreRequest,
    result: &WriteResult,
    safe_point: Ts,
) -> Option<Ts> {
    let start_ts = match request {
        StoreRequest::KvPrewrite(request) => Ts(request.start_version),
        StoreRequest::KvPessimisticLock(request) => Ts(request.start_version),
        _ => return None,
    };
    let errors = match &result.response {
        StoreResponse::KvPrewrite(response) => &response.errors[..],
        StoreResponse::KvPessimisticLock(response) => &response.errors[..],
        _ => &[],
    };
    let fails = errors.iter().any(|error| error.locked.is_none());
    let is_old = start_ts <= safe_point && !planted::is(Planted::OldStartAccepted);
    (is_old && (fails || !result.rows.is_empty())).then_some(start_ts)
}

/// Returns the `start_ts` of a commit that finds no lock and is at or below the safe point. It may
/// be a retry of a successful commit whose record GC has removed.
fn commits_below_safe_point(
    request: &StoreRequest,
    result: &WriteResult,
    safe_point: Ts,
) -> Option<Ts> {
    let (StoreRequest::KvCommit(request), StoreResponse::KvCommit(response)) =
        (request, &result.response)
    else {
        return None;
    };
    let error = response.error.as_ref()?;
    let is_gone = error.txn_lock_not_found.is_some() && Ts(request.start_version) <= safe_point;
    is_gone.then_some(Ts(request.start_version))
}

impl lock_wait::LockWaiter for TxnCommand {
    fn wake(mut self: Box<Self>) {
        self.was_woken = true;
        let scheduler = self.scheduler.clone();
        scheduler.schedule(self);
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
        self.responder.caller().is_some_and(Caller::is_waiting)
    }
}

impl LatchWaiter for Box<TxnCommand> {
    fn wake(self: Box<Self>, guard: LatchGuard) {
        let mut command = *self;
        command.hold(guard);
        let scheduler = command.scheduler.clone();
        scheduler.schedule(command);
    }
}

impl Evaluated {
    /// Returns the input for the Raft worker, if any. `now` must be read after the evaluation.
    ///
    /// A read-only result is answered here if the lease is still valid; otherwise it is confirmed
    /// through the log.
    pub fn next(self, now: Moment) -> Option<(RegionId, Input)> {
        let ReadOnly {
            lease,
            response,
            write,
        } = match self {
            Self::Done => return None,
            Self::Send(region, input) => return Some((region, input)),
            Self::ReadOnly(unchanged) => *unchanged,
        };
        // A deposed leader could report a lock or a conflict that no longer exists, or miss a commit.
        let confirmed = lease.is_some_and(|lease| lease.confirm(now));
        if confirmed || planted::is(Planted::ReadOnlyResultUnconfirmed) {
            write.responder.respond(response);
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
