//! Hooks for observing a client's latency and retries.
//!
//! Set one as [`crate::Options::observer`]. It does not change the client's behaviour, and a client
//! without one has no overhead. The `metrics` feature provides an observer for Prometheus.

use crate::runtime::{CallError, Runtime};
use crate::wrapper::Wrapper;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::region_error;
use yadkv_proto::time::Moment;

/// Receives client events. Its methods run on the calling task and must not block.
///
/// ```
/// use std::time::Duration;
/// use yadkv_client::observer::Observer;
///
/// #[derive(Debug)]
/// struct Slow;
///
/// impl Observer for Slow {
///     fn called(&self, call: &'static str, took: Duration) {
///         if took > Duration::from_millis(100) {
///             println!("{call} took {took:?}");
///         }
///     }
///     fn attempt_failed(&self, _: &'static str) {}
///     fn gave_up(&self, call: &'static str) {
///         println!("{call} failed");
///     }
///     fn requested(&self, _: &'static str, _: Duration, _: Option<&'static str>) {}
/// }
/// # let _: std::sync::Arc<dyn Observer> = std::sync::Arc::new(Slow);
/// ```
pub trait Observer: Debug + Send + Sync + 'static {
    /// Reports that a call has finished, including all its attempts.
    fn called(&self, call: &'static str, took: Duration);

    /// Reports a failed attempt, which is usually retried.
    fn attempt_failed(&self, call: &'static str);

    /// Reports that a call failed because it timed out or could not be retried safely.
    fn gave_up(&self, call: &'static str);

    /// Reports a finished request to a store or PD. `problem` names the kind of failure, if any.
    fn requested(&self, request: &'static str, took: Duration, problem: Option<&'static str>);

    /// Reports that a call, which began `waited` ago, keeps waiting for the lock that `reason` describes.
    fn blocked(&self, _call: &'static str, _waited: Duration, _reason: &str) {}
}

/// A runtime whose requests are observed.
pub(crate) struct Observed {
    runtime: Arc<dyn Runtime>,
    observer: Arc<dyn Observer>,
}

impl Observed {
    pub(crate) fn new(runtime: Arc<dyn Runtime>, observer: Arc<dyn Observer>) -> Self {
        Self { runtime, observer }
    }

    fn watch<T: Send + 'static>(
        &self,
        request: &'static str,
        answer: BoxFuture<'static, Result<T, CallError>>,
        problem: fn(&T) -> Option<&'static str>,
    ) -> BoxFuture<'static, Result<T, CallError>> {
        let runtime = self.runtime.clone();
        let observer = self.observer.clone();
        let began = runtime.now();
        async move {
            let answer = answer.await;
            let problem = match &answer {
                Ok(response) => problem(response),
                Err(CallError::NotSent(_)) => Some("not_sent"),
                Err(CallError::Lost(_)) => Some("lost"),
                Err(CallError::Refused(_)) => Some("refused"),
                Err(CallError::NotServed(_)) => Some("not_served"),
            };
            observer.requested(request, runtime.now().since(began), problem);
            answer
        }
        .boxed()
    }
}

impl Wrapper for Observed {
    fn inner(&self) -> &dyn Runtime {
        &*self.runtime
    }

    fn call_pd(
        &self,
        address: &str,
        request: PdRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PdResponse, CallError>> {
        let name = request.name();
        self.watch(name, self.runtime.pd(address, request, timeout), |_| None)
    }

    fn loses_no_calls(&self) -> bool {
        true
    }

    fn call_store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
        let name = request.name();
        let answer = self.runtime.store(address, request, timeout);
        self.watch(name, answer, |response| {
            response.region_error().map(region_error::kind)
        })
    }
}

/// Reports a call's duration when dropped. Clones belong to parts of the call and report nothing.
#[derive(Default)]
pub(crate) struct CallTimer(Option<TimedCall>);

struct TimedCall {
    runtime: Arc<dyn Runtime>,
    observer: Arc<dyn Observer>,
    call: &'static str,
    began: Moment,
}

impl CallTimer {
    pub(crate) fn new(
        runtime: &Arc<dyn Runtime>,
        observer: Option<&Arc<dyn Observer>>,
        call: &'static str,
    ) -> Self {
        Self(observer.map(|observer| TimedCall {
            runtime: runtime.clone(),
            observer: observer.clone(),
            call,
            began: runtime.now(),
        }))
    }
}

impl Clone for CallTimer {
    fn clone(&self) -> Self {
        Self(None)
    }
}

impl Drop for CallTimer {
    fn drop(&mut self) {
        if let Some(watched) = &self.0 {
            let took = watched.runtime.now().since(watched.began);
            watched.observer.called(watched.call, took);
        }
    }
}
