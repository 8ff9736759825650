//! Carries calls over gRPC.
//!
//! The header `grpc-timeout` is left to the client, which cancels the call. A status from the front would race with that,
//! and give the application another error than etcd does.

use crate::call::Call;
use crate::frames::Frames;
use crate::method::Method;
use bytes::{Buf, Bytes};
use futures::{StreamExt, TryStreamExt};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tonic::body::Body;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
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
    let encoding = request.headers().get("grpc-encoding");
    if encoding.is_some_and(|encoding| encoding != "identity") {
        return refusal(Error::Unimplemented(
            "yadkv: compression is not implemented: turn it off in the client",
        ));
    }
    let bytes_max = Some(method.request_bytes_max);
    let requests = Streaming::new_request(Undecoded, request.into_body(), None, bytes_max);
    let requests = requests.map_err(request_error).boxed();
    let responses = match call.run(method, requests).await {
        Ok(responses) => responses.map_err(status).boxed(),
        Err(error) => return refusal(error),
    };
    // A follower has only a few calls in flight, and all its clients depend on them.
    let reservation = if method.is_for_fronts {
        Reservation::default()
    } else {
        call.reservation.clone()
    };
    let mut body = Frames::new(responses, reservation);
    if !method.streams_responses {
        body.encode_now();
    }
    let mut response = hyper::Response::new(Body::new(body));
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(CONTENT_TYPE, grpc);
    response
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
