//! Connects a client on the application's threads to the model, and injects the faults that a test has asked for.

use crate::driver::{Handle, stopped};
use crate::model::machine::Machine;
use crate::model::runtime::MachineRuntime;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::{KeyError, PrewriteRequest, PrewriteResponse, WriteConflict};
use yadkv_proto::time::Moment;
use yadkv_storage_core::request::describe;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Conflict,
    LostResponse,
    Undetermined,
}

/// The faults that wait for their requests, in the order in which the test has armed them.
#[derive(Default)]
pub(crate) struct Faults(Mutex<VecDeque<Fault>>);

impl Faults {
    pub(crate) fn arm(&self, fault: Fault) {
        self.0.lock().push_back(fault);
    }

    /// `is_commit_point` says whether the request can commit a transaction, or is a raw write.
    fn take_for(&self, request: &StoreRequest, is_commit_point: bool) -> Option<Fault> {
        self.0.lock().pop_front_if(|fault| match (fault, request) {
            // Each attempt has one request with its primary key, so the fault hits it once.
            (Fault::Conflict, StoreRequest::KvPrewrite(prewrite)) => has_primary(prewrite),
            (Fault::Conflict, _) => false,
            _ => is_commit_point,
        })
    }
}

fn has_primary(prewrite: &PrewriteRequest) -> bool {
    prewrite
        .mutations
        .iter()
        .any(|mutation| mutation.key == prewrite.primary_lock)
}

fn conflict(prewrite: &PrewriteRequest) -> StoreResponse {
    let conflict = WriteConflict {
        start_ts: prewrite.start_version,
        key: prewrite.primary_lock.clone(),
        primary: prewrite.primary_lock.clone(),
        ..WriteConflict::default()
    };
    StoreResponse::KvPrewrite(PrewriteResponse {
        errors: vec![KeyError {
            conflict: Some(conflict),
            ..KeyError::default()
        }],
        ..PrewriteResponse::default()
    })
}

pub(crate) struct ClientRuntime {
    machine: MachineRuntime,
    driver: Arc<Handle>,
    faults: Arc<Faults>,
    /// The client's `Options::timeout`.
    timeout: Duration,
    /// The time by which undetermined writes have moved this client's clock ahead.
    skipped: Arc<Mutex<Duration>>,
    /// The start timestamp of the last 2PC whose primary key was prewritten, until a commit request has decided it.
    two_phase: Arc<Mutex<Option<u64>>>,
}

impl ClientRuntime {
    pub(crate) fn new(driver: Arc<Handle>, faults: Arc<Faults>, timeout: Duration) -> Self {
        let machine = MachineRuntime {
            scheduler: driver.scheduler.clone(),
            machine: Machine::Client(0),
        };
        Self {
            machine,
            driver,
            faults,
            timeout,
            skipped: Arc::default(),
            two_phase: Arc::default(),
        }
    }

    fn is_commit_point(&self, request: &StoreRequest) -> bool {
        match request {
            StoreRequest::KvPrewrite(prewrite) if has_primary(prewrite) => {
                let commits = prewrite.try_one_pc || prewrite.use_async_commit;
                if !commits {
                    *self.two_phase.lock() = Some(prewrite.start_version);
                }
                commits
            }
            StoreRequest::KvCommit(commit) => Some(commit.start_version) == *self.two_phase.lock(),
            _ => describe(request).is_some_and(|(_, context)| context.write_id.is_some()),
        }
    }
}

impl Runtime for ClientRuntime {
    fn now(&self) -> Moment {
        self.machine.now().after(*self.skipped.lock())
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let sleep = self.driver.unless_stopped(|| self.machine.sleep(duration));
        sleep.unwrap_or_else(|| futures::future::pending().boxed())
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        // A task that is not started is dropped outside the driver's lock, because it may spawn another.
        let mut task = Some(task);
        self.driver
            .unless_stopped(|| task.take().map(|task| self.machine.spawn(task)));
    }

    fn random(&self) -> u64 {
        self.machine.random()
    }

    fn pd(
        &self,
        address: &str,
        request: PdRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PdResponse, CallError>> {
        let call = self
            .driver
            .unless_stopped(|| self.machine.pd(address, request, timeout));
        call.unwrap_or_else(|| ready(Err(stopped())).boxed())
    }

    fn store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
        let fault = self
            .faults
            .take_for(&request, self.is_commit_point(&request));
        let decides = match &request {
            StoreRequest::KvCommit(commit) => Some((self.two_phase.clone(), commit.start_version)),
            _ => None,
        };
        if let (Some(Fault::Conflict), StoreRequest::KvPrewrite(prewrite)) = (fault, &request) {
            return ready(Ok(conflict(prewrite))).boxed();
        }
        let Some(call) = self
            .driver
            .unless_stopped(|| self.machine.store(address, request, timeout))
        else {
            return ready(Err(stopped())).boxed();
        };
        let (faults, skipped, timeout) = (self.faults.clone(), self.skipped.clone(), self.timeout);
        async move {
            let response = call.await;
            // A request that has reached the wrong store, or has met a lock, has not been executed.
            let is_executed = response.as_ref().is_ok_and(is_success);
            if let Some((two_phase, start)) = decides.filter(|_| is_executed) {
                two_phase.lock().take_if(|undecided| *undecided == start);
            }
            let Some(fault) = fault else {
                return response;
            };
            if !is_executed {
                faults.0.lock().push_front(fault);
                return response;
            }
            if fault == Fault::Undetermined {
                *skipped.lock() += timeout;
            }
            Err(CallError::Lost(
                "the test cluster has lost the response".into(),
            ))
        }
        .boxed()
    }
}

fn is_success(response: &StoreResponse) -> bool {
    let mut has_key_error = false;
    yadkv_proto::key_error::visit(response, &mut |_| has_key_error = true);
    !has_key_error && response.region_error().is_none()
}
