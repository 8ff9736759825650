//! What applies to a call whichever transport brings it: who may make it, and what ends it early.

use crate::admission::{Admission, Admitted};
use crate::method::{Method, Requests, Responses};
use crate::metrics::Metrics;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use hyper::header::HeaderValue;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use yadkv_etcd_core::{Credentials, Error, Front, Requester, Result};
use yadkv_fair::Reservation;
use yadkv_tls::Caller;

pub(crate) struct Call<'a> {
    pub(crate) front: &'a Front,
    /// Is cancelled when the front stops.
    pub(crate) stopping: &'a CancellationToken,
    pub(crate) admission: &'a Admission,
    pub(crate) metrics: &'a Metrics,
    pub(crate) caller: &'a Caller,
    /// The room for its next response.
    pub(crate) reservation: Reservation,
    /// The token of a login.
    pub(crate) token: Option<HeaderValue>,
    /// The client has sent the metadata `hasleader`, in order to move to another front rather than wait.
    pub(crate) requires_leader: bool,
    pub(crate) timeout: Option<Duration>,
}

impl Call<'_> {
    pub(crate) async fn run(&self, method: &Method, requests: Requests) -> Result<Responses> {
        let began = Instant::now();
        let result = self.respond(method, requests).await;
        self.metrics.observe(method, began, result.as_ref().err());
        result
    }

    fn credentials(&self, admitted: Admitted) -> Credentials<'_> {
        let token = self.token.as_ref().map(HeaderValue::as_bytes);
        let identity = self.caller.identity.as_ref();
        Credentials {
            token: token.map(|token| token.strip_prefix(b"Bearer ").unwrap_or(token)),
            certificate: identity.map(|identity| &*identity.name),
            must_be_user: admitted == Admitted::AsUser,
            requester: Requester {
                client: self.caller.client.clone(),
                reservation: self.reservation.clone(),
                timeout: self.timeout,
            },
        }
    }

    async fn respond(&self, method: &Method, requests: Requests) -> Result<Responses> {
        let admitted = self.admission.check(self.caller, method).await?;
        if self.requires_leader && !self.front.has_leader() {
            return Err(Error::NoLeader);
        }
        let responding =
            (method.handler)(self.front.called_with(self.credentials(admitted)), requests);
        if !method.is_open_ended {
            return responding.await;
        }
        let mut interruption = self.interruption(admitted);
        let responses = tokio::select! {
            biased;
            responses = responding => responses?,
            error = &mut interruption => return Err(error),
        };
        if !method.streams_responses {
            return Ok(responses);
        }
        Ok(until_error(responses, interruption))
    }

    fn interruption(&self, admitted: Admitted) -> BoxFuture<'static, Error> {
        let front = self.front.clone();
        // A token of its own keeps the streams from contending for one lock at every poll.
        let stopping = self.stopping.child_token();
        let requires_leader = self.requires_leader;
        let revocation = self.admission.end_of(self.caller, admitted);
        let interrupted = async move {
            tokio::select! {
                () = stopping.cancelled() => Error::Stopped,
                error = revocation => error,
                () = front.leader_lost(), if requires_leader => Error::NoLeader,
            }
        };
        interrupted.boxed()
    }
}

/// Ends a stream with its first error, or with the interruption.
fn until_error(mut responses: Responses, mut interruption: BoxFuture<'static, Error>) -> Responses {
    let mut has_failed = false;
    let responses = stream::poll_fn(move |context| {
        if has_failed {
            return Poll::Ready(None);
        }
        let next = match interruption.poll_unpin(context) {
            Poll::Ready(error) => Poll::Ready(Some(Err(error))),
            Poll::Pending => responses.poll_next_unpin(context),
        };
        has_failed = matches!(next, Poll::Ready(Some(Err(_))));
        next
    });
    responses.boxed()
}
