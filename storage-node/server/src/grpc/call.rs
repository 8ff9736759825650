//! One call: what its headers ask for, and how it is answered.
//!
//! *Life of a call*: headers → its messages ([`super::messages`]) → headers, messages and a status go back; or a status alone.
//!
//! *Invariants*: whatever waits for a client that has hung up is dropped.
//!
//! *Limits and failure*: compressed calls end UNIMPLEMENTED, a unary one that outlasts its `grpc-timeout` CANCELLED.
//!
//! *Next stop*: [`super::messages`].

use super::messages::{Messages, Pieces, Room};
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use std::future::poll_fn;
use std::time::Duration;
use tonic::Status;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue, Request, Response};

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// Digits of a `grpc-timeout`.
const DIGITS_MAX: usize = 8;

/// A call of which the headers have come.
pub struct Call {
    pub(super) request: Request<RecvStream>,
    pub(super) respond: SendResponse<Bytes>,
}

impl Call {
    /// `/package.Service/Method`.
    pub fn path(&self) -> &str {
        self.request.uri().path()
    }

    /// Reads its one message and sends what `answer` makes of it: bytes as [`super::messages::framed`] gives them.
    pub fn unary<F>(self, room: &Room, answer: impl FnOnce(Bytes) -> F) -> impl Future<Output = ()>
    where
        F: Future<Output = Result<Bytes, Status>>,
    {
        let time = time_of(self.request.headers());
        // Before the future is made, which would carry the headers about.
        let opened = self.open(room);
        async move {
            let Some((mut messages, mut respond)) = opened else {
                return;
            };
            let answered = async {
                let message = messages.only().await?;
                answer(message).await
            };
            if let Some(message) = in_time(&mut respond, time, std::pin::pin!(answered)).await {
                // An error means that the client has gone.
                let _ = respond.send_response(head(), false).and_then(|mut stream| {
                    stream.send_data(message, false)?;
                    stream.send_trailers(success())
                });
            }
        }
    }

    /// Begins to answer a call with many messages either way; nothing if it has ended.
    pub fn stream(self, room: &Room) -> Option<(Messages, Sending)> {
        let (messages, mut respond) = self.open(room)?;
        let stream = respond.send_response(head(), false).ok()?;
        Some((messages, Sending(stream)))
    }

    fn open(self, room: &Room) -> Option<(Messages, SendResponse<Bytes>)> {
        let Self {
            request,
            mut respond,
        } = self;
        let encoding = request.headers().get(&ENCODING);
        if encoding.is_some_and(|encoding| encoding != "identity") {
            let mut status =
                Status::unimplemented("compressed calls are not served: turn compression off");
            let identity = tonic::metadata::MetadataValue::from_static("identity");
            let metadata = status.metadata_mut();
            metadata.insert("grpc-accept-encoding", identity);
            refuse(&mut respond, status);
            return None;
        }
        let pieces = Pieces(request.into_body());
        Some((Messages::new(pieces, room.clone()), respond))
    }
}

/// The way of a call's answers to its client.
pub struct Sending(pub(super) SendStream<Bytes>);

impl Sending {
    /// What `next` brings; nothing if the client hangs up before.
    pub async fn unless_gone<T>(&mut self, next: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            next = next => Some(next),
            _ = poll_fn(|context| self.0.poll_reset(context)) => None,
        }
    }

    /// Waits until the client takes more, and adds bytes; nothing if it has gone.
    pub async fn send(&mut self, bytes: Bytes) -> Option<()> {
        // Only with bytes at hand: what a stream has reserved, the others lack.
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

/// What `work` brings; nothing if the call has ended instead: by its status, its time or its client.
pub(super) async fn in_time<T>(
    respond: &mut SendResponse<Bytes>,
    time: Option<Duration>,
    work: impl Future<Output = Result<T, Status>>,
) -> Option<T> {
    let late = async {
        match time {
            Some(time) => tokio::time::sleep(time).await,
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
        // As TiKV's clients know it from their own gRPC.
        () = late => Status::cancelled(tonic::TimeoutExpired(()).to_string()),
    };
    refuse(respond, status);
    None
}

fn refuse(respond: &mut SendResponse<Bytes>, status: Status) {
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

/// How long the client waits, if it says so in a way that is understood.
pub(super) fn time_of(headers: &HeaderMap) -> Option<Duration> {
    let (unit, digits) = headers.get(&TIMEOUT)?.as_bytes().split_last()?;
    if !(1..=DIGITS_MAX).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count = |so_far, digit: &u8| so_far * 10 + u32::from(digit - b'0');
    let unit = match unit {
        b'H' => Duration::from_secs(3600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit * digits.iter().fold(0, count))
}
