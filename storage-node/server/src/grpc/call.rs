//! One gRPC call: its headers, deadline, response and status.
//!
//! The handler is dropped when the client resets the stream. A compressed call fails with
//! `UNIMPLEMENTED`, and a unary call that exceeds its `grpc-timeout` with `CANCELLED`.

use super::messages::{Chunks, LargeMessageGate, Messages};
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use std::future::poll_fn;
use std::time::Duration;
use tonic::Status;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use yadkv_proto::overload;

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
static TIMEOUT: HeaderName = HeaderName::from_static(overload::TIMEOUT_HEADER);

/// A call whose headers have arrived.
pub struct Call {
    pub(super) request: Request<RecvStream>,
    pub(super) respond: SendResponse<Bytes>,
}

impl Call {
    /// `/package.Service/Method`.
    pub fn path(&self) -> &str {
        self.request.uri().path()
    }

    /// Returns the time for which the client waits, if it has said so.
    pub fn timeout(&self) -> Option<Duration> {
        parse_timeout(self.request.headers())
    }

    /// Gives the request a value that a routed service can read from its extensions.
    pub fn attach<T: Clone + Send + Sync + 'static>(&mut self, value: T) {
        self.request.extensions_mut().insert(value);
    }

    /// Serves a unary call. `handler` returns a message encoded by [`super::messages::framed`].
    pub fn unary<F>(
        self,
        gate: &LargeMessageGate,
        handler: impl FnOnce(Bytes) -> F,
    ) -> impl Future<Output = ()>
    where
        F: Future<Output = Result<Bytes, Status>>,
    {
        let timeout = self.timeout();
        // Open the call outside the future, so that the future does not hold the headers.
        let opened = self.open(gate);
        async move {
            let Some((mut messages, mut respond)) = opened else {
                return;
            };
            let handled = async {
                let message = messages.only().await?;
                handler(message).await
            };
            if let Some(message) =
                with_deadline(&mut respond, timeout, std::pin::pin!(handled)).await
            {
                // An error means that the client has gone.
                let _ = respond.send_response(head(), false).and_then(|mut stream| {
                    stream.send_data(message, false)?;
                    stream.send_trailers(success())
                });
            }
        }
    }

    /// Starts a bidirectional stream. Returns `None` if the call has already ended.
    pub fn stream(self, gate: &LargeMessageGate) -> Option<(Messages, ResponseStream)> {
        let (messages, mut respond) = self.open(gate)?;
        let stream = respond.send_response(head(), false).ok()?;
        Some((messages, ResponseStream(stream)))
    }

    /// Fails the call without reading its request.
    pub fn reject(mut self, status: Status) {
        // An error means that the client has gone.
        let _ = self.respond.send_response(status.into_http::<()>(), true);
    }

    fn open(self, gate: &LargeMessageGate) -> Option<(Messages, SendResponse<Bytes>)> {
        let Self {
            request,
            mut respond,
        } = self;
        let encoding = request.headers().get(&ENCODING);
        if encoding.is_some_and(|encoding| encoding != "identity") {
            let mut status =
                Status::unimplemented("compressed calls are not supported; disable compression");
            let identity = tonic::metadata::MetadataValue::from_static("identity");
            let metadata = status.metadata_mut();
            metadata.insert("grpc-accept-encoding", identity);
            reject(&mut respond, status);
            return None;
        }
        let pieces = Chunks(request.into_body());
        Some((Messages::new(pieces, gate.clone()), respond))
    }
}

/// The response half of a streaming call.
pub struct ResponseStream(pub(super) SendStream<Bytes>);

impl ResponseStream {
    /// Awaits `next`, or returns `None` if the client resets the stream first.
    pub async fn unless_gone<T>(&mut self, next: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            next = next => Some(next),
            _ = poll_fn(|context| self.0.poll_reset(context)) => None,
        }
    }

    /// Waits for flow control capacity and sends `bytes`. Returns `None` if the client has gone.
    pub async fn send(&mut self, bytes: Bytes) -> Option<()> {
        // Reserve only when data is ready, because a reservation takes capacity from other streams.
        self.0.reserve_capacity(1);
        while self.0.capacity() == 0 {
            let more = poll_fn(|context| self.0.poll_capacity(context));
            more.await?.ok()?;
        }
        self.0.send_data(bytes, false).ok()
    }

    /// Ends the call.
    pub fn end(mut self, outcome: Result<(), Status>) {
        let trailers = match outcome {
            Ok(()) => success(),
            Err(status) => {
                let mut trailers = status.into_http::<()>().into_parts().0.headers;
                trailers.remove(CONTENT_TYPE);
                trailers
            }
        };
        // An error means that the client has gone.
        let _ = self.0.send_trailers(trailers);
    }
}

/// Runs `work` under the call's deadline. Returns `None` if the call has failed, timed out or been
/// reset.
pub(super) async fn with_deadline<T>(
    respond: &mut SendResponse<Bytes>,
    timeout: Option<Duration>,
    work: impl Future<Output = Result<T, Status>>,
) -> Option<T> {
    let late = async {
        match timeout {
            Some(timeout) => tokio::time::sleep(timeout).await,
            None => std::future::pending().await,
        }
    };
    let status = tokio::select! {
        biased;
        done = work => match done {
            Ok(done) => return Some(done),
            Err(status) => status,
        },
        _ = poll_fn(|context| respond.poll_reset(context)) => return None,
        // This is the status that TiKV clients get from their own gRPC timeout.
        () = late => Status::cancelled(tonic::TimeoutExpired(()).to_string()),
    };
    reject(respond, status);
    None
}

fn reject(respond: &mut SendResponse<Bytes>, status: Status) {
    // An error means that the client has gone.
    let _ = respond.send_response(status.into_http(), true);
}

fn head() -> Response<()> {
    let grpc = HeaderValue::from_static("application/grpc");
    let mut head = Response::new(());
    head.headers_mut().insert(CONTENT_TYPE, grpc);
    head
}

fn success() -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}

/// Returns the `grpc-timeout`, if it is present and valid.
pub(super) fn parse_timeout(headers: &HeaderMap) -> Option<Duration> {
    overload::parse_timeout(headers.get(&TIMEOUT)?.as_bytes())
}
