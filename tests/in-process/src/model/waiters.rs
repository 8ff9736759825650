//! The RPCs and timers that tasks wait for. The scheduler owns them, and events complete them.

use crate::model::event::RpcResult;
use crate::model::machine::Machine;
use std::collections::BTreeMap;
use std::task::Waker;

/// An RPC in flight.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) from: Machine,
    pub(crate) to: Machine,
    pub(crate) answer: Option<RpcResult>,
    pub(crate) waker: Option<Waker>,
}

/// The RPCs in flight, by id.
#[derive(Debug, Default)]
pub struct Calls(pub(crate) BTreeMap<u64, Pending>);

impl Calls {
    /// Returns the caller, or `None` if the call has completed.
    pub fn caller(&self, call: u64) -> Option<Machine> {
        self.0
            .get(&call)
            .filter(|call| call.answer.is_none())
            .map(|call| call.from)
    }

    /// Completes a call, unless it has already completed.
    pub fn end(&mut self, call: u64, answer: RpcResult) {
        if let Some(pending) = self.0.get_mut(&call)
            && pending.answer.is_none()
        {
            pending.answer = Some(answer);
            if let Some(waker) = pending.waker.take() {
                waker.wake();
            }
        }
    }

    /// Returns the ids of the pending calls to `machine`.
    pub fn at(&self, machine: Machine) -> Vec<u64> {
        let open = self
            .0
            .iter()
            .filter(|(_, call)| call.to == machine && call.answer.is_none());
        open.map(|(id, _)| *id).collect()
    }
}

/// The timer of a sleeping task.
#[derive(Debug, Default)]
pub struct Timer {
    pub(crate) fired: bool,
    pub(crate) waker: Option<Waker>,
}

impl Timer {
    /// Wakes the task.
    pub fn fire(&mut self) {
        self.fired = true;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
