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

use super::blocked::{Blocked, blocked};
use super::errors;
use super::horizon::Entered;
use super::judge::{self, Verdict, prewrite, region, sweep};
use super::known::Known;
use super::latch::{Guard, Turn, Waiter};
use super::wait::{self, Waiting};
use crate::message::Input;
use crate::planted::{self, Planted};
use crate::raw::write;
use crate::read::{LeaseRead, failed};
use crate::refusal;
use crate::request::{ReadTask, WriteTask, describe, take_context};
use crate::respond::{Caller, Prepared, Responder};
use crate::view::{JudgedIn, RegionView};
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use yadkv_engine::Engine;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::errorpb;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::KeyError;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{SweepEnd, Transact, TransactRow};

/// Maximum number of keys in a command that is evaluated inline on a service thread.
const SMALL: usize = 16;

/// Runs commands on threads that may block on disk I/O. The methods themselves must not block; a
/// full scheduler rejects the command.
pub trait Judges: fmt::Debug + Send + Sync {
    /// Evaluates a new command inline and returns the input for the Raft worker, if any. Returns
    /// the command as the error if it needs the disk.
    fn judge_now(&self, command: Box<Judging>) -> Result<Option<(RegionId, Input)>, Box<Judging>> {
        Err(command)
    }

    /// Queues a command for evaluation.
    fn take(&self, command: Box<Judging>);
}

/// A FIFO scheduler for single-threaded drivers.
#[derive(Debug, Default)]
pub struct Desk(Mutex<VecDeque<Box<Judging>>>);

impl Desk {
    pub fn next(&self) -> Option<Box<Judging>> {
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

impl Judges for Desk {
    fn take(&self, command: Box<Judging>) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push_back(command);
    }
}

/// A transactional write command that awaits evaluation.
pub struct Judging {
    request: StoreRequest,
    responder: Responder,
    arrived: Moment,
    view: Arc<RegionView>,
    judges: Arc<dyn Judges>,
    latches: Option<Guard>,
    /// Set once the Raft worker has confirmed that this peer is the leader.
    was_asked: bool,
    /// The response to send if the lock wait times out.
    locked: Option<StoreResponse>,
    /// Set if the command was woken from a lock wait.
    was_next: bool,
}

/// The next step after an attempt to evaluate a command.
pub enum Judged {
    /// The command is queued or has been answered.
    Over,
    /// The command goes to the region's Raft worker.
    Send(RegionId, Input),
    /// The command writes nothing. Its response is valid if this peer is still the leader.
    Unchanged(Box<Unchanged>),
}

/// A command that turned out to be a read.
pub struct Unchanged {
    lease: Option<LeaseRead>,
    answer: StoreResponse,
    write: WriteTask,
}

impl Judging {
    pub fn new(
        request: StoreRequest,
        responder: Responder,
        arrived: Moment,
        view: Arc<RegionView>,
        judges: Arc<dyn Judges>,
    ) -> Self {
        Self {
            request,
            responder,
            arrived,
            view,
            judges,
            latches: None,
            was_asked: false,
            locked: None,
            was_next: false,
        }
    }

    /// Records that the Raft worker has confirmed leadership.
    #[must_use]
    pub fn confirmed(mut self) -> Self {
        self.was_asked = true;
        self
    }

    /// Rejects the command with `ServerIsBusy`.
    pub fn refuse_busy(self) {
        if self.was_next && self.latches.is_none() {
            let keys = judge::keys_of(&self.request).unwrap_or_default();
            self.view.latches().leave(keys);
        }
        self.responder
            .refuse(refusal::busy("the transaction scheduler is full"));
    }

    /// Evaluates the command, or queues it for its latches. May block on disk I/O.
    pub fn judge(mut self: Box<Self>, engine: &dyn Engine) -> Judged {
        let Some(right) = self.view.may_judge() else {
            return self.ask_worker();
        };
        if self.latches.is_none() {
            if let StoreRequest::Sweep(sweep) = &mut self.request {
                match sweep::find(sweep.clone(), self.view.range(), &*engine.snapshot()) {
                    Ok(found) => *sweep = found,
                    Err(error) => {
                        let answer = failed(self.responder.kind(), error.into());
                        self.responder.answer(answer);
                        return Judged::Over;
                    }
                }
            }
            let keys = match judge::keys_of(&self.request) {
                Ok(keys) => keys,
                Err(invalid) => {
                    self.responder.invalid(invalid.to_string());
                    return Judged::Over;
                }
            };
            if let Some(clean) = region::of_all(&self.request) {
                return self.next_page(right, clean, engine);
            }
            let latches = self.view.latches().clone();
            match latches.take(keys, self) {
                Turn::Now(command, guard) => {
                    self = command;
                    self.hold(guard);
                }
                Turn::Later => return Judged::Over,
                Turn::Never(command) => {
                    command.refuse_busy();
                    return Judged::Over;
                }
            }
            // Leadership or the key range may have changed before the latches were acquired.
            if self.view.may_judge() != Some(right) {
                return self.refuse_lost();
            }
        }
        match self.decide(right, engine, None) {
            Ok(judged) => judged,
            // Only a cache miss returns the command, and this evaluation may read the disk.
            Err(command) => command.refuse_lost(),
        }
    }

    /// Evaluates a new command from the cache alone. On a cache miss, returns the command with any
    /// latches that it has acquired.
    ///
    /// The lookups need no snapshot, because the latches keep other commands from changing the
    /// keys.
    pub fn judge_cached(mut self: Box<Self>, engine: &dyn Engine) -> Result<Judged, Box<Self>> {
        let is_small = match &self.request {
            StoreRequest::KvPrewrite(request) => request.mutations.len() <= SMALL,
            StoreRequest::KvCommit(request) => request.keys.len() <= SMALL,
            _ => false,
        };
        let is_new = self.latches.is_none() && !self.was_next;
        let (Some(right), true) = (self.view.may_judge(), is_small && is_new) else {
            return Err(self);
        };
        let Ok(keys) = judge::keys_of(&self.request) else {
            return Err(self);
        };
        let latches = self.view.latches().clone();
        match latches.take(keys, self) {
            Turn::Now(command, guard) => {
                self = command;
                self.latches = Some(guard);
            }
            Turn::Later => return Ok(Judged::Over),
            Turn::Never(command) => {
                command.refuse_busy();
                return Ok(Judged::Over);
            }
        }
        if self.view.may_judge() != Some(right) {
            return Ok(self.refuse_lost());
        }
        self.decide(right, engine, Some(Known::new(engine)))
    }

    /// Stores the latches. A command that was woken from a lock wait passes the wake-up on if it
    /// fails.
    fn hold(&mut self, mut guard: Guard) {
        guard.frees = self.was_next;
        self.latches = Some(guard);
    }

    /// Rejects a command whose token is no longer valid.
    fn refuse_lost(self) -> Judged {
        self.responder.refuse(refusal::stale_command());
        Judged::Over
    }

    /// Evaluates the command under its latches. If a cache reader is given, uses only that and
    /// returns the command on a miss.
    fn decide(
        self: Box<Self>,
        right: JudgedIn,
        engine: &dyn Engine,
        known: Option<Known<'_>>,
    ) -> Result<Judged, Box<Self>> {
        let lease = LeaseRead::begin(self.view.clone());
        let entered = match self.enter(right) {
            Ok(entered) => entered,
            Err(error) => {
                self.responder.refuse(error);
                return Ok(Judged::Over);
            }
        };
        let time = entered.as_ref().map(|entered| entered.commit_ts);
        let range = self.view.range();
        let verdict = match &known {
            Some(known) => judge::judge(&self.request, known, range, time),
            None => judge::judge(&self.request, &*engine.snapshot(), range, time),
        };
        if known.is_some_and(|known| known.misses()) {
            return Err(self);
        }
        // Load the safe point after reading the engine: GC raises it before it deletes anything.
        let safe_point = self.view.safe_point();
        Ok(match verdict {
            Ok(verdict) if let Some(start_ts) = begins(&self.request, &verdict, safe_point) => {
                let reason = errors::too_old(start_ts, safe_point);
                self.responder.invalid(reason);
                Judged::Over
            }
            Ok(verdict) if let Some(start_ts) = ended(&self.request, &verdict, safe_point) => {
                let unknown = refusal::forgotten(start_ts, safe_point);
                self.responder.refuse(unknown);
                Judged::Over
            }
            Ok(verdict) => self.conclude(right, lease, (verdict, entered)),
            Err(error) => {
                let answer = failed(self.responder.kind(), error);
                self.responder.answer(answer);
                Judged::Over
            }
        })
    }

    /// Updates `max_ts`. For a 1PC or async-commit prewrite, also takes the in-memory locks, which
    /// determine its `min_commit_ts`.
    fn enter(&self, right: JudgedIn) -> Result<Option<Entered>, errorpb::Error> {
        let horizon = self.view.horizon();
        if let Some(ts) = judge::looks_at(&self.request) {
            // The response reveals the keys as of this timestamp, so the command counts as a read.
            horizon.raise(ts);
        }
        let StoreRequest::KvPrewrite(prewrite) = &self.request else {
            return Ok(None);
        };
        if !prewrite::needs_time(prewrite) {
            return Ok(None);
        }
        if !horizon.is_synced(right.term) {
            return match prewrite::is_bound(prewrite) {
                true => Err(refusal::not_synced(self.view.id())),
                false => Ok(None),
            };
        }
        let keys = prewrite::changed(prewrite);
        Ok(Some(horizon.enter(keys, prewrite::lock(prewrite))))
    }

    /// Turns the result into a proposal, a lock wait or a read-only response.
    fn conclude(
        mut self: Box<Self>,
        right: JudgedIn,
        lease: Option<LeaseRead>,
        (verdict, mut entered): (Verdict, Option<Entered>),
    ) -> Judged {
        let (frees, locks) = (verdict.frees(), verdict.locks());
        let context = describe(&self.request).map(|(_, context)| context);
        self.view.meet_all(context, &verdict.answer);
        self.view.defer(&verdict.deferred);
        if verdict.rows.is_empty()
            && let Some(blocked) = blocked(&self.request, self.responder.kind(), &verdict)
        {
            return self.wait(right, blocked);
        }
        let Verdict { rows, answer, .. } = verdict;
        let transact = transact(&self.request, rows, &answer);
        let unchanged = transact.rows.is_empty() && transact.end.is_none();
        if planted::is(Planted::ComingDroppedEarly) {
            entered = None;
        }
        if let Some(latches) = &mut self.latches {
            let holder = match &self.request {
                StoreRequest::KvPrewrite(request) if locks => Some(request.start_version),
                StoreRequest::KvPessimisticLock(request) if locks => Some(request.start_version),
                _ => None,
            };
            // A woken command that does not lock the key wakes the next waiter.
            latches.then = (frees || (self.was_next && !locks), holder);
        }
        if planted::is(Planted::LatchFreedEarly) {
            self.latches = None;
        }
        let operation = Operation::Transact(transact);
        let write = WriteTask {
            context: take_context(&mut self.request).unwrap_or_default(),
            bytes: write::bytes(&operation),
            operation,
            responder: self
                .responder
                .prepare(Prepared::new(answer.clone(), self.latches).seen(entered)),
            arrived: self.arrived,
            judged: Some(right),
        };
        if !unchanged {
            return Judged::Send(self.view.id(), Input::Write(write));
        }
        Judged::Unchanged(Box::new(Unchanged {
            lease,
            answer,
            write,
        }))
    }

    /// Releases the latches and enters the lock wait queue.
    fn wait(mut self: Box<Self>, right: JudgedIn, blocked: Blocked) -> Judged {
        let Some(latches) = self.latches.take() else {
            self.responder.answer(blocked.response);
            return Judged::Over;
        };
        self.locked = Some(blocked.response);
        let view = self.view.clone();
        let waiting = Waiting {
            wait: blocked.wait,
            since: self.arrived,
            until: self.arrived.after(blocked.timeout),
            waiter: self,
        };
        if let Some(one_too_many) = latches.wait(waiting) {
            one_too_many.waiter.give_up();
        }
        view.contend();
        if view.may_judge() != Some(right) {
            // The queue may have been drained just before this command entered it.
            view.latches().dismiss();
        }
        Judged::Over
    }

    /// Asks the Raft worker to confirm leadership, or to wait for a leader.
    fn ask_worker(self: Box<Self>) -> Judged {
        if self.was_asked {
            // Leadership was lost again, or a range deletion is in progress.
            self.responder.refuse(refusal::stale_command());
            return Judged::Over;
        }
        let task = ReadTask {
            request: self.request,
            responder: self.responder,
            arrived: self.arrived,
        };
        Judged::Send(self.view.id(), Input::Read(task))
    }

    /// Runs a region-wide command on the next page of locks, then reschedules it for the remainder.
    fn next_page(
        mut self: Box<Self>,
        right: JudgedIn,
        clean: StoreResponse,
        engine: &dyn Engine,
    ) -> Judged {
        let lease = LeaseRead::begin(self.view.clone());
        let page = match region::next(&self.request, self.view.range(), &*engine.snapshot()) {
            Ok(Some(page)) => page,
            Ok(None) => return self.conclude(right, lease, (Verdict::unchanged(clean), None)),
            Err(error) => {
                let answer = failed(self.responder.kind(), error);
                self.responder.answer(answer);
                return Judged::Over;
            }
        };
        let (view, judges, arrived) = (self.view.clone(), self.judges.clone(), self.arrived);
        let kind = self.responder.kind();
        let nobody = Responder::new(kind, Box::new(|_| {}));
        let whole = std::mem::replace(&mut self.responder, nobody);
        let all = std::mem::replace(&mut self.request, page);
        let then = move |response: StoreResponse| {
            if response != clean || planted::is(Planted::ResolvedOnePage) {
                return whole.answer(response);
            }
            let next = Self::new(all, whole, arrived, view, judges.clone());
            judges.take(Box::new(next));
        };
        self.responder = Responder::new(kind, Box::new(then));
        self.judge(engine)
    }
}

/// Builds the Raft log operation for a command's rows.
fn transact(request: &StoreRequest, rows: Vec<TransactRow>, answer: &StoreResponse) -> Transact {
    let (StoreRequest::Sweep(sweep), StoreResponse::Sweep(swept)) = (request, answer) else {
        return Transact {
            rows,
            ..Transact::default()
        };
    };
    let end = SweepEnd {
        before: sweep.before.saturating_sub(swept.deleted),
        kept: sweep.kept,
    };
    Transact {
        rows,
        safe_point: sweep.safe_point,
        end: swept.next.is_empty().then_some(end),
        swept: swept.deleted,
    }
}

/// Returns the `start_ts` of a prewrite or lock request that is at or below the safe point and
/// would take new locks or fail. GC may have removed its conflicts or its commit record. A retry
/// that finds its own locks is allowed.
fn begins(request: &StoreRequest, verdict: &Verdict, safe_point: u64) -> Option<u64> {
    let start_ts = match request {
        StoreRequest::KvPrewrite(request) => request.start_version,
        StoreRequest::KvPessimisticLock(request) => request.start_version,
        _ => return None,
    };
    let errors = match &verdict.answer {
        StoreResponse::KvPrewrite(answer) => &answer.errors[..],
        StoreResponse::KvPessimisticLock(answer) => &answer.errors[..],
        _ => &[],
    };
    let refuses = errors.iter().any(|error| error.locked.is_none());
    let is_old = start_ts <= safe_point && !planted::is(Planted::OldStartAccepted);
    (is_old && (refuses || !verdict.rows.is_empty())).then_some(start_ts)
}

/// Returns the `start_ts` of a commit that finds no lock and is at or below the safe point. It may
/// be a retry of a successful commit whose record GC has removed.
fn ended(request: &StoreRequest, verdict: &Verdict, safe_point: u64) -> Option<u64> {
    let (StoreRequest::KvCommit(request), StoreResponse::KvCommit(answer)) =
        (request, &verdict.answer)
    else {
        return None;
    };
    let error = answer.error.as_ref()?;
    let is_gone = error.txn_lock_not_found.is_some() && request.start_version <= safe_point;
    is_gone.then_some(request.start_version)
}

impl wait::Waiter for Judging {
    fn again(mut self: Box<Self>) {
        self.was_next = true;
        let judges = self.judges.clone();
        judges.take(self);
    }

    fn give_up(mut self: Box<Self>) {
        match self.locked.take() {
            Some(locked) => self.responder.answer(locked),
            None => self.responder.refuse(refusal::stale_command()),
        }
    }

    fn fail(self: Box<Self>, error: KeyError) {
        let answer = errors::of_lock(error);
        self.responder.answer(answer);
    }

    fn is_wanted(&self) -> bool {
        self.responder.caller().is_some_and(Caller::waits)
    }
}

impl Waiter for Box<Judging> {
    fn wake(self: Box<Self>, guard: Guard) {
        let mut command = *self;
        command.hold(guard);
        let judges = command.judges.clone();
        judges.take(command);
    }
}

impl Judged {
    /// Returns the input for the Raft worker, if any. `now` must be read after the evaluation.
    ///
    /// A read-only result is answered here if the lease is still valid; otherwise it is confirmed
    /// through the log.
    pub fn next(self, now: Moment) -> Option<(RegionId, Input)> {
        let Unchanged {
            lease,
            answer,
            write,
        } = match self {
            Self::Over => return None,
            Self::Send(region, input) => return Some((region, input)),
            Self::Unchanged(unchanged) => *unchanged,
        };
        let confirmed = lease.is_some_and(|lease| lease.confirm(now));
        if confirmed || planted::is(Planted::VerdictUnconfirmed) {
            write.responder.answer(answer);
            return None;
        }
        Some((RegionId(write.context.region_id), Input::Write(write)))
    }
}

impl fmt::Debug for Judging {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "TxnCommand({})", self.request.name())
    }
}
