//! Carries calls over gRPC.
//!
//! The client cancels a call at its `grpc-timeout`, and the front does not. A status from the front would race with that,
//! and give the application another error than etcd does.

use crate::call::Call;
use crate::frames::Frames;
use crate::method::{Method, Responses};
use bytes::{Buf, Bytes};
use futures::{StreamExt, TryStreamExt};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tonic::body::Body;
use tonic::codec::{BufferSettings, CompressionEncoding, DecodeBuf, Decoder};
use tonic::{Status, Streaming};
use yadkv_etcd_core::{Code, Error};
use yadkv_fair::Reservation;

/// The initial size of a call's buffer. Most calls have one small message.
const BUFFER_BYTES: usize = 256;

pub(crate) async fn serve(
    call: &Call<'_>,
    method: &Method,
    request: hyper::Request<Incoming>,
) -> hyper::Response<Body> {
    let mut record = call.metrics.of_etcd.begin(method);
    let responses = match run(call, method, request).await {
        Ok(responses) => responses.map_err(status).boxed(),
        Err(error) => {
            record.end_with(error.code());
            return refusal(error);
        }
    };
    // A follower has only a few calls in flight, and all its clients depend on them.
    let reservation = if method.is_for_fronts {
        Reservation::default()
    } else {
        call.reservation.clone()
    };
    let mut body = Frames::new(responses, reservation, record);
    if !method.streams_responses {
        body.encode_now();
    }
    let mut response = hyper::Response::new(Body::new(body));
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(CONTENT_TYPE, grpc);
    response
}

async fn run(
    call: &Call<'_>,
    method: &Method,
    request: hyper::Request<Incoming>,
) -> Result<Responses, Error> {
    // The responses are never compressed, which every client must accept.
    let encoding = match request
        .headers()
        .get("grpc-encoding")
        .map(HeaderValue::as_bytes)
    {
        None | Some(b"identity") => None,
        Some(b"gzip") => Some(CompressionEncoding::Gzip),
        Some(_) => {
            let reason = "yadkv: the only compression is gzip: choose that in the client, or none";
            return Err(Error::Unimplemented(reason));
        }
    };
    let mut bytes_max = call.front.config().message_bytes_max();
    if method.is_for_fronts {
        // Such a call ends with the command that reaches 1 MiB.
        bytes_max += 2 << 20;
    }
    let requests =
        Streaming::new_request(Undecoded, request.into_body(), encoding, Some(bytes_max));
    let requests = requests.map_err(request_error);
    if method.is_for_fronts {
        return call.run(method, requests.boxed()).await;
    }
    let received = call.metrics.of_etcd.received_bytes.clone();
    let requests = requests.inspect_ok(move |request| received.inc_by(request.len() as u64));
    call.run(method, requests.boxed()).await
}

pub(crate) fn refusal(error: Error) -> hyper::Response<Body> {
    status(error).into_http()
}

fn status(error: Error) -> Status {
    Status::new(tonic::Code::from_i32(error.code().0), error.to_string())
}

fn request_error(status: Status) -> Error {
    if status.code() != tonic::Code::OutOfRange {
        return Error::relayed(Code(status.code().into()), status.message());
    }
    // Clients know this code and text for a message above the limit.
    let words = status.message().split(' ');
    let sizes = Vec::from_iter(words.filter(|word| word.parse::<u64>().is_ok()));
    let reason = format!(
        "grpc: received message larger than max ({})",
        sizes.join(" vs. ")
    );
    Error::relayed(Code::RESOURCE_EXHAUSTED, reason)
}

/// Leaves decoding to the method, which knows the type.
pub(crate) struct Undecoded;

impl Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(source.copy_to_bytes(source.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        // The second size concerns only encoders.
        BufferSettings::new(BUFFER_BYTES, 0)
    }
}
