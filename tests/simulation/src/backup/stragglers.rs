//! A runtime that delivers a copy of some fence and ingest requests much later, as if an earlier attempt
//! had been stuck in the network.

use crate::sdk_runtime::SimulatedRuntime;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::time::Moment;

/// The longest delay of a copy.
pub(super) const DELAY_MAX: Duration = Duration::from_secs(20);

pub(super) struct Stragglers(pub(super) Arc<SimulatedRuntime>);

impl Runtime for Stragglers {
    fn now(&self) -> Moment {
        self.0.now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.0.sleep(duration)
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(task);
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn pd(
        &self,
        address: &str,
        request: PdRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PdResponse, CallError>> {
        self.0.pd(address, request, timeout)
    }

    fn store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
        if matches!(request, StoreRequest::Fence(_) | StoreRequest::Ingest(_))
            && self.random().is_multiple_of(2)
        {
            let delay = Duration::from_millis(self.random() % DELAY_MAX.as_millis() as u64);
            let runtime = self.0.clone();
            let address = address.to_owned();
            let copy = request.clone();
            let late = async move {
                runtime.sleep(delay).await;
                let _ = runtime.store(&address, copy, timeout).await;
            };
            self.spawn(late.boxed());
        }
        self.0.store(address, request, timeout)
    }
}
