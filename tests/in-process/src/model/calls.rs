//! Simulated RPCs between machines.
//!
//! Every call completes exactly once for its caller: with a response, with `NotSent` if no process
//! is listening, or with `Lost` after a connection reset or a timeout.

use crate::model::event::{Event, Message, RpcResult};
use crate::model::machine::Machine;
use crate::model::scheduler::Shared;
use crate::model::waiters::Pending;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_proto::api::{PdRequest, StoreRequest};

/// The request of an RPC.
#[allow(clippy::large_enum_variant, reason = "few at a time")]
pub enum RpcRequest {
    Store(StoreRequest),
    Pd(PdRequest),
}

/// Sends a request. The future completes within `timeout`.
pub fn call(
    scheduler: &Shared,
    from: Machine,
    to: Machine,
    rpc_request: RpcRequest,
    timeout: Duration,
) -> impl Future<Output = RpcResult> + Send + 'static {
    let id = {
        let mut scheduler = scheduler.lock();
        let id = scheduler.id();
        let pending = Pending {
            from,
            to,
            answer: None,
            waker: None,
        };
        scheduler.calls.0.insert(id, pending);
        let message = match rpc_request {
            RpcRequest::Store(request) => Message::StoreCall(id, from, Box::new(request)),
            RpcRequest::Pd(request) => Message::PdCall(id, Box::new(request), false),
        };
        scheduler.send(from, to, message);
        scheduler.after(timeout, Event::TimedOut(id));
        id
    };
    Call {
        scheduler: scheduler.clone(),
        id,
    }
}

struct Call {
    scheduler: Shared,
    id: u64,
}

impl Future for Call {
    type Output = RpcResult;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<RpcResult> {
        let mut scheduler = self.scheduler.lock();
        let Some(pending) = scheduler.calls.0.get_mut(&self.id) else {
            return Poll::Ready(RpcResult::Failed(CallError::Lost(
                "polled after completion".into(),
            )));
        };
        match pending.answer.take() {
            Some(answer) => {
                scheduler.calls.0.remove(&self.id);
                Poll::Ready(answer)
            }
            None => {
                pending.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.scheduler.lock().calls.0.remove(&self.id);
    }
}
