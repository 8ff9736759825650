//! `WatchKeyspaces`, which sends all keyspaces and then polls for changes. The first error ends the
//! stream, and clients reconnect.

use super::Service;
use super::access::{on_behalf, principal_of};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};
use yadkv_proto::keyspacepb::{
    GetAllKeyspacesRequest, GetAllKeyspacesResponse, KeyspaceMeta, WatchKeyspacesRequest,
    WatchKeyspacesResponse,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn watch(
    service: &Service,
    request: Request<WatchKeyspacesRequest>,
) -> Response<BoxStream<WatchKeyspacesResponse>> {
    let principal = principal_of(&request);
    let request = request.into_inner();
    let (responses, receiver) = mpsc::channel(1);
    let dispatcher = service.dispatcher.clone();
    let stop = service.stop.clone();
    service.tasks.spawn(async move {
        let mut known: BTreeMap<String, KeyspaceMeta> = BTreeMap::new();
        let mut is_first = true;
        let end = loop {
            let all = GetAllKeyspacesRequest {
                header: request.header.clone(),
                ..Default::default()
            };
            let all: Result<Response<GetAllKeyspacesResponse>, Status> =
                dispatcher.unary(on_behalf(&principal, all)).await;
            let all = match all {
                Ok(all) => all.into_inner(),
                Err(status) => break status,
            };
            let mut changed = all.keyspaces;
            changed.retain(|keyspace| known.get(&keyspace.name) != Some(keyspace));
            let named = changed.iter().cloned();
            known.extend(named.map(|keyspace| (keyspace.name.clone(), keyspace)));
            let news = WatchKeyspacesResponse {
                header: all.header,
                keyspaces: changed,
            };
            let is_worth_it = std::mem::take(&mut is_first) || !news.keyspaces.is_empty();
            if is_worth_it && responses.send(Ok(news)).await.is_err() {
                return;
            }
            tokio::select! {
                () = sleep(POLL_INTERVAL) => {}
                () = responses.closed() => return,
                () = stop.cancelled() => break Status::unavailable("PD is shutting down"),
            }
        };
        let _ = responses.send(Err(end)).await;
    });
    Response::new(Box::pin(ReceiverStream::new(receiver)))
}
