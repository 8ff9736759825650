//! Connects a client on the application's threads to the model, and injects the faults that a test has asked for.

use crate::commit_points::CommitPoints;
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

    /// Returns whether the next fault is a conflict, and removes it.
    fn take_conflict(&self) -> bool {
        let mut faults = self.0.lock();
        faults
            .pop_front_if(|fault| *fault == Fault::Conflict)
            .is_some()
    }

    /// Removes the next fault if it loses a response.
    fn take_loss(&self) -> Option<Fault> {
        self.0
            .lock()
            .pop_front_if(|fault| *fault != Fault::Conflict)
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
    commit_points: Arc<Mutex<CommitPoints>>,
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
            commit_points: Arc::default(),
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
        // Each attempt has one request with its primary key, so the conflict hits it once.
        if let StoreRequest::KvPrewrite(prewrite) = &request
            && has_primary(prewrite)
            && self.faults.take_conflict()
        {
            return ready(Ok(conflict(prewrite))).boxed();
        }
        let Some(call) = self
            .driver
            .unless_stopped(|| self.machine.store(address, request.clone(), timeout))
        else {
            return ready(Err(stopped())).boxed();
        };
        let commit_points = self.commit_points.clone();
        let (faults, skipped, timeout) = (self.faults.clone(), self.skipped.clone(), self.timeout);
        async move {
            let response = call.await?;
            if !commit_points.lock().observe(&request, &response) {
                return Ok(response);
            }
            let Some(fault) = faults.take_loss() else {
                return Ok(response);
            };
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
