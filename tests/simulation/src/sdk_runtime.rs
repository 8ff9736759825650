//! The SDK runtime of the simulation's clients, which records the attempts of their writes.

use crate::history::{History, Outcome};
use crate::machine::Machine;
use crate::scheduler::Shared;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::PrewriteRequest;
use yadkv_proto::time::Moment;
use yadkv_test_cluster::model::runtime::MachineRuntime;

/// The SDK runtime of one machine.
pub struct SimulatedRuntime {
    pub scheduler: Shared,
    /// The machine whose clock and links the SDK uses.
    pub machine: Machine,
    /// Records which attempts of a write may have been executed.
    pub copies: Option<WriteAttempts>,
}

impl SimulatedRuntime {
    fn plain(&self) -> MachineRuntime {
        MachineRuntime {
            scheduler: self.scheduler.clone(),
            machine: self.machine,
        }
    }
}

impl Runtime for SimulatedRuntime {
    fn now(&self) -> Moment {
        self.plain().now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.plain().sleep(duration)
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.plain().spawn(task);
    }

    fn random(&self) -> u64 {
        self.plain().random()
    }

    fn pd(
        &self,
        address: &str,
        request: PdRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PdResponse, CallError>> {
        self.plain().pd(address, request, timeout)
    }

    fn store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
        let request = match self.machine {
            Machine::Client(NO_MIN_COMMIT_TS) => without_min_commit_ts(request),
            _ => request,
        };
        let keys = written(&request);
        let (copies, scheduler) = (self.copies.clone(), self.scheduler.clone());
        let asked = self.plain().store(address, request, timeout);
        async move {
            let answer = asked.await;
            if let Some(copies) = copies {
                let (attempt_result, now) = (classify(&answer), scheduler.lock().now);
                keys.iter()
                    .for_each(|key| copies.answered(key, now, attempt_result));
            }
            answer
        }
        .boxed()
    }
}

/// This client sends 1PC requests without `min_commit_ts`, as upstream clients do. Only the store's
/// `max_ts` then keeps its commits above earlier reads.
const NO_MIN_COMMIT_TS: usize = 3;

fn without_min_commit_ts(request: StoreRequest) -> StoreRequest {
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

/// Returns the keys of a write whose only result is that it is done.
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
fn classify(answer: &Result<StoreResponse, CallError>) -> AttemptResult {
    let error = match answer {
        Err(CallError::Lost(_)) => return AttemptResult::Unknown,
        Err(_) => return AttemptResult::NotDone,
        Ok(StoreResponse::RawPut(response)) => &response.region_error,
        Ok(StoreResponse::RawBatchPut(response)) => &response.region_error,
        Ok(StoreResponse::RawDelete(response)) => &response.region_error,
        Ok(StoreResponse::RawBatchDelete(response)) => &response.region_error,
        Ok(_) => return AttemptResult::NotDone,
    };
    match error {
        None => AttemptResult::Done,
        Some(error) if error.stale_command.is_some() => AttemptResult::Unknown,
        Some(error) if error.undetermined_result.is_some() => AttemptResult::Unknown,
        Some(_) => AttemptResult::NotDone,
    }
}

/// The result of one attempt of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptResult {
    /// The attempt took effect.
    Done,
    /// The attempt will never take effect.
    NotDone,
    Unknown,
}

/// Records the attempts of a session's in-flight writes.
#[derive(Clone)]
pub struct WriteAttempts {
    history: Arc<Mutex<History>>,
    /// The history indexes of the in-flight operations, and whether each has an attempt with an unknown outcome.
    pub(crate) open: Arc<Mutex<BTreeMap<usize, bool>>>,
}

impl WriteAttempts {
    pub fn new(history: Arc<Mutex<History>>) -> Self {
        Self {
            history,
            open: Arc::default(),
        }
    }

    /// Records the result of an attempt for the key `command`, which has its wire prefix. One key
    /// of a batch may be done even if the whole call later ends as unknown.
    pub fn answered(&self, command: &[u8], now: u64, attempt_result: AttemptResult) {
        let mut history = self.history.lock();
        for (number, has_lost_copy) in self.open.lock().iter_mut() {
            let operation = &mut history.operations[*number];
            if !command.ends_with(&operation.key.1) {
                continue;
            }
            match attempt_result {
                AttemptResult::Done => (operation.ended, operation.outcome) = (now, Outcome::Done),
                AttemptResult::NotDone => {}
                AttemptResult::Unknown => {
                    *has_lost_copy = true;
                    history.copies += 1;
                }
            }
        }
    }
}
