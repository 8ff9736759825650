//! The server's implementation of the core's [`Caller`].
//!
//! On a response, it releases the admission permit, charges the response budget, records the
//! metrics and delivers the result.

use super::RequestHandler;
use super::admission::Admitted;
use super::response_budget::{Charge, LargePermit, ResponseBudget};
use crate::clock;
use crate::metrics::requests::RequestMetrics;
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::time::Moment;
use yadkv_storage_core::config::RESPONSE_BYTES_MAX;
use yadkv_storage_core::request;
use yadkv_storage_core::request::responder::{Caller, Kind, ReserveError};

/// Delivers a response to its call or stream. A plain closure never cancels.
pub trait Deliver: Send + 'static {
    /// Called once, on any thread. The charge must be kept until the connection has written the
    /// response.
    fn deliver(self, response: StoreResponse, held: Charge);

    /// Returns false once the client has gone.
    fn is_awaited(&self) -> bool {
        true
    }
}

impl<F: FnOnce(StoreResponse, Charge) + Send + 'static> Deliver for F {
    fn deliver(self, response: StoreResponse, held: Charge) {
        self(response, held);
    }
}

/// A unary call, which waits until its client disconnects or times out.
pub(super) struct Call(pub(super) oneshot::Sender<(StoreResponse, Charge)>);

impl Deliver for Call {
    fn deliver(self, response: StoreResponse, held: Charge) {
        // The client may already have gone.
        drop(self.0.send((response, held)));
    }

    fn is_awaited(&self) -> bool {
        !self.0.is_closed()
    }
}

/// A request in flight.
pub(super) struct PendingCall<D> {
    deliver: D,
    admitted: Option<Admitted>,
    budget: ResponseBudget,
    large: OnceLock<LargePermit>,
    /// The kind of the request, if it is a read.
    read: Option<Kind>,
    call: usize,
    metrics: Arc<RequestMetrics>,
    at: Moment,
}

impl<D: Deliver> PendingCall<D> {
    pub(super) fn new(
        request: &StoreRequest,
        deliver: D,
        admitted: Option<Admitted>,
        handler: &RequestHandler,
        at: Moment,
    ) -> Self {
        let kind = request::describe(request).map(|(kind, _)| kind);
        Self {
            deliver,
            admitted,
            budget: handler.response_budget.clone(),
            large: OnceLock::new(),
            read: kind.filter(|kind| !kind.is_write()),
            call: request.number(),
            metrics: handler.metrics.requests.clone(),
            at,
        }
    }
}

impl<D: Deliver> Caller for PendingCall<D> {
    fn respond(self: Box<Self>, response: StoreResponse) {
        drop(self.admitted);
        let large = self.large.into_inner();
        let (response, held) = self.budget.charge(response, self.read, large);
        let time = clock::moment().since(self.at);
        self.metrics.record(self.call, time, &response);
        self.deliver.deliver(response, held);
    }

    fn is_waiting(&self) -> bool {
        self.deliver.is_awaited()
    }

    fn reserve(&self, bytes: usize) -> Result<(), ReserveError> {
        if bytes <= RESPONSE_BYTES_MAX {
            return Ok(());
        }
        if bytes > self.budget.large_bytes_max() {
            return Err(ReserveError::TooLarge);
        }
        if self.large.get().is_none() {
            let large = self.budget.large().ok_or(ReserveError::Busy)?;
            // Only the thread that builds the response sets this.
            let _ = self.large.set(large);
        }
        Ok(())
    }
}
