//! The `RegionHeartbeat` stream, which carries a store's heartbeats to PD and operator steps back.
//!
//! A new operator is pushed immediately if the leader's store has a stream, and is repeated in
//! heartbeat responses until it finishes. Empty responses are not sent; errors are. The stream
//! fails when the PD leader or term changes.

use super::streams::term_ended;
use super::{Service, status};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::codegen::BoxStream;
use tonic::{Response, Status, Streaming};
use yadkv_placement_core::RequestError;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::id::StoreId;
use yadkv_proto::pdpb::{RegionHeartbeatRequest, RegionHeartbeatResponse, ResponseHeader};

/// The limit on queued responses per store. A dropped step is repeated after the next heartbeat.
const QUEUE: usize = 1024;

type Sender = mpsc::Sender<Result<RegionHeartbeatResponse, Status>>;

/// The latest open stream of each store. Cheap to clone.
#[derive(Clone, Default)]
pub struct Streams {
    open: Arc<Mutex<BTreeMap<StoreId, Sender>>>,
}

impl Streams {
    /// Sends an operator step, unless the store has no stream or its queue is full.
    pub fn push(&self, store: StoreId, operator: RegionHeartbeatResponse) {
        let mut open = self.open.lock();
        let Some(sender) = open.get(&store) else {
            return;
        };
        if let Err(mpsc::error::TrySendError::Closed(_)) = sender.try_send(Ok(operator)) {
            open.remove(&store);
        }
    }

    fn register(&self, store: StoreId, sender: &Sender) {
        self.open.lock().insert(store, sender.clone());
    }

    fn remove(&self, store: StoreId, sender: &Sender) {
        let mut open = self.open.lock();
        if open
            .get(&store)
            .is_some_and(|registered| registered.same_channel(sender))
        {
            open.remove(&store);
        }
    }
}

/// Serves a store's stream until it ends.
pub fn serve(
    service: &Service,
    reports: Streaming<RegionHeartbeatRequest>,
) -> Response<BoxStream<RegionHeartbeatResponse>> {
    let (sender, receiver) = mpsc::channel(QUEUE);
    let task = service.clone();
    service.tasks.spawn(async move {
        let mut store = StoreId::NONE;
        let stop = task.stop.clone();
        let end = tokio::select! {
            end = serve_requests(&task, reports, &sender, &mut store) => end,
            () = stop.cancelled() => Err(Status::unavailable("PD is shutting down")),
        };
        task.streams.remove(store, &sender);
        if let Err(status) = end {
            let _ = sender.send(Err(status)).await;
        }
    });
    Response::new(Box::pin(ReceiverStream::new(receiver)))
}

async fn serve_requests(
    service: &Service,
    mut reports: Streaming<RegionHeartbeatRequest>,
    sender: &Sender,
    store: &mut StoreId,
) -> Result<(), Status> {
    let dispatcher = &service.dispatcher;
    let mut state = dispatcher.handle.state();
    let term = state.borrow().term;
    let name = PdRequest::RegionHeartbeat(RegionHeartbeatRequest::default()).name();
    let seconds = dispatcher
        .metrics
        .request_seconds
        .with_label_values(&[name]);
    let refused = CancellationToken::new();
    loop {
        let report = tokio::select! {
            report = reports.message() => report?,
            status = term_ended(&mut state, term) => return Err(status),
            () = refused.cancelled() => return Ok(()),
        };
        let Some(report) = report else { return Ok(()) };
        let leads = StoreId(report.leader.map_or(0, |leader| leader.store_id));
        if *store == StoreId::NONE && leads != StoreId::NONE {
            *store = leads;
            service.streams.register(leads, sender);
        }
        let timer = seconds.start_timer();
        let sender = sender.clone();
        let refused = refused.clone();
        let reply = move |response| {
            timer.observe_duration();
            let Some(response) = non_empty(response) else {
                return;
            };
            if response.is_err() {
                refused.cancel();
            }
            // If the queue is full or closed, the next heartbeat gets the response again.
            let _ = sender.try_send(response);
        };
        let reported = dispatcher.handle.region_heartbeat(report, reply).await;
        reported.map_err(|error| status(&error))?;
    }
}

/// Drops a response that has neither an instruction nor an error.
fn non_empty(
    result: Result<PdResponse, RequestError>,
) -> Option<Result<RegionHeartbeatResponse, Status>> {
    let response = match result {
        Ok(PdResponse::RegionHeartbeat(response)) => response,
        Ok(_) => return Some(Err(Status::internal("unexpected response type"))),
        Err(error) => return Some(Err(status(&error))),
    };
    let refuses = |header: &ResponseHeader| header.error.is_some();
    let expected = response.region_id != 0 || response.header.as_ref().is_some_and(refuses);
    expected.then_some(Ok(response))
}
