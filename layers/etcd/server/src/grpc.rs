//! Carries calls over gRPC.
//!
//! The header `grpc-timeout` is left to the client, which cancels the call. A status from the front would race with that,
//! and give the application another error than etcd does.

use crate::call::Call;
use crate::method::{Method, Response};
use bytes::{Buf, Bytes};
use futures::{StreamExt, TryStreamExt};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tonic::body::Body;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBody, EncodeBuf, Encoder};
use tonic::{Status, Streaming};
use yadkv_etcd_core::{Code, Error};

/// The initial size of a call's buffers. Most calls have one small message.
const BUFFER_BYTES: usize = 256;
/// The messages of a stream that are ready together share a write up to this size.
const COALESCE_BYTES: usize = 32 << 10;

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
        Ok(responses) => responses.map_err(status),
        Err(error) => return refusal(error),
    };
    let body = EncodeBody::new_server(AnyMessage, responses, None, Default::default(), None);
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
        BufferSettings::new(BUFFER_BYTES, COALESCE_BYTES)
    }
}

struct AnyMessage;

impl Encoder for AnyMessage {
    type Item = Box<dyn Response>;
    type Error = Status;

    fn encode(&mut self, item: Self::Item, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.write_to(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, COALESCE_BYTES)
    }
}
