//! The adapter for a [`Runtime`] that changes some calls of another one.

use crate::runtime::{CallError, Runtime};
use futures::future::BoxFuture;
use std::time::Duration;
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::time::Moment;

/// A [`Runtime`] that forwards to [`Self::inner`] whatever it does not override.
#[cfg_attr(feature = "internal", visibility::make(pub))]
pub(crate) trait Wrapper: Send + Sync + 'static {
    /// Returns the wrapped runtime.
    fn inner(&self) -> &dyn Runtime;

    /// Implements [`Runtime::spawn`].
    fn spawn_task(&self, task: BoxFuture<'static, ()>) {
        self.inner().spawn(task);
    }

    /// Implements [`Runtime::pd`].
    fn call_pd(
        &self,
        address: &str,
        request: PdRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PdResponse, CallError>> {
        self.inner().pd(address, request, timeout)
    }

    /// Implements [`Runtime::detects_lost_calls`]. It is not forwarded, because a wrapper may lose calls itself.
    fn loses_no_calls(&self) -> bool {
        false
    }

    /// Implements [`Runtime::store`].
    fn call_store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
        self.inner().store(address, request, timeout)
    }
}

#[doc(hidden)]
impl<W: Wrapper> Runtime for W {
    fn now(&self) -> Moment {
        self.inner().now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.inner().sleep(duration)
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.spawn_task(task);
    }

    fn random(&self) -> u64 {
        self.inner().random()
    }

    fn pd(
        &self,
        address: &str,
        request: PdRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PdResponse, CallError>> {
        self.call_pd(address, request, timeout)
    }

    fn detects_lost_calls(&self) -> bool {
        self.loses_no_calls() && self.inner().detects_lost_calls()
    }

    fn store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
        self.call_store(address, request, timeout)
    }
}
