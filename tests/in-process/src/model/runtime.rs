//! Runs the real SDK on the simulation's clock, tasks and network.
//!
//! A call that finds no process fails with `NotSent`. One that loses its connection or times out
//! fails with `Lost`.

use super::calls::{RpcRequest, call};
use super::event::RpcResult;
use super::machine::Machine;
use super::scheduler::Shared;
use super::tasks::sleep;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::time::Duration;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::time::Moment;

/// The SDK runtime of one machine.
pub struct MachineRuntime {
    pub scheduler: Shared,
    /// The machine whose clock and links the SDK uses.
    pub machine: Machine,
}

impl Runtime for MachineRuntime {
    fn now(&self) -> Moment {
        self.scheduler.lock().moment(self.machine)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        sleep(&self.scheduler, self.machine, duration).boxed()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.scheduler.lock().spawned.push((self.machine, task));
    }

    fn random(&self) -> u64 {
        self.scheduler.lock().rngs.machine(self.machine).draw()
    }

    fn pd(
        &self,
        address: &str,
        request: PdRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PdResponse, CallError>> {
        let Some(to @ Machine::Pd(_)) = Machine::at(address) else {
            return futures::future::ready(Err(unknown(address))).boxed();
        };
        let asked = call(
            &self.scheduler,
            self.machine,
            to,
            RpcRequest::Pd(request),
            timeout,
        );
        async move {
            match asked.await {
                RpcResult::Pd(response) => Ok(*response),
                RpcResult::Failed(error) => Err(error),
                RpcResult::Store(_) => Err(CallError::Lost("a store answered".into())),
            }
        }
        .boxed()
    }

    fn store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
        let Some(to @ Machine::Store(_)) = Machine::at(address) else {
            return futures::future::ready(Err(unknown(address))).boxed();
        };
        let rpc_request = RpcRequest::Store(request);
        let asked = call(&self.scheduler, self.machine, to, rpc_request, timeout);
        async move {
            match asked.await {
                RpcResult::Store(response) => Ok(*response),
                RpcResult::Failed(error) => Err(error),
                RpcResult::Pd(_) => Err(CallError::Lost("a placement driver answered".into())),
            }
        }
        .boxed()
    }
}

fn unknown(address: &str) -> CallError {
    CallError::NotSent(format!("no server listens at {address}"))
}
