//! The server's implementation of the core's [`Caller`].
//!
//! On a response, it releases the request's memory and permit, charges the response budget, records the
//! metrics and delivers the result. It withholds what a tenant may not see.

use super::RequestHandler;
use super::response_budget::{Charge, LargePermit, ResponseBudget};
use super::writes::{WaitingWrite, WritePermit};
use crate::access::Terms;
use crate::clock;
use crate::metrics::requests::{RequestMetrics, is_data_call};
use crate::samples::Finished;
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;
use yadkv_access::store::{FirstKey, first_key};
use yadkv_access::{Tenant, quota, responses};
use yadkv_fair::{Client, Held};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::id::RegionId;
use yadkv_proto::region_error;
use yadkv_proto::time::Moment;
use yadkv_storage_core::admission;
use yadkv_storage_core::config::RESPONSE_BYTES_MAX;
use yadkv_storage_core::request;
use yadkv_storage_core::request::responder::{Caller, GrowthLimit, Kind, Reply, ReserveError};
use yadkv_storage_core::request::stage::{Stage, StageTimes};
use yadkv_storage_core::request::tenant;
use yadkv_storage_core::request::urgency::Urgency;
use yadkv_storage_node_pd::foreign_locks::Blocked;

/// Delivers a response to its call or stream.
pub trait Deliver: Send + 'static {
    /// Called once, on any thread. The charge must be kept until the connection has written the
    /// response.
    fn deliver(self, response: StoreResponse, held: Charge);

    /// Returns false once the client has gone.
    fn is_awaited(&self) -> bool;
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

/// What a request has been given on its way into the store.
pub(super) struct Arrival {
    pub(super) at: Moment,
    pub(super) urgency: Urgency,
    pub(super) terms: Terms,
    pub(super) memory: Option<Held>,
}

/// A request in flight.
pub(super) struct PendingCall<D> {
    deliver: D,
    memory: Option<Held>,
    permit: Cell<Option<WritePermit>>,
    urgency: Urgency,
    terms: Terms,
    budget: ResponseBudget,
    large: OnceLock<LargePermit>,
    /// The kind and the region of the request, if it has a region.
    routed: Option<(Kind, u64)>,
    call: usize,
    metrics: Arc<RequestMetrics>,
    at: Moment,
    key: Option<FirstKey>,
    trace_id: Bytes,
    times: RefCell<StageTimes>,
}

impl<D: Deliver> PendingCall<D> {
    pub(super) fn new(
        request: &mut StoreRequest,
        deliver: D,
        arrival: Arrival,
        handler: &RequestHandler,
    ) -> Self {
        let Arrival {
            at,
            urgency,
            terms,
            memory,
        } = arrival;
        let key = first_key(request);
        let described = request::describe(request);
        Self {
            deliver,
            memory,
            permit: Cell::new(None),
            urgency,
            times: RefCell::new(StageTimes::new(at, terms.delay)),
            terms,
            key,
            trace_id: described.map_or(Bytes::new(), |(_, context)| context.trace_id.clone()),
            budget: handler.response_budget.clone(),
            large: OnceLock::new(),
            routed: described.map(|(kind, context)| (kind, context.region_id)),
            call: request.number(),
            metrics: handler.metrics.requests.clone(),
            at,
        }
    }

    pub(super) fn hold(&self, permit: WritePermit) {
        self.permit.set(Some(permit));
    }

    fn record(&self, response: &StoreResponse) {
        let now = clock::moment();
        self.metrics.record(self.call, now.since(self.at), response);
        let call = StoreRequest::NAMES[self.call];
        let Some((kind, region)) = self.routed.filter(|_| is_data_call(call)) else {
            return;
        };
        self.enter(Stage::Queue, Some(now));
        self.metrics.samples.record(&Finished {
            at: now,
            call,
            is_write: kind.is_write(),
            region: RegionId(region),
            key: self.key.as_ref(),
            client: self.budget.client(),
            trace_id: &self.trace_id,
            times: &self.times.borrow(),
            error: response.region_error().map(region_error::kind),
        });
    }
}

impl<D: Deliver> WaitingWrite for (StoreRequest, Box<PendingCall<D>>) {
    fn leave(self: Box<Self>, permit: Option<WritePermit>) -> (StoreRequest, Reply) {
        let (request, call) = *self;
        call.permit.set(permit);
        (request, call)
    }
}

impl<D: Deliver> Caller for PendingCall<D> {
    fn respond(mut self: Box<Self>, mut response: StoreResponse) {
        self.memory = None;
        if let Some(permit) = self.permit.take()
            && response.region_error().is_none()
        {
            permit.finish();
        }
        if let (Some(restriction), Some((kind, region))) = (&self.terms.restriction, self.routed) {
            let rights = &restriction.tenant.rights;
            if let Some(request) = self.terms.repeat.take()
                && let locks = responses::foreign_locks(rights, &response)
                && !locks.is_empty()
            {
                self.enter(Stage::Lock, None);
                let rights = rights.clone();
                let queue = restriction.blocked.clone();
                let place = restriction.blocked_share.clone().try_acquire_owned();
                let has_place = place.is_ok();
                let blocked = Blocked {
                    request: *request,
                    rights,
                    locks,
                    respond: Box::new(move |response| {
                        drop(place);
                        self.respond(response);
                    }),
                };
                if !has_place {
                    blocked.reject();
                } else if let Err(full) = queue.try_send(blocked) {
                    full.into_inner().reject();
                }
                return;
            }
            response = tenant::conceal(rights, kind, region, response);
        }
        if let Some(allowance) = &self.terms.allowance {
            allowance.charge(quota::units_of(response.encoded_len()));
        }
        let read = self
            .routed
            .map(|(kind, _)| kind)
            .filter(|kind| !kind.is_write());
        let large = self.large.take();
        let (response, held) = self.budget.charge(response, read, large);
        self.record(&response);
        self.deliver.deliver(response, held);
    }

    fn is_waiting(&self) -> bool {
        self.deliver.is_awaited() && clock::moment() < self.urgency.deadline
    }

    fn urgency(&self) -> Urgency {
        self.urgency
    }

    fn enter(&self, stage: Stage, at: Option<Moment>) {
        if admission::releases_permit(stage) {
            self.permit.set(None);
        }
        self.times
            .borrow_mut()
            .enter(stage, at.unwrap_or_else(clock::moment));
    }

    fn tenant(&self) -> Option<&Tenant> {
        Some(&self.terms.restriction.as_ref()?.tenant)
    }

    fn client(&self) -> Option<&Client> {
        Some(self.budget.client())
    }

    fn growth_limit(&self) -> Option<&dyn GrowthLimit> {
        Some(self.terms.growth.as_deref()?)
    }

    fn wait_for_turn(&self) -> Box<dyn Send> {
        let is_scan = self.routed.is_some_and(|(kind, _)| kind.is_scan());
        self.enter(Stage::Queue, None);
        let turn = self.budget.wait_for_turn(is_scan);
        self.enter(Stage::Disk, None);
        Box::new(turn)
    }

    fn may_start_scan(&self) -> bool {
        self.budget.may_start_scan()
    }

    fn reserve(&self, bytes: usize) -> Result<(), ReserveError> {
        if bytes > self.budget.large_bytes_max() {
            return Err(ReserveError::TooLarge);
        }
        // A response for which there is no room is not built any further.
        if self.large.get().is_none() && !self.budget.check_room(bytes) {
            return Err(ReserveError::Busy);
        }
        if bytes <= RESPONSE_BYTES_MAX {
            return Ok(());
        }
        if self.large.get().is_none() {
            let large = self.budget.large().ok_or(ReserveError::Busy)?;
            // Only the thread that builds the response sets this.
            let _ = self.large.set(large);
        }
        Ok(())
    }
}
