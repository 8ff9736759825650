//! The `Tso` and `QueryRegion` streams, which have one response per request, in order.
//!
//! Requests are pipelined. The first error, or a new leader elsewhere, fails the stream, because
//! clients without a timeout would otherwise wait forever. A client that stops reading responses is
//! no longer read from. See the timestamps in `proto/README.md`.

use super::access::principal_of;
use super::{Service, status};
use crate::handle::State;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};
use yadkv_access_server::Principal;
use yadkv_placement_core::MemberAddress;
use yadkv_proto::api::{PdRequest, PdResponse};

/// The limit on pipelined requests per stream.
const IN_FLIGHT_MAX: usize = 256;
/// The limit on responses that the client has not read.
const RESPONSE_QUEUE: usize = 256;

/// Returns an error if another member is the leader. An elected member that is not serving yet
/// already advertises itself, so its requests wait instead.
pub(super) fn not_leader(state: &State) -> Option<Status> {
    let other = |leader: &MemberAddress| leader.id != state.member;
    let elsewhere = state.leader.as_ref().is_some_and(other) && state.cluster_id != 0;
    elsewhere.then(|| Status::unavailable("not leader: ask GetMembers for the leader"))
}

/// Waits until another member is the leader.
pub(super) async fn leadership_lost(state: &mut watch::Receiver<State>) -> Status {
    loop {
        if let Some(status) = not_leader(&state.borrow_and_update()) {
            return status;
        }
        if state.changed().await.is_err() {
            return Status::unavailable("PD is shutting down");
        }
    }
}

/// Waits until the leader or term changes, which discards all earlier heartbeats.
pub(super) async fn term_ended(state: &mut watch::Receiver<State>, term: u64) -> Status {
    loop {
        let now = state.borrow_and_update().clone();
        if let Some(status) = not_leader(&now) {
            return status;
        }
        if now.term != term {
            return Status::unavailable("the PD term has changed: resend all region heartbeats");
        }
        if state.changed().await.is_err() {
            return Status::unavailable("PD is shutting down");
        }
    }
}

/// Serves a stream until it ends.
pub fn serve<I, O>(service: &Service, request: Request<Streaming<I>>) -> Response<BoxStream<O>>
where
    I: Send + 'static,
    PdRequest: From<I>,
    O: TryFrom<PdResponse, Error = PdResponse> + Send + 'static,
{
    let (responses, receiver) = mpsc::channel(RESPONSE_QUEUE);
    let service_task = service.clone();
    let principal = principal_of(&request);
    let requests = request.into_inner();
    service.tasks.spawn(async move {
        let stop = service_task.stop.clone();
        let end = tokio::select! {
            end = serve_requests(&service_task, &principal, requests, &responses) => end,
            () = stop.cancelled() => Err(Status::unavailable("PD is shutting down")),
        };
        if let Err(status) = end {
            let _ = responses.send(Err(status)).await;
        }
    });
    Response::new(Box::pin(ReceiverStream::new(receiver)))
}

async fn serve_requests<I, O>(
    service: &Service,
    principal: &Principal,
    mut requests: Streaming<I>,
    responses: &mpsc::Sender<Result<O, Status>>,
) -> Result<(), Status>
where
    PdRequest: From<I>,
    O: TryFrom<PdResponse, Error = PdResponse>,
{
    let dispatcher = &service.dispatcher;
    let mut state = dispatcher.handle.state();
    let mut in_flight = FuturesOrdered::new();
    let mut open = true;
    while open || !in_flight.is_empty() {
        tokio::select! {
            biased;
            Some(result) = in_flight.next(), if !in_flight.is_empty() => {
                let result: Result<PdResponse, _> = result;
                let mut response = result.map_err(|error| status(&error))?;
                dispatcher.filter(principal, &mut response);
                let response = O::try_from(response)
                    .map_err(|_| Status::internal("unexpected response type"))?;
                if responses.send(Ok(response)).await.is_err() {
                    return Ok(());
                }
            }
            request = requests.message(), if open && in_flight.len() < IN_FLIGHT_MAX => {
                match request? {
                    Some(request) => {
                        let request = dispatcher.authorize(principal, request.into())?;
                        let permit = dispatcher.admit(principal, &request).await?;
                        in_flight.push_back(dispatcher.request(request, permit));
                    }
                    None => open = false,
                }
            }
            status = leadership_lost(&mut state) => return Err(status),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::id::PeerId;

    #[test]
    fn an_elected_member_does_not_redirect() {
        let led_by = |leader: Option<u64>| State {
            member: PeerId(1),
            leader: leader.map(|id| MemberAddress {
                id: PeerId(id),
                name: String::new(),
                client_url: String::new(),
                peer_url: String::new(),
                is_learner: false,
            }),
            is_leader: false,
            cluster_id: 7,
            ..State::default()
        };
        assert!(not_leader(&led_by(None)).is_none());
        assert!(not_leader(&led_by(Some(1))).is_none());
        assert!(not_leader(&led_by(Some(2))).is_some());
    }
}
