//! The deadline, exponential backoff and retry safety of one call.
//!
//! A [`RetryBudget`] records whether any failed attempt may have been executed. It returns
//! [`Error::Unavailable`] only if none can have changed data, and it never retries an
//! [`Effect::Once`] request that may have been executed.

use crate::error::Error;
use crate::observer::{CallTimer, Observer};
use crate::options::Options;
use crate::runtime::Runtime;
use futures::future::{Either, select};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::time::Moment;

/// The number of consecutive leader hints that are followed without backoff. Two replicas may point
/// at each other.
const QUICK_RETRIES_MAX: u32 = 3;
/// An attempt with less time would probably time out, and hide why the earlier ones failed.
const ATTEMPT_MIN: Duration = Duration::from_millis(10);
/// The limit of [`RetryBudget::reserve`].
const RESERVE_MAX: Duration = Duration::from_millis(500);

// ANCHOR: effect
/// The consequence of executing a request twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The request changes nothing.
    Read,
    /// The same, and any replica that is recent enough may serve it.
    StaleRead,
    /// The request is idempotent, like a put or delete.
    Idempotent,
    /// The request must not be executed twice, like a compare-and-swap.
    Once,
    /// The caller or the store detects a repetition, so a retry is safe.
    Checked,
}
// ANCHOR_END: effect

/// The delay before the next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backoff {
    /// No delay, because the response corrected the route.
    None,
    Exponential,
    AtLeast(Duration),
}

/// A failed attempt that may be retried.
#[derive(Clone, Debug)]
pub(crate) struct Retry {
    pub(crate) wait: Backoff,
    /// True if the request may have been executed despite the failure.
    pub(crate) maybe_executed: bool,
    pub(crate) text: String,
}

impl Retry {
    /// The command was certainly not executed.
    pub(crate) fn not_executed(wait: Backoff, text: impl Into<String>) -> Self {
        Self {
            wait,
            maybe_executed: false,
            text: text.into(),
        }
    }

    /// The command may have been executed.
    pub(crate) fn unknown(text: impl Into<String>) -> Self {
        Self {
            wait: Backoff::Exponential,
            maybe_executed: true,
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
    attempt_timeout: Duration,
    /// The time that must be left after a backoff, a tenth of the timeout. A write that the deadline cuts short turns a
    /// certain failure into an unknown outcome.
    reserve: Duration,
    /// Doubles the attempt timeout after each lost response.
    timeout_grows: bool,
    next_backoff: Duration,
    backoff_max: Duration,
    quick: u32,
    has_waited: bool,
    attempts: u32,
    maybe_executed: bool,
    partly_done: bool,
    last: String,
    observer: Option<Arc<dyn Observer>>,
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
        let effect = match effect {
            Effect::Idempotent if !options.repeat_lost_writes => Effect::Once,
            effect => effect,
        };
        Self {
            runtime: runtime.clone(),
            call,
            effect,
            started,
            deadline: started.after(options.timeout),
            attempt_timeout: options.attempt_timeout,
            reserve: (options.timeout / 10).clamp(ATTEMPT_MIN, RESERVE_MAX),
            timeout_grows: false,
            next_backoff: options.backoff_min,
            backoff_max: options.backoff_max,
            quick: 0,
            has_waited: false,
            attempts: 0,
            maybe_executed: false,
            partly_done: false,
            last: String::new(),
            observer: options.observer.clone(),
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

    fn left(&self) -> Duration {
        self.deadline.since(self.runtime.now())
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
        if self.maybe_executed && self.effect == Effect::Once {
            return Err(self.give_up());
        }
        if retry.wait == Backoff::None && self.quick < QUICK_RETRIES_MAX {
            self.quick += 1;
            return Ok(());
        }
        self.quick = 0;
        let grown = self.next_backoff;
        self.next_backoff = (grown * 2).min(self.backoff_max);
        let backoff = match retry.wait {
            Backoff::AtLeast(least) => least.max(grown),
            Backoff::None | Backoff::Exponential => grown,
        };
        // Jitter keeps tasks that failed together from retrying together.
        let half = backoff / 2;
        let jitter = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).max(1);
        let backoff = half + Duration::from_nanos(self.runtime.random() % jitter);
        if backoff + self.reserve >= self.left() {
            return Err(self.give_up());
        }
        self.has_waited = true;
        self.runtime.sleep(backoff).await;
        Ok(())
    }

    /// Records a failed attempt without sleeping.
    pub(crate) fn note(&mut self, retry: &Retry) {
        if let Some(observer) = &self.observer {
            observer.attempt_failed(self.call);
        }
        self.maybe_executed |= retry.maybe_executed;
        if self.timeout_grows && retry.maybe_executed {
            self.attempt_timeout = self.attempt_timeout.saturating_mul(2);
        }
        self.last.clone_from(&retry.text);
    }

    /// Tells the observer that the call is about to wait for a lock.
    pub(crate) fn report_lock(&self, reason: &str) {
        if let Some(observer) = &self.observer {
            observer.blocked(self.call, self.elapsed(), reason);
        }
    }

    /// Records that part of the call has succeeded, and resets the backoff.
    pub(crate) fn progress(&mut self, options: &Options) {
        self.partly_done = true;
        self.reset_backoff(options);
    }

    /// Makes the next backoff the shortest one.
    pub(crate) fn reset_backoff(&mut self, options: &Options) {
        self.next_backoff = options.backoff_min;
        self.quick = 0;
    }

    /// Records progress and restarts the deadline, for calls with an unknown number of steps.
    pub(crate) fn renew(&mut self, options: &Options) {
        self.progress(options);
        self.maybe_executed = false;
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
        if (self.maybe_executed || self.partly_done)
            && !matches!(self.effect, Effect::Read | Effect::StaleRead)
        {
            return Error::OutcomeUnknown {
                call: self.call,
                attempts: self.attempts,
                last,
            };
        }
        Error::Unavailable {
            call: self.call,
            waited: self.runtime.now().since(self.started),
            attempts: self.attempts,
            last,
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

    pub(crate) fn refused(&self, reason: impl Into<String>) -> Error {
        Error::Refused {
            call: self.call,
            reason: reason.into(),
        }
    }
}
