//! The TiKV gRPC service.
//!
//! Unary calls ([`tikv`]) and batched ones ([`batch`]) share one [`RequestHandler`]. It authorizes a
//! request ([`crate::access`]), takes its bytes from a [budget](request_budget) and passes it to the core's dispatcher. A
//! cached lease read is served inline. Other reads wait for the [threads](read_pool), and writes for the [window](writes).
//!
//! Each request gets at most one response. One that has waited too long gets `ServerIsBusy`. During
//! shutdown, calls may fail with `UNAVAILABLE` and streams may close.

pub mod batch;
mod client_go;
pub mod destroy_range;
mod field_limit;
pub mod flow_control;
pub mod foreign_locks;
pub mod job_queue;
pub mod pending_call;
pub mod purge;
pub mod read_pool;
pub mod request_budget;
pub mod response_budget;
pub mod tikv;
mod unsupported;
pub mod writes;

use crate::access::{Access, Client, Terms};
use crate::clock;
use crate::metrics::Metrics;
use crate::router::Router;
use crate::service::read_pool::{ReadJob, ReadPool, ThreadHost};
use bytes::Bytes;
use pending_call::{Arrival, Call, Deliver, PendingCall};
use request_budget::RequestBudget;
use response_budget::{Charge, ResponseBudget};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use writes::Writes;
use yadkv_engine::Engine;
use yadkv_fair::{Held, Resource};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::overload;
use yadkv_proto::time::Now;
use yadkv_storage_core::admission::WriteLoad;
use yadkv_storage_core::dispatch::{Dispatcher, Next, PendingLookup};
use yadkv_storage_core::raftstore::read::{Source, in_one_go};
use yadkv_storage_core::request::region_error;
use yadkv_storage_core::request::responder::Reply;
use yadkv_storage_core::request::urgency::Urgency;

/// The time between two searches for requests that have waited too long.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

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
    pub request_budget: Arc<RequestBudget>,
    pub writes: Writes,
    pub response_budget: ResponseBudget,
    /// Ends the streams when the node stops.
    pub stop: CancellationToken,
}

/// A request that has not been admitted yet.
pub struct IncomingRequest<D> {
    request: StoreRequest,
    deliver: D,
    at: Now,
    urgency: Urgency,
    terms: Terms,
}

impl<D: Deliver> IncomingRequest<D> {
    /// `at` is the arrival of the request or its frame, and `call_timeout` the `grpc-timeout` of a unary call.
    pub fn new(request: StoreRequest, deliver: D, at: Now, call_timeout: Option<Duration>) -> Self {
        Self {
            urgency: Urgency::of(&request, call_timeout, at.moment),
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
            request_budget: Arc::new(self.request_budget.open(client)),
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
                        handler.wait_for_memory(late).await;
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

    /// Submits a request, or returns it if it must wait for memory. Rejects it if its connection has no room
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
        let Some(memory) = self.request_budget.try_take(&incoming.request) else {
            return Some(incoming);
        };
        let now = incoming.at;
        self.submit(incoming, memory, now);
        None
    }

    /// Submits a request once there is memory for it, or rejects it when its patience ends.
    pub async fn wait_for_memory<D: Deliver>(&self, incoming: IncomingRequest<D>) {
        // The stream is not read meanwhile, so this wait would also hold up the new calls behind a backlog.
        let refuse_at = if incoming.urgency.is_backlog {
            incoming.at.moment
        } else {
            incoming.urgency.refuse_at(incoming.at.moment)
        };
        // The limit keeps the sum in range for a request that is never refused.
        let wait = refuse_at
            .since(clock::moment())
            .min(Duration::from_hours(1));
        let deadline = time::Instant::now() + wait;
        match self.request_budget.take(&incoming.request, deadline).await {
            Some(memory) => self.submit(incoming, memory, clock::now()),
            None => {
                let (request, reply) = self.with_reply(incoming, None);
                let error = overload::error("too many request bytes are in flight");
                self.dispatcher.reject(&request, reply, error);
            }
        }
    }

    fn submit<D: Deliver>(&self, incoming: IncomingRequest<D>, memory: Held, now: Now) {
        let load = WriteLoad::of(&incoming.request, memory.bytes());
        let (urgency, arrived) = (incoming.urgency, incoming.at.moment);
        let (request, call) = self.with_reply(incoming, Some(memory));
        let Some(load) = load else {
            return self.dispatch(request, call, now);
        };
        let client = self.response_budget.client().id();
        if let Some(permit) = self.writes.try_admit(client, load, now.moment) {
            call.hold(permit);
            return self.dispatch(request, call, now);
        }
        let claim = urgency.claim(client, load.cost, arrived);
        self.writes.push(claim, load, Box::new((request, call)));
        // Each arrival starts one write, so that all network threads share that work.
        self.start_waiting_write();
    }

    /// Refuses the overdue writes, and returns whether it has started one.
    fn start_waiting_write(&self) -> bool {
        let now = clock::now();
        let decided = self.writes.decide(now.moment);
        for (request, reply) in decided.refused {
            if let Some(client) = reply.client() {
                client.note_held_back(Resource::Requests);
            }
            let reason = if self.writes.rate() > 0 {
                "writes are throttled because compaction is behind"
            } else {
                "the write has waited too long for its turn"
            };
            self.dispatcher
                .reject(&request, reply, overload::error(reason));
        }
        let Some((request, reply)) = decided.admitted else {
            return false;
        };
        self.dispatch(request, reply, now);
        true
    }

    /// Starts waiting writes when there is room, and refuses the requests that have waited too long. It never returns.
    pub async fn run_admission(self) {
        let mut expiry = time::interval(EXPIRY_INTERVAL);
        expiry.set_missed_tick_behavior(time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.writes.released() => {}
                _ = expiry.tick() => {
                    self.writes.expire(clock::moment());
                    self.reads.expire();
                }
            }
            while self.start_waiting_write() {
                tokio::task::coop::consume_budget().await;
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
        memory: Option<Held>,
    ) -> (StoreRequest, Box<PendingCall<D>>) {
        let IncomingRequest {
            mut request,
            deliver,
            at,
            urgency,
            terms,
        } = incoming;
        let arrival = Arrival {
            at: at.moment,
            urgency,
            terms,
            memory,
        };
        let call = PendingCall::new(&mut request, deliver, arrival, self);
        (request, Box::new(call))
    }

    /// Runs a request of a client or else of the store itself, and returns its response with its budget charge.
    pub fn execute<'a>(
        &'a self,
        client: Option<&Client<'_>>,
        request: StoreRequest,
        call_timeout: Option<Duration>,
    ) -> impl Future<Output = Result<(StoreResponse, Charge), Status>> + use<'a> {
        let (sender, receiver) = oneshot::channel();
        let incoming = IncomingRequest::new(request, Call(sender), clock::now(), call_timeout);
        let late = match client {
            Some(client) => self.accept(client, incoming),
            None => self.try_admit(incoming),
        };
        // Boxed, so that the slow path does not enlarge every call's future.
        let late = late.map(|incoming| Box::pin(self.wait_for_memory(incoming)));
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
        let (response, _) = self.execute(None, request, None).await?;
        T::try_from(response)
            .map_err(|other| Status::internal(format!("unexpected response {}", other.name())))
    }
}

/// Decodes a client message. An error ends the call.
fn decode<T: prost::Message + Default>(message: Bytes) -> Result<T, Status> {
    T::decode(message).map_err(|error| Status::internal(error.to_string()))
}
