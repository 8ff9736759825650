//! The server's implementation of the core's [`Caller`].
//!
//! On a response, it releases the admission permit, charges the response budget, records the
//! metrics and delivers the result.

use super::Door;
use super::admission::Admitted;
use super::answers::{Answers, Held, Large};
use crate::clock;
use crate::metrics::calls::Calls;
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::time::Moment;
use yadkv_storage_core::config::ANSWER_BYTES_MAX;
use yadkv_storage_core::request;
use yadkv_storage_core::respond::{Caller, Kind, NoRoom};

/// Delivers a response to its call or stream. A plain closure never cancels.
pub trait Deliver: Send + 'static {
    /// Called once, on any thread. The charge must be kept until the connection has written the
    /// response.
    fn deliver(self, response: StoreResponse, held: Held);

    /// Returns false once the client has gone.
    fn is_awaited(&self) -> bool {
        true
    }
}

impl<F: FnOnce(StoreResponse, Held) + Send + 'static> Deliver for F {
    fn deliver(self, response: StoreResponse, held: Held) {
        self(response, held);
    }
}

/// A unary call, which waits until its client disconnects or times out.
pub(super) struct Call(pub(super) oneshot::Sender<(StoreResponse, Held)>);

impl Deliver for Call {
    fn deliver(self, response: StoreResponse, held: Held) {
        // The client may already have gone.
        drop(self.0.send((response, held)));
    }

    fn is_awaited(&self) -> bool {
        !self.0.is_closed()
    }
}

/// A request in flight.
pub(super) struct Waiting<D> {
    deliver: D,
    admitted: Option<Admitted>,
    answers: Answers,
    large: OnceLock<Large>,
    /// The kind of the request, if it is a read.
    read: Option<Kind>,
    call: usize,
    calls: Arc<Calls>,
    at: Moment,
}

impl<D: Deliver> Waiting<D> {
    pub(super) fn new(
        request: &StoreRequest,
        deliver: D,
        admitted: Option<Admitted>,
        door: &Door,
        at: Moment,
    ) -> Self {
        let kind = request::describe(request).map(|(kind, _)| kind);
        Self {
            deliver,
            admitted,
            answers: door.answers.clone(),
            large: OnceLock::new(),
            read: kind.filter(|kind| !kind.is_write()),
            call: request.number(),
            calls: door.metrics.calls.clone(),
            at,
        }
    }
}

impl<D: Deliver> Caller for Waiting<D> {
    fn answer(self: Box<Self>, response: StoreResponse) {
        drop(self.admitted);
        let large = self.large.into_inner();
        let (response, held) = self.answers.charge(response, self.read, large);
        let time = clock::moment().since(self.at);
        self.calls.answered(self.call, time, &response);
        self.deliver.deliver(response, held);
    }

    fn waits(&self) -> bool {
        self.deliver.is_awaited()
    }

    fn has_room(&self, bytes: usize) -> Result<(), NoRoom> {
        if bytes <= ANSWER_BYTES_MAX {
            return Ok(());
        }
        if bytes > self.answers.large_bytes_max() {
            return Err(NoRoom::Ever);
        }
        if self.large.get().is_none() {
            let large = self.answers.large().ok_or(NoRoom::Now)?;
            // Only the thread that builds the response sets this.
            let _ = self.large.set(large);
        }
        Ok(())
    }
}
