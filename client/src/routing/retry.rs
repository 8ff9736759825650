//! The deadline, exponential backoff and retry safety of one call.
//!
//! A [`RetryBudget`] records whether any failed attempt may have been executed. It returns
//! [`Error::Unavailable`] only if none can have changed data, and it repeats a raw write that may have been executed
//! only under the same [id](super::writers).

use super::throttle::{Place, Turn};
use super::writers::Ticket;
use crate::error::{Error, LOCKED};
use crate::observer::{CallTimer, Observer};
use crate::options::Options;
use crate::runtime::Runtime;
use crate::spans::CallSpan;
use futures::future::{Either, select};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::extensionpb::{WriteId, WriteIdExpired};
use yadkv_proto::time::Moment;

/// The number of consecutive leader hints that are followed without backoff. Two replicas may point
/// at each other.
const QUICK_RETRIES_MAX: u32 = 3;
/// An attempt with less time would probably time out, and hide why the earlier ones failed.
const ATTEMPT_MIN: Duration = Duration::from_millis(10);
/// The limit of [`RetryBudget::reserve`].
const RESERVE_MAX: Duration = Duration::from_millis(500);
/// The bytes of finished requests and responses that give a call one more second.
const BYTES_PER_SECOND_MIN: usize = 100 << 10;
/// The work of a key apart from its bytes.
const ITEM_BYTES: usize = 100;

// ANCHOR: effect
/// The consequence of executing a request twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The request changes nothing.
    Read,
    /// The same, and any replica that is recent enough may serve it.
    StaleRead,
    /// The request must not be executed twice, like a put or a compare-and-swap.
    Once,
    /// The same, for one of the requests of a batch or a range deletion.
    OncePerKey,
    /// The caller or the store detects a repetition, so a retry is safe.
    Checked,
}
// ANCHOR_END: effect

/// The delay before the next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// No delay, because the response corrected the route.
    None,
    Exponential,
    AtLeast(Duration),
}

/// A failed attempt that may be retried.
#[derive(Clone, Debug)]
pub(crate) struct Retry {
    pub(crate) wait: Wait,
    /// True if the request may have been executed despite the failure.
    pub(crate) maybe_executed: bool,
    /// Set if the store has refused the id of a write.
    pub(crate) expired: Option<WriteIdExpired>,
    pub(crate) text: String,
}

impl Retry {
    /// The command was certainly not executed.
    pub(crate) fn not_executed(wait: Wait, text: impl Into<String>) -> Self {
        Self {
            wait,
            maybe_executed: false,
            expired: None,
            text: text.into(),
        }
    }

    /// The command may have been executed.
    pub(crate) fn unknown(text: impl Into<String>) -> Self {
        Self {
            wait: Wait::Exponential,
            maybe_executed: true,
            expired: None,
            text: text.into(),
        }
    }
}

/// A failed attempt.
#[derive(Debug)]
pub(crate) enum Failure {
    Retryable(Retry),
    Final(Error),
    /// Access control has refused the attempt. Unlike a timeout of one shard, that ends a whole batch.
    Denied(Error),
}

impl From<Retry> for Failure {
    fn from(retry: Retry) -> Self {
        Self::Retryable(retry)
    }
}

#[derive(Clone)]
pub(crate) struct RetryBudget {
    runtime: Arc<dyn Runtime>,
    pub(crate) call: &'static str,
    effect: Effect,
    started: Moment,
    deadline: Moment,
    /// The time before the deadline that is kept free once an attempt may have been executed.
    settling_time: Duration,
    /// The call waits for no lock after this time.
    lock_deadline: Option<Moment>,
    /// The id of a raw write.
    pub(super) ticket: Option<Ticket>,
    /// A refusal of that id since the last backoff.
    expired: Option<WriteIdExpired>,
    attempt_timeout: Duration,
    /// The time that must be left after a backoff, a tenth of the timeout. A write that the deadline cuts short turns a
    /// certain failure into an unknown outcome.
    reserve: Duration,
    /// Doubles the attempt timeout after each lost response.
    timeout_grows: bool,
    keeps_shards: bool,
    backoff: Backoff,
    quick: u32,
    has_waited: bool,
    attempts: u32,
    /// The failed attempts, including those that the parts of a batch have made with copies of this budget.
    failures: u32,
    maybe_executed: bool,
    partly_done: bool,
    /// True once the call has had its turn at an overloaded store.
    is_under_way: bool,
    /// The finished bytes that have not extended the deadline yet.
    credit: usize,
    last: String,
    observer: Option<Arc<dyn Observer>>,
    pub(crate) span: CallSpan,
    _timer: CallTimer,
}

impl RetryBudget {
    pub(crate) fn new(
        runtime: &Arc<dyn Runtime>,
        options: &Options,
        call: &'static str,
        effect: Effect,
    ) -> Self {
        let started = runtime.now();
        Self {
            runtime: runtime.clone(),
            call,
            effect,
            started,
            deadline: started.after(options.timeout),
            settling_time: Duration::ZERO,
            lock_deadline: None,
            ticket: None,
            expired: None,
            attempt_timeout: options.attempt_timeout,
            reserve: (options.timeout / 10).clamp(ATTEMPT_MIN, RESERVE_MAX),
            timeout_grows: false,
            keeps_shards: false,
            backoff: Backoff::new(options.backoff_min, options.backoff_max),
            quick: 0,
            has_waited: false,
            attempts: 0,
            failures: 0,
            maybe_executed: false,
            partly_done: false,
            is_under_way: false,
            credit: 0,
            last: String::new(),
            observer: options.observer.clone(),
            span: CallSpan::new(call, started),
            _timer: CallTimer::new(runtime, options.observer.as_ref(), call),
        }
    }

    /// Lets the attempt timeout grow, for calls that read a whole region.
    pub(crate) fn with_growing_timeout(mut self) -> Self {
        self.timeout_grows = true;
        self
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.runtime.now().since(self.started)
    }

    /// Ends the attempts early once one may have been executed, so that the last quarter of the timeout is left for
    /// finding out the outcome.
    pub(crate) fn with_settling_time(mut self) -> Self {
        self.settling_time = self.deadline.since(self.started) / 4;
        self
    }

    pub(crate) fn with_lock_deadline(mut self, deadline: Option<Moment>) -> Self {
        self.lock_deadline = deadline;
        self
    }

    /// Makes this call a step of another one, with the same deadlines.
    pub(crate) fn within(mut self, whole: &Self) -> Self {
        self.deadline = whole.deadline;
        self.lock_deadline = whole.lock_deadline;
        self
    }

    pub(crate) fn deadline(&self) -> Moment {
        self.deadline
    }

    fn left(&self) -> Duration {
        let left = self.deadline.since(self.runtime.now());
        if self.maybe_executed {
            left.saturating_sub(self.settling_time)
        } else {
            left
        }
    }

    /// Returns the time for which an attempt may last, if the store still has it.
    pub(super) fn time_for_attempt(&self) -> Duration {
        let left = self.deadline.since(self.runtime.now());
        left.saturating_sub(self.settling_time)
    }

    pub(super) fn is_first_attempt(&self) -> bool {
        self.failures == 0
    }

    /// Returns the call's place in the line for an overloaded store.
    pub(super) fn place(&self) -> Place {
        Place {
            started: self.started,
            is_under_way: self.is_under_way || self.partly_done,
        }
    }

    pub(super) fn set_under_way(&mut self) {
        self.is_under_way = true;
    }

    /// Waits for a turn at an overloaded store, for as long as an attempt could still follow.
    pub(super) async fn wait_for_turn(&mut self, turn: &mut Turn, store: u64) -> Result<(), Error> {
        if turn.is_due() {
            return Ok(());
        }
        let sleep = self.runtime.sleep(self.left().saturating_sub(self.reserve));
        if let Either::Left(_) = select(pin!(turn.wait()), sleep).await {
            return Ok(());
        }
        self.last = format!("store {store} is overloaded, so send less or add stores");
        Err(self.give_up())
    }

    /// Extends the deadline for finished work, to at most a whole timeout from now. A small call earns nothing.
    pub(crate) fn earn(&mut self, items: usize, bytes: usize, options: &Options) {
        self.credit += items * ITEM_BYTES + bytes;
        let earned = Duration::from_secs((self.credit / BYTES_PER_SECOND_MIN) as u64);
        self.credit %= BYTES_PER_SECOND_MIN;
        let latest = self.runtime.now().after(options.timeout);
        self.deadline = self.deadline.max(self.deadline.after(earned).min(latest));
    }

    /// Makes a batch get fail with `TooLarge`, instead of collecting its values from several smaller responses.
    pub(crate) fn with_one_response_per_shard(mut self) -> Self {
        self.keeps_shards = true;
        self
    }

    pub(super) fn may_shrink_shards(&self) -> bool {
        self.is_read() && !self.keeps_shards
    }

    fn is_read(&self) -> bool {
        matches!(self.effect, Effect::Read | Effect::StaleRead)
    }

    /// Returns how long a store may let the next attempt wait for a lock. It must report the lock before the attempt
    /// times out, or the lock of a dead client is never resolved, and the error blames the store.
    pub(crate) fn lock_wait_max(&self) -> Duration {
        let wait = self.left().min(self.attempt_timeout) / 2;
        match self.lock_deadline {
            Some(deadline) => wait.min(deadline.since(self.runtime.now())),
            None => wait,
        }
    }

    /// Returns whether the write can get an id now, and whether that is for parts.
    pub(super) fn wants_ticket(&self) -> Option<bool> {
        let is_new = self.ticket.is_none() && !self.maybe_executed;
        (is_new && self.is_raw_write()).then_some(self.effect == Effect::OncePerKey)
    }

    pub(super) fn write_id(&self) -> Option<WriteId> {
        self.ticket.as_ref().map(|ticket| ticket.id)
    }

    fn is_raw_write(&self) -> bool {
        matches!(self.effect, Effect::Once | Effect::OncePerKey)
    }

    /// Starts an attempt and returns its timeout.
    pub(crate) fn attempt(&mut self) -> Result<Duration, Error> {
        let left = self.left();
        if left.is_zero() || self.attempts > 0 && left < ATTEMPT_MIN {
            return Err(self.give_up());
        }
        self.attempts += 1;
        Ok(left.min(self.attempt_timeout))
    }

    /// Awaits a local future until the deadline.
    pub(crate) async fn wait_for<T>(&self, what: impl Future<Output = T>) -> Result<T, Error> {
        let sleep = self.runtime.sleep(self.left());
        match select(pin!(what), sleep).await {
            Either::Left((value, _)) => Ok(value),
            Either::Right(_) => Err(self.give_up()),
        }
    }

    /// Records a failed attempt and sleeps until the next one, or returns the call's final error.
    pub(crate) async fn backoff(&mut self, retry: Retry) -> Result<(), Error> {
        self.note(&retry);
        self.prepare_write()?;
        if retry.wait == Wait::None && self.quick < QUICK_RETRIES_MAX {
            self.quick += 1;
            return Ok(());
        }
        self.quick = 0;
        let advised = match retry.wait {
            Wait::AtLeast(least) => least,
            Wait::None | Wait::Exponential => Duration::ZERO,
        };
        let backoff = self.backoff.delay_from(advised, self.runtime.random());
        if backoff + self.reserve >= self.left() {
            return Err(self.give_up());
        }
        self.has_waited = true;
        self.runtime.sleep(backoff).await;
        Ok(())
    }

    /// Makes sure that the next attempt of a raw write cannot give it a second effect.
    fn prepare_write(&mut self) -> Result<(), Error> {
        let Some(ticket) = &mut self.ticket else {
            if self.maybe_executed && self.is_raw_write() {
                return Err(self.give_up());
            }
            return Ok(());
        };
        let Some(expired) = self.expired.take() else {
            return Ok(());
        };
        if ticket.has_lost_copy && !expired.is_void {
            self.maybe_executed = true;
            return Err(self.give_up());
        }
        // No request with the old id can still write the remaining keys.
        ticket.reissue(expired.issue_at_ms, self.runtime.now());
        self.maybe_executed = false;
        Ok(())
    }

    /// Backs off because of a live lock, which `reason` describes, or returns the call's final error.
    pub(crate) async fn wait_for_lock(&mut self, reason: String) -> Result<(), Error> {
        if let Some(observer) = &self.observer {
            observer.blocked(self.call, self.elapsed(), &reason);
        }
        let retry = Retry::not_executed(Wait::Exponential, reason);
        if self
            .lock_deadline
            .is_some_and(|deadline| deadline <= self.runtime.now())
        {
            self.note(&retry);
            return Err(self.give_up());
        }
        self.backoff(retry).await
    }

    /// Takes over the time that a step has earned, and its last failure, such as the lock for which it has waited.
    pub(crate) fn adopt(&mut self, step: &Self) {
        self.deadline = self.deadline.max(step.deadline);
        if !step.last.is_empty() {
            self.last.clone_from(&step.last);
        }
    }

    /// Records a failed attempt without sleeping.
    pub(crate) fn note(&mut self, retry: &Retry) {
        self.failures += 1;
        self.span.retry(&retry.text);
        if let Some(observer) = &self.observer {
            observer.attempt_failed(self.call);
        }
        // The deadline has ended an attempt that the store was holding back because of the lock.
        let is_cut_short = self.last.starts_with(LOCKED) && self.left() < ATTEMPT_MIN;
        if !is_cut_short {
            self.last.clone_from(&retry.text);
        }
        self.maybe_executed |= retry.maybe_executed;
        if self.timeout_grows && retry.maybe_executed {
            self.attempt_timeout = self.attempt_timeout.saturating_mul(2);
        }
        if let Some(ticket) = &mut self.ticket {
            ticket.has_lost_copy |= retry.maybe_executed;
            // Several parts can be refused in one round, and the new id must suit them all.
            let refusals = self.expired.into_iter().chain(retry.expired);
            self.expired = refusals.max_by_key(|expired| expired.issue_at_ms);
        }
    }

    /// Records that part of the call has succeeded, and resets the backoff.
    pub(crate) fn progress(&mut self, options: &Options) {
        self.partly_done = true;
        self.reset_backoff(options);
    }

    /// Makes the next backoff the shortest one.
    pub(crate) fn reset_backoff(&mut self, options: &Options) {
        self.backoff = Backoff::new(options.backoff_min, options.backoff_max);
        self.quick = 0;
    }

    /// Records progress and restarts the deadline, for calls with an unknown number of steps.
    pub(crate) fn renew(&mut self, options: &Options) {
        self.progress(options);
        self.maybe_executed = false;
        // A lost request may have covered the next step's keys too, before a split. Otherwise a new id keeps a long
        // call from outliving its receipt.
        self.ticket.take_if(|ticket| !ticket.has_lost_copy);
        self.started = self.runtime.now();
        self.deadline = self.started.after(options.timeout);
    }

    /// Returns whether this is the first attempt of a stale read. Retries go to the leader, because a
    /// follower may still have a lock that the client has just resolved.
    pub(crate) fn take_stale(&mut self) -> bool {
        let is_stale = self.effect == Effect::StaleRead;
        if is_stale {
            self.effect = Effect::Read;
        }
        is_stale
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.has_waited
    }

    pub(crate) fn may_have_executed(&self) -> bool {
        self.maybe_executed
    }

    fn give_up(&self) -> Error {
        if let Some(observer) = &self.observer {
            observer.gave_up(self.call);
        }
        let last = match self.last.as_str() {
            "" => "no attempt has ended".to_owned(),
            last => last.to_owned(),
        };
        self.unfinished(last)
    }

    /// Returns the error of a call that ends without a result.
    fn unfinished(&self, last: String) -> Error {
        let attempts = self.attempts.max(self.failures);
        if (self.maybe_executed || self.partly_done) && !self.is_read() {
            return Error::OutcomeUnknown {
                call: self.call,
                attempts,
                last,
            };
        }
        Error::Unavailable {
            call: self.call,
            waited: self.runtime.now().since(self.started),
            attempts,
            last,
        }
    }

    /// Converts `OutcomeUnknown` to `Unavailable`, for requests that cannot commit a transaction by themselves.
    pub(crate) fn without_effect(&self, error: Error) -> Error {
        match error {
            Error::OutcomeUnknown {
                call,
                attempts,
                last,
            } => Error::Unavailable {
                call,
                waited: self.elapsed(),
                attempts,
                last,
            },
            error => error,
        }
    }

    /// Returns the error for an attempt that access control has refused. An earlier one may have passed.
    pub(crate) fn denied(&self, reason: &str) -> Error {
        // The other shards of a prewrite commit nothing without this one.
        if self.effect == Effect::Checked && !self.maybe_executed {
            return self.refused(reason);
        }
        match self.unfinished(reason.to_owned()) {
            unknown @ Error::OutcomeUnknown { .. } => unknown,
            _ => self.refused(reason),
        }
    }

    /// Returns the error for an attempt that has failed for good. An earlier copy of a raw write may have succeeded.
    pub(super) fn after_earlier_copies(&self, error: Error) -> Error {
        if self.maybe_executed
            && self.is_raw_write()
            && !matches!(error, Error::OutcomeUnknown { .. })
        {
            return self.unfinished(error.to_string());
        }
        error
    }

    pub(crate) fn refused(&self, reason: impl Into<String>) -> Error {
        Error::Refused {
            call: self.call,
            reason: reason.into(),
        }
    }
}
