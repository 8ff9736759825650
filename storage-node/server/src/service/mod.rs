//! The TiKV gRPC service.
//!
//! Unary calls ([`tikv`]) and batched ones ([`batch`]) share one [`RequestHandler`]. It authorizes a
//! request ([`crate::access`]), admits it ([`admission`]) and passes it to the core's dispatcher. A
//! cached lease read is served inline; other work goes to the read pool or a Raft worker.
//!
//! Each request gets at most one response. A full queue or budget returns `ServerIsBusy`. During
//! shutdown, calls may fail with `UNAVAILABLE` and streams may close.

pub mod admission;
pub mod batch;
mod client_go;
pub mod destroy_range;
pub mod flow_control;
pub mod foreign_locks;
pub mod job_queue;
pub mod pending_call;
pub mod purge;
pub mod read_pool;
pub mod response_budget;
pub mod tikv;
mod unsupported;

use crate::access::{Access, Client, Terms};
use crate::clock;
use crate::metrics::Metrics;
use crate::router::Router;
use crate::service::read_pool::{ReadJob, ReadPool, ThreadHost};
use admission::Admission;
use bytes::Bytes;
use flow_control::FlowControl;
use pending_call::{Call, Deliver, PendingCall};
use response_budget::{Charge, ResponseBudget};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use yadkv_engine::Engine;
use yadkv_fair::Held;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::time::Now;
use yadkv_storage_core::dispatch::{Dispatcher, Next, PendingLookup};
use yadkv_storage_core::raftstore::read::{Source, in_one_go};
use yadkv_storage_core::request::region_error;
use yadkv_storage_core::request::responder::Reply;
use yadkv_storage_core::request::stage::Stage;

/// The state that service tasks share, with the shares of one connection or of the store itself. Cheap to clone.
#[derive(Clone)]
pub struct RequestHandler {
    pub dispatcher: Arc<Dispatcher>,
    /// The data engine, for inline reads.
    pub kv: Arc<dyn Engine>,
    pub router: Router,
    pub reads: ReadPool,
    /// Requests that wait for a PD lookup.
    pub lookups: mpsc::Sender<Box<PendingLookup>>,
    pub metrics: Metrics,
    pub access: Arc<Access>,
    pub admission: Arc<Admission>,
    pub flow_control: FlowControl,
    pub response_budget: ResponseBudget,
    /// Ends the streams when the node stops.
    pub stop: CancellationToken,
}

/// A request that has not been admitted yet.
pub struct IncomingRequest<D> {
    request: StoreRequest,
    deliver: D,
    at: Now,
    terms: Terms,
}

impl<D: Deliver> IncomingRequest<D> {
    /// `at` may be the arrival time of the request's frame.
    pub fn new(request: StoreRequest, deliver: D, at: Now) -> Self {
        Self {
            request,
            deliver,
            at,
            terms: Terms::default(),
        }
    }
}

impl RequestHandler {
    /// Returns the handler of a connection.
    pub fn open(&self, client: &yadkv_fair::Client) -> Self {
        Self {
            admission: Arc::new(self.admission.open(client)),
            response_budget: self.response_budget.open(client),
            ..self.clone()
        }
    }

    /// Authorizes a client's request, and then continues as [`Self::try_admit`].
    pub fn accept<D: Deliver>(
        &self,
        client: &Client<'_>,
        mut incoming: IncomingRequest<D>,
    ) -> Option<IncomingRequest<D>> {
        match self
            .access
            .screen(client, &mut incoming.request, incoming.at.moment)
        {
            Ok(terms) if terms.delay.is_zero() => {
                self.try_admit(IncomingRequest { terms, ..incoming })
            }
            // The quota bounds these tasks. They hold no permit, so they delay no other tenant.
            Ok(terms) => {
                let handler = self.clone();
                tokio::spawn(async move {
                    time::sleep(terms.delay).await;
                    if let Some(late) = handler.try_admit(IncomingRequest {
                        terms,
                        at: clock::now(),
                        ..incoming
                    }) {
                        handler
                            .admit_until(late, time::Instant::now() + admission::WAIT_MAX)
                            .await;
                    }
                });
                None
            }
            Err(denial) => {
                let (request, reply) = self.with_reply(incoming, None);
                self.dispatcher
                    .reject(&request, reply, denial.into_region_error());
                None
            }
        }
    }

    /// Submits a request, or returns it if it must wait for admission. Rejects it if its connection has no room
    /// for a response.
    pub fn try_admit<D: Deliver>(
        &self,
        incoming: IncomingRequest<D>,
    ) -> Option<IncomingRequest<D>> {
        if !self.response_budget.check_room(0) {
            let (request, reply) = self.with_reply(incoming, None);
            self.dispatcher
                .reject(&request, reply, response_budget::exhausted());
            return None;
        }
        let Some(admitted) = self.admission.try_admit(&incoming.request) else {
            return Some(incoming);
        };
        let now = incoming.at;
        self.submit(incoming, admitted, now);
        None
    }

    /// Submits a request once it is admitted, or rejects it at the deadline.
    pub async fn admit_until<D: Deliver>(
        &self,
        incoming: IncomingRequest<D>,
        deadline: time::Instant,
    ) {
        match self.admission.admit(&incoming.request, deadline).await {
            Some(admitted) => self.submit(incoming, admitted, clock::now()),
            None => {
                let (request, reply) = self.with_reply(incoming, None);
                let reason = "too many request bytes are in flight";
                self.dispatcher
                    .reject(&request, reply, region_error::busy(reason));
            }
        }
    }

    fn submit<D: Deliver>(&self, incoming: IncomingRequest<D>, admitted: Held, now: Now) {
        let (request, reply) = self.with_reply(incoming, Some(admitted));
        match self.flow_control.delay(&request, now.moment) {
            Some(Duration::ZERO) => self.dispatch(request, reply, now),
            // The admission permit bounds these tasks, and the stream's other requests continue.
            Some(delay) => {
                let handler = self.clone();
                tokio::spawn(async move {
                    reply.enter(Stage::Disk, Some(now.moment));
                    time::sleep(delay).await;
                    reply.enter(Stage::Queue, None);
                    handler.dispatch(request, reply, clock::now());
                });
            }
            None => {
                let reason = "writes are throttled because compaction is behind";
                self.dispatcher
                    .reject(&request, reply, region_error::busy(reason));
            }
        }
    }

    /// Dispatches an admitted request.
    pub fn dispatch(&self, request: StoreRequest, reply: Reply, now: Now) {
        let mut next = self.dispatcher.submit(request, reply, now);
        if let Next::Read(read, task) = next {
            let host = ThreadHost {
                kv: &*self.kv,
                metrics: &self.metrics,
            };
            next = in_one_go(self.dispatcher.serve_read(read, task, Source::Cache, &host));
        }
        match next {
            Next::Done => {}
            Next::AskPd(lookup) => {
                if let Err(full) = self.lookups.try_send(lookup) {
                    let PendingLookup { request, reply, .. } = *full.into_inner();
                    let reason = "too many requests are waiting for the placement driver";
                    self.dispatcher
                        .reject(&request, reply, region_error::busy(reason));
                }
            }
            Next::Send(region, input) => {
                self.router.send(region, input);
            }
            // The cache could not answer, and this thread must not wait for the disk.
            Next::Read(read, task) => self.reads.submit(ReadJob::Lease(read, task)),
        }
    }

    fn with_reply<D: Deliver>(
        &self,
        incoming: IncomingRequest<D>,
        admitted: Option<Held>,
    ) -> (StoreRequest, Reply) {
        let IncomingRequest {
            mut request,
            deliver,
            at,
            terms,
        } = incoming;
        let waiting = PendingCall::new(&mut request, deliver, (admitted, terms), self, at.moment);
        (request, Box::new(waiting))
    }

    /// Runs a request of a client or else of the store itself, and returns its response with its budget charge.
    pub fn execute<'a>(
        &'a self,
        client: Option<&Client<'_>>,
        request: StoreRequest,
    ) -> impl Future<Output = Result<(StoreResponse, Charge), Status>> + use<'a> {
        let (sender, receiver) = oneshot::channel();
        let incoming = IncomingRequest::new(request, Call(sender), clock::now());
        let late = match client {
            Some(client) => self.accept(client, incoming),
            None => self.try_admit(incoming),
        };
        // Boxed, so that the slow path does not enlarge every call's future.
        let late = late.map(|incoming| {
            Box::pin(self.admit_until(incoming, time::Instant::now() + admission::WAIT_MAX))
        });
        async move {
            if let Some(late) = late {
                late.await;
            }
            let stopping = |_| Status::unavailable("the store is stopping: try another");
            receiver.await.map_err(stopping)
        }
    }

    /// Runs an internal request and returns its typed response.
    pub async fn call<T>(&self, request: StoreRequest) -> Result<T, Status>
    where
        T: TryFrom<StoreResponse, Error = StoreResponse>,
    {
        let (response, _) = self.execute(None, request).await?;
        T::try_from(response)
            .map_err(|other| Status::internal(format!("unexpected response {}", other.name())))
    }
}

/// Decodes a client message. An error ends the call.
fn decode<T: prost::Message + Default>(message: Bytes) -> Result<T, Status> {
    T::decode(message).map_err(|error| Status::internal(error.to_string()))
}
