//! Runs the real SDK on the simulation's clock, tasks and network.
//!
//! A call that finds no process fails with `NotSent`. One that loses its connection or times out
//! fails with `Lost`.

use crate::calls::{Question, call};
use crate::event::Answer;
use crate::history::{History, Outcome};
use crate::machine::Machine;
use crate::scheduler::Shared;
use crate::tasks::sleep;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::PrewriteRequest;
use yadkv_proto::time::Moment;

/// The SDK runtime of one machine.
pub struct SimulatedRuntime {
    pub scheduler: Shared,
    /// The machine whose clock and links the SDK uses.
    pub machine: Machine,
    /// Records which attempts of a write may have been executed.
    pub copies: Option<Copies>,
}

impl Runtime for SimulatedRuntime {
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
        self.scheduler.lock().places.machine(self.machine).draw()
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
            Question::Pd(request),
            timeout,
        );
        async move {
            match asked.await {
                Answer::Pd(response) => Ok(*response),
                Answer::Failed(error) => Err(error),
                Answer::Store(_) => Err(CallError::Lost("a store answered".into())),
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
        let request = match self.machine {
            Machine::Client(HASTY) => hasty(request),
            _ => request,
        };
        let keys = written(&request);
        let (copies, scheduler) = (self.copies.clone(), self.scheduler.clone());
        let sent = scheduler.lock().now;
        let question = Question::Store(request);
        let asked = call(&self.scheduler, self.machine, to, question, timeout);
        async move {
            let answer = match asked.await {
                Answer::Store(response) => Ok(*response),
                Answer::Failed(error) => Err(error),
                Answer::Pd(_) => Err(CallError::Lost("a placement driver answered".into())),
            };
            if let Some(copies) = copies {
                let (fate, times) = (fate(&answer), (sent, scheduler.lock().now));
                keys.iter()
                    .for_each(|key| copies.answered(key, times, fate));
            }
            answer
        }
        .boxed()
    }
}

/// This client sends 1PC requests without `min_commit_ts`, as upstream clients do. Only the store's
/// `max_ts` then keeps its commits above earlier reads.
const HASTY: usize = 3;

fn hasty(request: StoreRequest) -> StoreRequest {
    match request {
        StoreRequest::KvPrewrite(prewrite) if prewrite.try_one_pc => {
            let min_commit_ts = 0;
            PrewriteRequest {
                min_commit_ts,
                ..*prewrite
            }
            .into()
        }
        request => request,
    }
}

/// Returns the keys of a write that the SDK may resend.
fn written(request: &StoreRequest) -> Vec<Bytes> {
    match request {
        StoreRequest::RawPut(put) => vec![put.key.clone()],
        StoreRequest::RawBatchPut(put) => put.pairs.iter().map(|pair| pair.key.clone()).collect(),
        StoreRequest::RawDelete(delete) => vec![delete.key.clone()],
        StoreRequest::RawBatchDelete(delete) => delete.keys.clone(),
        _ => Vec::new(),
    }
}

/// Classifies the result of one attempt of a write.
fn fate(answer: &Result<StoreResponse, CallError>) -> Fate {
    let error = match answer {
        Err(CallError::Lost(_)) => return Fate::Unknown,
        Err(_) => return Fate::NotDone,
        Ok(StoreResponse::RawPut(response)) => &response.region_error,
        Ok(StoreResponse::RawBatchPut(response)) => &response.region_error,
        Ok(StoreResponse::RawDelete(response)) => &response.region_error,
        Ok(StoreResponse::RawBatchDelete(response)) => &response.region_error,
        Ok(_) => return Fate::NotDone,
    };
    match error {
        None => Fate::Done,
        Some(error) if error.stale_command.is_some() => Fate::Unknown,
        Some(error) if error.undetermined_result.is_some() => Fate::Unknown,
        Some(_) => Fate::NotDone,
    }
}

fn unknown(address: &str) -> CallError {
    CallError::NotSent(format!("no server listens at {address}"))
}

/// The result of one attempt of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The attempt took effect.
    Done,
    /// The attempt will never take effect.
    NotDone,
    Unknown,
}

/// Records the attempts of a session's in-flight writes.
#[derive(Clone)]
pub struct Copies {
    history: Arc<Mutex<History>>,
    /// The history indexes of the in-flight operations.
    pub(crate) open: Arc<Mutex<Vec<usize>>>,
}

impl Copies {
    pub fn new(history: Arc<Mutex<History>>) -> Self {
        Self {
            history,
            open: Arc::default(),
        }
    }

    /// Records the result of an attempt for the key `command`, which has its wire prefix. One key
    /// of a batch may be done even if the whole call later ends as unknown.
    pub fn answered(&self, command: &[u8], (sent, now): (u64, u64), fate: Fate) {
        let mut history = self.history.lock();
        for number in self.open.lock().iter() {
            let operation = &mut history.operations[*number];
            if !command.ends_with(&operation.key.1) {
                continue;
            }
            match fate {
                Fate::Done => (operation.ended, operation.outcome) = (now, Outcome::Done),
                Fate::NotDone => {}
                Fate::Unknown => operation.copies.push(sent),
            }
        }
    }
}
