//! The store's gRPC service, one call or one frame at a time.
//!
//! *Place*: [`crate::grpc`] calls [`tikv`] (unary) and [`batch`] (frames); both go through [`Door::take`] into the core.
//!
//! *Life of a request*: decoded → admitted by its bytes ([`admission`]) → answered at once, read here
//! under the lease, handed to a read thread, or sent to its region's worker → its answer is charged ([`answers`])
//! and finds the waiting call.
//!
//! *Invariants*: every request is answered at most once. While the node stops, calls may end UNAVAILABLE and
//! streams may end instead.
//!
//! *Limits and failure*: a full read queue or inbox, or too many bytes under way, answers ServerIsBusy.
//!
//! *Next stop*: `yadkv_storage_core::front`.

pub mod admission;
pub mod answers;
pub mod batch;
mod client_go;
pub mod destroy;
pub mod tikv;
mod unsupported;
pub mod waiting;

use crate::clock;
use crate::metrics::Metrics;
use crate::router::Router;
use crate::threads::reads::ReadJob;
use admission::{Admission, Admitted};
use answers::{Answers, Held};
use bytes::Bytes;
use crossbeam::channel::{Sender, TrySendError};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::time;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use waiting::{Call, Deliver, Waiting};
use yadkv_engine::Engine;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::time::Now;
use yadkv_storage_core::front::{Front, Next, Question};
use yadkv_storage_core::refusal;
use yadkv_storage_core::respond::Reply;

/// What service tasks share. Cheap to clone.
#[derive(Clone)]
pub struct Door {
    /// The core's door.
    pub front: Arc<Front>,
    /// The data engine, for reads here.
    pub kv: Arc<dyn Engine>,
    /// To the workers.
    pub router: Router,
    /// To the read threads.
    pub reads: Sender<ReadJob>,
    /// To who asks the placement driver what a request needs to know.
    pub questions: mpsc::Sender<Box<Question>>,
    /// Counters.
    pub metrics: Metrics,
    /// Bytes of requests under way.
    pub admission: Admission,
    /// Bytes of answers that wait for their clients.
    pub answers: Answers,
    /// Ends the streams when the node stops.
    pub stop: CancellationToken,
}

/// A request that came in, and how its answer gets to whoever waits for it.
pub struct Arrived<D> {
    request: StoreRequest,
    deliver: D,
    at: Now,
}

impl<D: Deliver> Arrived<D> {
    /// `at` may be the moment when a frame came whose commands are taken one after the other.
    pub fn new(request: StoreRequest, deliver: D, at: Now) -> Self {
        Self {
            request,
            deliver,
            at,
        }
    }
}

impl Door {
    /// Takes a request in if there is room for it now; gives it back otherwise. Without room for answers it is refused
    /// at once, before anything is done.
    pub fn take<D: Deliver>(&self, arrived: Arrived<D>) -> Option<Arrived<D>> {
        if self.answers.are_full() {
            let (request, reply) = self.measured(arrived, None);
            self.front.refuse(&request, reply, answers::no_room());
            return None;
        }
        let Some(admitted) = self.admission.try_admit(&arrived.request) else {
            return Some(arrived);
        };
        let now = arrived.at;
        self.submit(arrived, admitted, now);
        None
    }

    /// Takes a request in as soon as there is room for it, and refuses it when there is none at the deadline.
    pub async fn take_until<D: Deliver>(&self, arrived: Arrived<D>, deadline: time::Instant) {
        match self.admission.admit(&arrived.request, deadline).await {
            Some(admitted) => self.submit(arrived, admitted, clock::now()),
            None => {
                let (request, reply) = self.measured(arrived, None);
                let reason = "too many bytes of requests are under way";
                self.front.refuse(&request, reply, refusal::busy(reason));
            }
        }
    }

    fn submit<D: Deliver>(&self, arrived: Arrived<D>, admitted: Admitted, now: Now) {
        let (request, reply) = self.measured(arrived, Some(admitted));
        self.go(request, reply, now);
    }

    /// Sends a request on its way, once it is admitted.
    pub fn go(&self, request: StoreRequest, reply: Reply, now: Now) {
        match self.front.submit(request, reply, now) {
            Next::Answered => {}
            Next::Ask(question) => {
                if let Err(full) = self.questions.try_send(question) {
                    let Question { request, reply, .. } = *full.into_inner();
                    let reason = "too many requests wait for an answer of the placement driver";
                    self.front.refuse(&request, reply, refusal::busy(reason));
                }
            }
            Next::Send(region, input) => {
                self.router.send(region, input);
            }
            Next::Read(read, task) => {
                let cached = read.evaluate_cached(&*self.kv, &task.request);
                match cached {
                    Some(response) if read.confirm(clock::moment()) => {
                        self.metrics.calls.lease_reads.inc();
                        task.responder.answer(response);
                    }
                    // Unconfirmed or not in the cache: a read thread reads again, and asks the worker if the
                    // lease is really over.
                    _ => self.read_later(ReadJob::Lease(read, task)),
                }
            }
        }
    }

    fn read_later(&self, job: ReadJob) {
        if let Err(TrySendError::Full(ReadJob::Lease(_, task))) = self.reads.try_send(job) {
            task.responder
                .refuse(refusal::busy("the read queue is full"));
        }
    }

    fn measured<D: Deliver>(
        &self,
        arrived: Arrived<D>,
        admitted: Option<Admitted>,
    ) -> (StoreRequest, Reply) {
        let Arrived {
            request,
            deliver,
            at,
        } = arrived;
        let waiting = Waiting::new(&request, deliver, admitted, self, at.moment);
        (request, Box::new(waiting))
    }

    /// Takes a request in; its answer, and what that holds until it is dropped.
    pub fn ask(
        &self,
        request: StoreRequest,
    ) -> impl Future<Output = Result<(StoreResponse, Held), Status>> {
        let (sender, receiver) = oneshot::channel();
        // Boxed: every call would carry it about.
        let late = self.take(Arrived::new(request, Call(sender), clock::now()));
        let late = late.map(|arrived| {
            Box::pin(self.take_until(arrived, time::Instant::now() + admission::WAIT_MAX))
        });
        async move {
            if let Some(late) = late {
                late.await;
            }
            let stopping = |_| Status::unavailable("the store is stopping: try another");
            receiver.await.map_err(stopping)
        }
    }

    /// The same for the store's own use.
    pub async fn call<T>(&self, request: StoreRequest) -> Result<T, Status>
    where
        T: TryFrom<StoreResponse, Error = StoreResponse>,
    {
        let (response, _) = self.ask(request).await?;
        T::try_from(response)
            .map_err(|other| Status::internal(format!("answered as {}", other.name())))
    }
}

/// What a client has sent; the error ends its call.
fn decode<T: prost::Message + Default>(message: Bytes) -> Result<T, Status> {
    T::decode(message).map_err(|error| Status::internal(error.to_string()))
}
