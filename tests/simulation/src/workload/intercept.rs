//! Clients whose store calls pass through a hook, which can delay, drop or repeat a chosen request, or
//! rewrite its response. Scripts use them for races that random faults rarely produce.

use super::ClientTask;
use crate::machine::Machine;
use crate::sdk_runtime::SimulatedRuntime;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_client::wrapper::Wrapper;
use yadkv_client::{Client, Options, TransactionClient};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::metapb::Peer;

pub(crate) type Answer = Result<StoreResponse, CallError>;
type Hook = Arc<dyn Fn(StoreCall) -> BoxFuture<'static, Answer> + Send + Sync>;

/// A request that the SDK wants to send to a store.
#[derive(Clone)]
pub(crate) struct StoreCall {
    pub(crate) request: StoreRequest,
    runtime: Arc<SimulatedRuntime>,
    address: String,
    timeout: Duration,
}

impl StoreCall {
    pub(crate) async fn send(self) -> Answer {
        let sent = self
            .runtime
            .store(&self.address, self.request, self.timeout);
        sent.await
    }

    /// Addresses the request to another peer of its region.
    pub(crate) fn redirect(&mut self, task: &ClientTask, peer: Peer) {
        let machine = Machine::Store(task.scheduler.lock().stores[&peer.store_id]);
        self.address = machine.address();
        if let Some(context) = self.request.context_mut() {
            context.peer = Some(peer);
        }
    }

    /// Fails the call at once, as a broken connection does. The request still reaches the store, after `delay`.
    pub(crate) fn detach(self, delay: Duration) -> Answer {
        let runtime = self.runtime.clone();
        let deliver = async move {
            self.runtime.sleep(delay).await;
            // The response goes to the broken connection.
            let _ = self.send().await;
        };
        runtime.spawn(deliver.boxed());
        Err(CallError::Lost("the connection broke".into()))
    }

    /// Lets the call time out without reaching the store.
    pub(crate) async fn lose(self) -> Answer {
        self.runtime.sleep(self.timeout).await;
        Err(CallError::Lost("timed out".into()))
    }
}

struct Intercepted {
    runtime: Arc<SimulatedRuntime>,
    hook: Hook,
}

impl Wrapper for Intercepted {
    fn inner(&self) -> &dyn Runtime {
        &*self.runtime
    }

    fn call_store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Answer> {
        (self.hook)(StoreCall {
            request,
            runtime: self.runtime.clone(),
            address: address.to_owned(),
            timeout,
        })
    }
}

impl ClientTask {
    /// Connects a client whose store calls `hook` answers.
    pub(crate) async fn intercepted<F>(
        &self,
        hook: impl Fn(StoreCall) -> F + Send + Sync + 'static,
    ) -> TransactionClient
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        self.intercepted_with_timeout(hook, self.options().timeout)
            .await
    }

    pub(crate) async fn intercepted_with_timeout<F>(
        &self,
        hook: impl Fn(StoreCall) -> F + Send + Sync + 'static,
        timeout: Duration,
    ) -> TransactionClient
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        self.intercepted_client(hook, timeout).await.transactions()
    }

    pub(crate) async fn intercepted_client<F>(
        &self,
        hook: impl Fn(StoreCall) -> F + Send + Sync + 'static,
        timeout: Duration,
    ) -> Client
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        let hook: Hook = Arc::new(move |call| hook(call).boxed());
        let runtime = || Intercepted {
            runtime: Arc::new(self.runtime()),
            hook: hook.clone(),
        };
        self.connect_with(
            runtime,
            Options {
                timeout,
                ..self.options()
            },
        )
        .await
    }
}
