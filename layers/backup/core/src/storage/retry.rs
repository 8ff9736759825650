//! Waits out the failures of a destination.
//!
//! A job retries the request or the task that has failed, instead of starting again, so it keeps all its progress.
//! Each request has the whole retry time to itself.

use super::{Listing, Storage};
use crate::error::{Error, Result};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use jiff::SignedDuration;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::time::Moment;

/// A server that throttles needs longer delays than one of the cluster.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(15));

/// The retries of all requests and tasks of one job.
pub struct Retries {
    runtime: Arc<dyn Runtime>,
    state: Mutex<State>,
}

struct State {
    retry_time: Duration,
    /// The number of requests that have failed and are not over.
    waiting: usize,
    /// The failure of the first of them.
    problem: Option<String>,
}

impl Retries {
    pub fn new(runtime: Arc<dyn Runtime>, retry_time: Duration) -> Arc<Self> {
        let state = Mutex::new(State {
            retry_time,
            waiting: 0,
            problem: None,
        });
        Arc::new(Self { runtime, state })
    }

    /// Returns an object store that retries the requests of another.
    pub fn wrap(self: &Arc<Self>, inner: Arc<dyn Storage>) -> Arc<dyn Storage> {
        Arc::new(Retrying {
            inner,
            retries: self.clone(),
            has_read: false.into(),
            has_written: false.into(),
            has_deleted: false.into(),
        })
    }

    /// Returns the reason why the job is waiting, if it is.
    pub(crate) fn problem(&self) -> Option<String> {
        self.state.lock().problem.clone()
    }

    /// Passes all further failures on, for a job that has its own way to wait.
    pub(crate) fn stop_waiting(&self) {
        self.state.lock().retry_time = Duration::ZERO;
    }

    /// Begins a request, which gets at least `attempts_min` attempts however short the retry time is.
    pub(crate) fn begin(&self, attempts_min: u32) -> Retry<'_> {
        Retry {
            retries: self,
            attempts_min,
            failures: 0,
            backoff: BACKOFF,
            failing_since: None,
        }
    }
}

/// The retries of one request or task.
pub(crate) struct Retry<'a> {
    retries: &'a Retries,
    attempts_min: u32,
    failures: u32,
    backoff: Backoff,
    failing_since: Option<Moment>,
}

impl Retry<'_> {
    /// Waits before the next attempt, or returns the error if there is none. `has_worked` says whether such a
    /// request has succeeded earlier in the job.
    pub(crate) async fn wait(&mut self, error: Error, has_worked: bool) -> Result<()> {
        let may_pass = match error {
            Error::Storage(_) => true,
            Error::Denied(_) => has_worked,
            _ => false,
        };
        if !may_pass {
            return Err(error);
        }
        let runtime = &self.retries.runtime;
        let now = runtime.now();
        let retry_time = self.record(&error, now);
        let waited = now.since(self.failing_since.unwrap_or(now));
        if self.failures >= self.attempts_min && waited >= retry_time {
            return Err(error);
        }
        let backoff = self.backoff.delay(runtime.random());
        tracing::warn!(%error, failures = self.failures, ?backoff, "retrying a request to the backup destination");
        runtime.sleep(backoff).await;
        Ok(())
    }

    /// Counts a failure, and returns the retry time.
    fn record(&mut self, error: &Error, now: Moment) -> Duration {
        let mut state = self.retries.state.lock();
        self.failures += 1;
        if self.failing_since.is_none() {
            self.failing_since = Some(now);
            state.waiting += 1;
        }
        if state.problem.is_none() && !state.retry_time.is_zero() {
            let limit = SignedDuration::try_from(state.retry_time).unwrap_or(SignedDuration::MAX);
            state.problem = Some(format!("retrying for up to {limit:#}: {error}"));
        }
        state.retry_time
    }
}

impl Drop for Retry<'_> {
    fn drop(&mut self) {
        if self.failing_since.is_some() {
            let mut state = self.retries.state.lock();
            state.waiting -= 1;
            if state.waiting == 0 {
                state.problem = None;
            }
        }
    }
}

struct Retrying {
    inner: Arc<dyn Storage>,
    retries: Arc<Retries>,
    /// Credentials may allow one kind of request and never another.
    has_read: AtomicBool,
    has_written: AtomicBool,
    has_deleted: AtomicBool,
}

impl Retrying {
    async fn call<'a, T>(
        &self,
        has_worked: &AtomicBool,
        request: impl Fn() -> BoxFuture<'a, Result<T>>,
    ) -> Result<T> {
        let mut retry = self.retries.begin(1);
        loop {
            let error = match request().await {
                Ok(response) => {
                    has_worked.store(true, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) => error,
            };
            retry
                .wait(error, has_worked.load(Ordering::Relaxed))
                .await?;
        }
    }
}

impl Storage for Retrying {
    fn get<'a>(&'a self, name: &'a str, size_max: u64) -> BoxFuture<'a, Result<Option<Bytes>>> {
        let request = move || self.inner.get(name, size_max);
        self.call(&self.has_read, request).boxed()
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<()>> {
        let request = move || self.inner.put(name, bytes.clone());
        self.call(&self.has_written, request).boxed()
    }

    /// A retry can find the object of its own first attempt. Commits recognise their earlier effect.
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<bool>> {
        let request = move || self.inner.create(name, bytes.clone());
        self.call(&self.has_written, request).boxed()
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        let request = move || self.inner.delete(name);
        self.call(&self.has_deleted, request).boxed()
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>> {
        let request = move || self.inner.list(folder);
        self.call(&self.has_read, request).boxed()
    }

    fn without_retries(&self) -> Option<&dyn Storage> {
        Some(&*self.inner)
    }
}
