//! The gRPC services, which pass requests to the core through a [`LeaderDispatcher`].
//!
//! Errors map to the status codes in `proto/README.md`, and unsupported methods return
//! `UNIMPLEMENTED`.

pub(crate) mod access;
pub mod etcd;
pub mod heartbeats;
mod keyspaces;
pub mod pd;
mod servers;
mod shares;
pub mod streams;

pub use shares::Shares;

use crate::discovery::Discovery;
use crate::forward::{FORWARDED, Forwarder, is_retryable};
use crate::handle::{Handle, Permit};
use crate::metrics::Metrics;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status};
use yadkv_access::pd::audited_arguments;
use yadkv_access_server::{Gate, Principal};
use yadkv_placement_core::RequestError;
use yadkv_placement_core::config::HOLD_MAX;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::overload;

/// Dispatches requests to the local member or the leader. Cheap to clone.
#[derive(Clone)]
pub struct LeaderDispatcher {
    pub handle: Handle,
    pub forwarder: Arc<Forwarder>,
    pub metrics: Metrics,
    pub gate: Gate,
    pub shares: Arc<Shares>,
}

/// The state of the gRPC services. Cheap to clone.
#[derive(Clone)]
pub struct Service {
    pub dispatcher: LeaderDispatcher,
    pub discovery: Discovery,
    pub streams: heartbeats::Streams,
    /// False with `pd.redact`.
    pub shows_keys: bool,
    /// The tasks of open streams.
    pub tasks: TaskTracker,
    /// Ends the streams at shutdown.
    pub stop: CancellationToken,
}

/// Converts a request error to a gRPC status.
pub fn status(error: &RequestError) -> Status {
    let message = error.to_string();
    match error {
        RequestError::NotLeader { .. } | RequestError::Unavailable(_) => {
            Status::unavailable(message)
        }
        RequestError::ClusterMismatch { .. } => Status::failed_precondition(message),
        RequestError::Invalid(_) => Status::invalid_argument(message),
    }
}

/// Describes the result of an administrative action for the audit log.
fn describe(result: &Result<PdResponse, Status>) -> String {
    let header = match result {
        Err(status) => return status.message().to_owned(),
        Ok(PdResponse::MakeKeyspace(response)) => &response.header,
        Ok(PdResponse::UpdateKeyspaceState(response)) => &response.header,
        Ok(PdResponse::SetGcBarrier(response)) => &response.header,
        Ok(PdResponse::UpdateServiceGcSafePoint(response)) => &response.header,
        Ok(PdResponse::ScatterRegion(response)) => &response.header,
        Ok(_) => &None,
    };
    let error = header.as_ref().and_then(|header| header.error.as_ref());
    error.map_or("ok".into(), |error| error.message.clone())
}

impl LeaderDispatcher {
    /// Sends a streamed request to the local member, and records its latency.
    pub fn request(
        &self,
        request: PdRequest,
        permit: Permit,
    ) -> impl Future<Output = Result<PdResponse, RequestError>> + Send + use<> {
        self.metrics.observe_request(&request);
        let seconds = &self.metrics.request_seconds;
        let timer = seconds.with_label_values(&[request.name()]).start_timer();
        let response = self.handle.request_holding(request, Some(permit));
        async move {
            let response = response.await;
            timer.observe_duration();
            response
        }
    }

    /// Serves a unary request here or through the leader.
    pub async fn unary<I, O>(&self, request: Request<I>) -> Result<Response<O>, Status>
    where
        PdRequest: From<I>,
        O: TryFrom<PdResponse, Error = PdResponse>,
    {
        let may_forward = !request.metadata().contains_key(FORWARDED);
        let timeout = request.metadata().get(overload::TIMEOUT_HEADER);
        let timeout = timeout.and_then(|header| overload::parse_timeout(header.as_bytes()));
        let patience = overload::patience(timeout.unwrap_or(Duration::MAX));
        let principal = access::principal_of(&request);
        let request = PdRequest::from(request.into_inner());
        let name = request.name();
        let timer = self
            .metrics
            .request_seconds
            .with_label_values(&[name])
            .start_timer();
        let arguments = audited_arguments(&request, principal.is_node());
        if arguments.is_some() {
            // Refusals are logged at a bounded rate, so that they cannot push the actions out of the log.
            self.authorize(&principal, request.clone())?;
        }
        let served = self.serve_or_forward(&principal, request, may_forward, patience);
        let result = match arguments {
            Some(arguments) => {
                Box::pin(
                    self.gate
                        .audited(&principal, (name, &arguments), served, describe),
                )
                .await
            }
            None => served.await,
        };
        timer.observe_duration();
        let response = result.inspect_err(|status| {
            self.metrics.refused.with_label_values(&[name]).inc();
            tracing::debug!(call = name, code = ?status.code(), reason = status.message(), "request failed");
        })?;
        let other = |_| Status::internal("unexpected response type");
        O::try_from(response).map(Response::new).map_err(other)
    }

    /// Tries the local member and then the leader that it names, retrying until the deadline.
    async fn serve_or_forward(
        &self,
        principal: &Principal,
        request: PdRequest,
        may_forward: bool,
        patience: Duration,
    ) -> Result<PdResponse, Status> {
        let deadline = Instant::now() + HOLD_MAX;
        let mut backoff = Backoff::BRIEF;
        loop {
            let authorized = self.authorize(principal, request.clone())?;
            let permit = self.admit_within(principal, &authorized, patience).await?;
            let reason = match self.handle.request_holding(authorized, Some(permit)).await {
                Ok(mut response) => {
                    self.filter(principal, &mut response);
                    return Ok(response);
                }
                Err(reason) => reason,
            };
            let url = match &reason {
                RequestError::NotLeader { leader: Some(url) } if may_forward => url,
                _ => return Err(status(&reason)),
            };
            self.metrics
                .forwarded
                .with_label_values(&[request.name()])
                .inc();
            match self
                .forwarder
                .forward(url, principal, request.clone())
                .await
            {
                Err(error) if is_retryable(&error) && Instant::now() < deadline => {
                    tokio::time::sleep(backoff.delay(fastrand::u64(..))).await;
                }
                result => return result,
            }
        }
    }
}
