//! The deadline, exponential backoff and retry safety of one call.
//!
//! A [`RetryBudget`] records whether any failed attempt may have been executed. It returns
//! [`Error::Unavailable`] only if none can have changed data, and it never retries an
//! [`Effect::Once`] request that may have been executed.

use crate::error::Error;
use crate::observer::{Observer, Watch};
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

// ANCHOR: effect
/// The consequence of executing a request twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The request changes nothing.
    Read,
    /// The request is idempotent, like a put or delete.
    Repeatable,
    /// The request must not be executed twice, like a compare-and-swap.
    Once,
    /// The caller or the store detects a repetition, so a retry is safe.
    Checked,
}
// ANCHOR_END: effect

/// The delay before the next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// No delay, because the response corrected the route.
    None,
    Grow,
    AtLeast(Duration),
}

/// A failed attempt that may be retried.
#[derive(Clone, Debug)]
pub(crate) struct Trouble {
    pub(crate) wait: Wait,
    /// True if the request may have been executed despite the failure.
    pub(crate) maybe_done: bool,
    pub(crate) text: String,
}

impl Trouble {
    /// The command was certainly not executed.
    pub(crate) fn not_done(wait: Wait, text: impl Into<String>) -> Self {
        Self {
            wait,
            maybe_done: false,
            text: text.into(),
        }
    }

    /// The command may have been executed.
    pub(crate) fn unknown(text: impl Into<String>) -> Self {
        Self {
            wait: Wait::Grow,
            maybe_done: true,
            text: text.into(),
        }
    }
}

/// A failed attempt.
#[derive(Debug)]
pub(crate) enum Failure {
    Again(Trouble),
    Final(Error),
}

impl From<Trouble> for Failure {
    fn from(trouble: Trouble) -> Self {
        Self::Again(trouble)
    }
}

#[derive(Clone)]
pub(crate) struct Budget {
    runtime: Arc<dyn Runtime>,
    pub(crate) call: &'static str,
    effect: Effect,
    started: Moment,
    deadline: Moment,
    attempt_timeout: Duration,
    /// Doubles the attempt timeout after each lost response.
    is_long: bool,
    next_pause: Duration,
    pause_max: Duration,
    quick: u32,
    has_waited: bool,
    attempts: u32,
    maybe_done: bool,
    partly_done: bool,
    last: String,
    observer: Option<Arc<dyn Observer>>,
    _watch: Watch,
}

impl Budget {
    pub(crate) fn new(
        runtime: &Arc<dyn Runtime>,
        options: &Options,
        call: &'static str,
        effect: Effect,
    ) -> Self {
        let started = runtime.now();
        let effect = match effect {
            Effect::Repeatable if !options.repeat_lost_writes => Effect::Once,
            effect => effect,
        };
        Self {
            runtime: runtime.clone(),
            call,
            effect,
            started,
            deadline: started.after(options.timeout),
            attempt_timeout: options.attempt_timeout,
            is_long: false,
            next_pause: options.backoff_min,
            pause_max: options.backoff_max,
            quick: 0,
            has_waited: false,
            attempts: 0,
            maybe_done: false,
            partly_done: false,
            last: String::new(),
            observer: options.observer.clone(),
            _watch: Watch::new(runtime, options.observer.as_ref(), call),
        }
    }

    /// Lets the attempt timeout grow, for calls that read a whole region.
    pub(crate) fn of_long_work(mut self) -> Self {
        self.is_long = true;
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
    pub(crate) async fn pause(&mut self, trouble: Trouble) -> Result<(), Error> {
        self.note(&trouble);
        if self.maybe_done && self.effect == Effect::Once {
            return Err(self.give_up());
        }
        if trouble.wait == Wait::None && self.quick < QUICK_RETRIES_MAX {
            self.quick += 1;
            return Ok(());
        }
        self.quick = 0;
        let grown = self.next_pause;
        self.next_pause = (grown * 2).min(self.pause_max);
        let pause = match trouble.wait {
            Wait::AtLeast(least) => least.max(grown),
            Wait::None | Wait::Grow => grown,
        };
        // Jitter keeps tasks that failed together from retrying together.
        let half = pause / 2;
        let jitter = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).max(1);
        let pause = half + Duration::from_nanos(self.runtime.random() % jitter);
        if pause + ATTEMPT_MIN >= self.left() {
            return Err(self.give_up());
        }
        self.has_waited = true;
        self.runtime.sleep(pause).await;
        Ok(())
    }

    /// Records a failed attempt without sleeping.
    pub(crate) fn note(&mut self, trouble: &Trouble) {
        if let Some(observer) = &self.observer {
            observer.attempt_failed(self.call);
        }
        self.maybe_done |= trouble.maybe_done;
        if self.is_long && trouble.maybe_done {
            self.attempt_timeout = self.attempt_timeout.saturating_mul(2);
        }
        self.last.clone_from(&trouble.text);
    }

    /// Records that part of the call has succeeded, and resets the backoff.
    pub(crate) fn progress(&mut self, options: &Options) {
        self.partly_done = true;
        self.next_pause = options.backoff_min;
        self.quick = 0;
    }

    /// Records progress and restarts the deadline, for calls with an unknown number of steps.
    pub(crate) fn renew(&mut self, options: &Options) {
        self.progress(options);
        self.maybe_done = false;
        self.started = self.runtime.now();
        self.deadline = self.started.after(options.timeout);
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.has_waited
    }

    pub(crate) fn is_maybe_done(&self) -> bool {
        self.maybe_done
    }

    fn give_up(&self) -> Error {
        if let Some(observer) = &self.observer {
            observer.gave_up(self.call);
        }
        let last = match self.last.as_str() {
            "" => "no attempt has ended".to_owned(),
            last => last.to_owned(),
        };
        if (self.maybe_done || self.partly_done) && self.effect != Effect::Read {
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

    pub(crate) fn refused(&self, reason: impl Into<String>) -> Error {
        Error::Refused {
            call: self.call,
            reason: reason.into(),
        }
    }
}
