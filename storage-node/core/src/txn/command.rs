//! A transactional command on its way: from its caller through the latches and its verdict into the log.
//!
//! *Place*: [`crate::front`] makes a [`Judging`]; whoever may block on the disk judges it, and asks what is to be sent to the worker.
//!
//! *Life*:
//! ```text
//! the region is led here, and an entry of that term is applied?   else the worker is asked, as for a read
//! → latches (others may be in front: it is woken later)
//! → judged → nothing changes: answered, if the lease holds still
//!          → else the rows go to the worker, for this term alone → applied → answered, latches free
//! ```
//!
//! *Invariants*: the right to judge is looked at before the engine is. Latches are free only when the outcome is known, or
//! nobody here can learn it.
//!
//! *Next stop*: [`super::judge`].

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

/// Keys of a command that is judged where others wait for the thread.
const SMALL: usize = 16;

/// Whoever judges commands where blocking on the disk is allowed. Must not block itself; one that is full refuses the
/// command.
pub trait Judges: fmt::Debug + Send + Sync {
    /// Judges a new command at once, if that takes no disk; what is to be sent to the worker then. Given back if not.
    fn judge_now(&self, command: Box<Judging>) -> Result<Option<(RegionId, Input)>, Box<Judging>> {
        Err(command)
    }

    /// Takes a command to judge.
    fn take(&self, command: Box<Judging>);
}

/// Commands in the order in which they are to be judged, for drivers that do one thing after the other.
#[derive(Debug, Default)]
pub struct Desk(Mutex<VecDeque<Box<Judging>>>);

impl Desk {
    /// The next one.
    pub fn next(&self) -> Option<Box<Judging>> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .pop_front()
    }

    /// Whether nothing waits.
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

/// A command that is to be judged.
pub struct Judging {
    request: StoreRequest,
    responder: Responder,
    arrived: Moment,
    view: Arc<RegionView>,
    judges: Arc<dyn Judges>,
    latches: Option<Guard>,
    /// The worker has said that this replica leads.
    was_asked: bool,
    /// What is to be said if others keep a lock for too long.
    locked: Option<StoreResponse>,
    /// It has waited for a lock, and comes now that the key is free.
    was_next: bool,
}

/// What has become of it.
pub enum Judged {
    /// It waits, or is answered.
    Over,
    /// It goes to the worker.
    Send(RegionId, Input),
    /// It changes nothing: its answer is true if this replica leads still.
    Unchanged(Box<Unchanged>),
}

/// A verdict that changes nothing: a read.
pub struct Unchanged {
    lease: Option<LeaseRead>,
    answer: StoreResponse,
    write: WriteTask,
}

impl Judging {
    /// A command for the region that a view shows.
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

    /// The same, after the worker has confirmed that this replica leads.
    #[must_use]
    pub fn confirmed(mut self) -> Self {
        self.was_asked = true;
        self
    }

    /// Refuses it: too many wait.
    pub fn refuse_busy(self) {
        if self.was_next && self.latches.is_none() {
            let keys = judge::keys_of(&self.request).unwrap_or_default();
            self.view.latches().leave(keys);
        }
        self.responder
            .refuse(refusal::busy("too many commands wait to be judged"));
    }

    /// Judges it, or lets it wait for its turn. May block on the disk.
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
            // What it waited for may have taken the right to judge away, or other borders have come.
            if self.view.may_judge() != Some(right) {
                return self.refuse_lost();
            }
        }
        match self.decide(right, engine, None) {
            Ok(judged) => judged,
            // Everything may be read.
            Err(command) => command.refuse_lost(),
        }
    }

    /// Likewise without the disk, of a command that nobody has judged yet; given back if more has to be looked up than is in
    /// memory, with the latches that it has by then.
    ///
    /// What is looked up one after the other belongs together: nobody else changes these keys meanwhile.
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

    /// Has its latches from now on. Whatever ends it, the one behind it is woken if it was.
    fn hold(&mut self, mut guard: Guard) {
        guard.frees = self.was_next;
        self.latches = Some(guard);
    }

    /// What it was to be judged by may be true no more.
    fn refuse_lost(self) -> Judged {
        self.responder.refuse(refusal::stale_command());
        Judged::Over
    }

    /// Judges it under its latches, by what is known without the disk if that is given; given back if it does not suffice.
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
        // After the engine was looked at: what it lacks is named by then.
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
            // Like any other read that fails.
            Err(error) => {
                let answer = failed(self.responder.kind(), error);
                self.responder.answer(answer);
                Judged::Over
            }
        })
    }

    /// A transaction that this command may commit, or that its locks may, is shown to readers and given its earliest time.
    fn enter(&self, right: JudgedIn) -> Result<Option<Entered>, errorpb::Error> {
        let horizon = self.view.horizon();
        if let Some(ts) = judge::looks_at(&self.request) {
            // What a key was is told as of a time, like anything that is read.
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

    /// What changes something goes through the log; the rest may be told at once.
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
            // Who was next and does not take the key leaves it to the one behind.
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

    /// Comes again once the key is free.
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
            // Those that waited were sent away, perhaps before this one came.
            view.latches().dismiss();
        }
        Judged::Over
    }

    /// Nobody knows here whether this replica leads: the worker does, or waits for a leader.
    fn ask_worker(self: Box<Self>) -> Judged {
        if self.was_asked {
            // It led a moment ago, or a range is being deleted.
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

    /// Deals with the next locks of a whole region, and comes again for those behind them.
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

/// What goes into the log.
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

/// When the transaction began that a command begins here, or refuses to, if that was before the safe point: what it conflicts with,
/// or that it was committed, may be gone. Those that have locks go on.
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

/// When the transaction began that is to be committed here and has no lock, if what is known of those that have ended may be gone:
/// a commit whose answer was lost comes again.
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
    /// What the worker is sent, at a time that was read after the command was judged. What changes nothing is answered if this
    /// replica led still; else its verdict goes through the log.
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
        write!(formatter, "Judging({})", self.request.name())
    }
}
