//! A runtime that delivers a copy of some fence and ingest requests much later, as if an earlier attempt
//! had been stuck in the network.

use crate::sdk_runtime::SimulatedRuntime;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_client::wrapper::Wrapper;
use yadkv_proto::api::{StoreRequest, StoreResponse};

/// The longest delay of a copy.
pub(super) const DELAY_MAX: Duration = Duration::from_secs(20);

pub(super) struct Stragglers(pub(super) Arc<SimulatedRuntime>);

impl Wrapper for Stragglers {
    fn inner(&self) -> &dyn Runtime {
        &*self.0
    }

    fn call_store(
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
