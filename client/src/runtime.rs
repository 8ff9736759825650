//! The SDK's interface to time, randomness, tasks and the network.
//!
//! The `grpc` module implements it with tokio and tonic, and the simulation with its event queue.

use futures::future::BoxFuture;
use std::time::Duration;
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::time::Moment;

/// The environment that a client runs in.
///
/// An implementation must complete every call within its timeout, and must classify failures
/// accurately, because the [`CallError`] decides whether a retry is safe.
pub trait Runtime: Send + Sync + 'static {
    /// Returns the monotonic time, which is used for deadlines.
    fn now(&self) -> Moment;

    /// Completes after `duration`.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Runs a task to its end, independently of the caller.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Returns a random number for backoff jitter and the ids of writes.
    fn random(&self) -> u64;

    /// Calls a placement driver at `address` (`host:port`).
    fn pd(
        &self,
        address: &str,
        request: PdRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PdResponse, CallError>>;

    /// Returns whether a store call fails by itself once its response can no longer arrive, as over a connection with
    /// keep-alive pings. The client then waits for a slow store, instead of sending the request again.
    fn detects_lost_calls(&self) -> bool {
        false
    }

    /// Calls a store at `address` (`host:port`).
    fn store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>>;
}

// ANCHOR: call-error
/// A failed call, classified by whether it is safe to retry.
///
/// ```
/// use yadkv_client::runtime::CallError;
///
/// fn may_retry(error: &CallError, idempotent: bool) -> bool {
///     match error {
///         CallError::NotSent(_) => true,
///         CallError::Lost(_) => idempotent,
///         CallError::Refused(_) | CallError::NotServed(_) => false,
///     }
/// }
/// # assert!(may_retry(&CallError::NotSent(String::new()), false));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was not executed, for example because the connection failed. A retry is safe.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The request may have been executed before a timeout or disconnect. Retry only if it is
    /// idempotent.
    #[error("no response: {0}")]
    Lost(String),
    /// The server rejected the request permanently. Do not retry.
    #[error("refused: {0}")]
    Refused(String),
    /// The server does not implement the call. Do not retry.
    #[error("not served: {0}")]
    NotServed(String),
}
// ANCHOR_END: call-error
