//! The interface of a system that can be benchmarked, [`Target`], and its implementations for yadkv.
//!
//! A successful write must be as durable as the target can make it. The load generator checks reads
//! against [`crate::workload::Expectation`].

pub mod transactions;
pub mod yadkv;

use crate::Error;
use crate::workload::{Found, Request, Workload};
use bytes::Bytes;
use futures::future::BoxFuture;

/// The result of an operation. An error is a short name for its kind.
pub type CallResult<T = Found> = Result<T, String>;

/// A system under test.
pub trait Target: Send + Sync {
    /// Returns the name used in reports.
    fn name(&self) -> &'static str;

    /// Returns whether the target supports a workload.
    fn supports(&self, workload: Workload) -> bool {
        !workload.is_atomic()
    }

    /// Executes a request and returns what it read. `session` is the client's index, for targets
    /// with several connections.
    fn call(&self, session: usize, request: Request) -> BoxFuture<'_, CallResult>;

    /// Writes one record.
    fn put(&self, session: usize, key: Bytes, value: Bytes) -> BoxFuture<'_, CallResult> {
        self.call(session, Request::Put(key, value))
    }

    /// Returns the process ids of the target's local servers.
    fn processes(&self) -> Vec<u32>;
}

/// Returns the error for a target that could not be started or reached.
pub fn failed(target: &str, reason: impl std::fmt::Display) -> Error {
    Error::Target {
        target: target.into(),
        reason: reason.to_string(),
    }
}
