//! Carries calls as JSON over HTTP, under `/v3/`.
//!
//! Messages have protobuf's standard JSON form, with the fields' own names: 64-bit numbers are strings, and bytes are
//! base64. A stream of requests is a sequence of objects. A stream of responses has one line for each, `{"result":…}` or
//! finally `{"error":…}`.

mod objects;

use crate::call::Call;
use crate::method::{Method, Requests, Response};
use crate::unsent::counted;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use objects::{Malformed, Objects};
use prost::Message;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, SerializeOptions,
};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::LazyLock;
use tonic::body::Body;
use yadkv_etcd_core::proto::DESCRIPTORS;
use yadkv_etcd_core::{Code, Error, Result};

/// The part of a parser's message that is returned. It can quote the request.
const REASON_CHARACTERS_MAX: usize = 300;

static MESSAGES: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(DESCRIPTORS).expect("the build has encoded these descriptors")
});

fn descriptor(name: &str) -> MessageDescriptor {
    let found = MESSAGES.get_message_by_name(name);
    found.expect("the gateway's messages are generated from these descriptors")
}

pub(crate) async fn serve(
    call: &Call<'_>,
    method: &Method,
    request: hyper::Request<Incoming>,
) -> hyper::Response<Body> {
    // Base64 makes the largest message a third longer.
    let bytes_max = 2 * call.front.config().message_bytes_max();
    let mut requests = requests(
        descriptor(&method.request_name),
        request.into_body(),
        bytes_max,
    );
    if !method.streams_requests {
        // An empty body is a request with all defaults, and etcd ignores what follows the first object.
        let only = requests.next().await.unwrap_or(Ok(Bytes::new()));
        requests = stream::iter([only]).boxed();
    }
    let kind = descriptor(&method.response_name);
    let responses = call.run(method, requests).await;
    let responses = stream::iter([responses]).try_flatten();
    let mut objects = responses.map(move |response| to_json(&kind, &response?));
    // The status is that of the first response.
    let first = objects.next().await;
    let status = match &first {
        Some(Err(error)) => http_status(error.code()),
        _ => StatusCode::OK,
    };
    let reservation = call.reservation.clone();
    let count = move |text: Vec<u8>| {
        let held = reservation.settle(text.len());
        counted(text, held)
    };
    if method.streams_responses {
        let lines = stream::iter(first).chain(objects).map(line).map(count);
        let frames = lines.map(|line| Ok::<_, Infallible>(Frame::data(line)));
        return json_response(status, Body::new(StreamBody::new(frames)));
    }
    match first.transpose() {
        Ok(object) => json_response(status, whole(count(object.unwrap_or_default()))),
        Err(error) => refusal(&error),
    }
}

pub(crate) fn refusal(error: &Error) -> hyper::Response<Body> {
    json_response(http_status(error.code()), whole(error_json(error)))
}

pub(crate) fn whole(text: impl Into<Bytes>) -> Body {
    Body::new(Full::new(text.into()))
}

pub(crate) fn json_response(status: StatusCode, body: Body) -> hyper::Response<Body> {
    let mut response = hyper::Response::new(body);
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

fn error_json(error: &Error) -> Vec<u8> {
    let status = json!({"code": error.code().0, "message": error.to_string()});
    status.to_string().into_bytes()
}

fn line(object: Result<Vec<u8>>) -> Vec<u8> {
    match object {
        Ok(object) => [br#"{"result":"#, &object[..], b"}\n"].concat(),
        Err(error) => [br#"{"error":"#, &error_json(&error)[..], b"}\n"].concat(),
    }
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::INVALID_ARGUMENT | Code::FAILED_PRECONDITION | Code::OUT_OF_RANGE => {
            StatusCode::BAD_REQUEST
        }
        Code::UNAUTHENTICATED => StatusCode::UNAUTHORIZED,
        Code::PERMISSION_DENIED => StatusCode::FORBIDDEN,
        Code::NOT_FOUND => StatusCode::NOT_FOUND,
        Code::RESOURCE_EXHAUSTED => StatusCode::TOO_MANY_REQUESTS,
        Code::UNIMPLEMENTED => StatusCode::NOT_IMPLEMENTED,
        Code::UNAVAILABLE => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

fn malformed(reason: impl std::fmt::Display) -> Error {
    let reason = String::from_iter(reason.to_string().chars().take(REASON_CHARACTERS_MAX));
    Error::relayed(Code::INVALID_ARGUMENT, format!("malformed JSON: {reason}"))
}

struct Reader {
    kind: MessageDescriptor,
    body: Incoming,
    objects: Objects,
}

fn requests(kind: MessageDescriptor, body: Incoming, bytes_max: usize) -> Requests {
    let reader = Reader {
        kind,
        body,
        objects: Objects::new(bytes_max),
    };
    let requests = stream::try_unfold(reader, |mut reader| async move {
        Ok(reader.next().await?.map(|request| (request, reader)))
    });
    requests.boxed()
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            match self.objects.next() {
                Ok(Some(object)) => return from_json(&self.kind, &object).map(Some),
                Ok(None) => {}
                Err(Malformed::TooLarge) => return Err(Error::RequestTooLarge),
                Err(Malformed::NotAnObject) => {
                    return Err(malformed(
                        "a request must be an object, which begins with {",
                    ));
                }
            }
            match self.body.frame().await.transpose().map_err(malformed)? {
                Some(frame) => self
                    .objects
                    .extend(frame.data_ref().map_or(&[], |data| data)),
                None if self.objects.is_inside_object() => {
                    return Err(malformed("the body ends inside an object"));
                }
                None => return Ok(None),
            }
        }
    }
}

fn from_json(kind: &MessageDescriptor, object: &[u8]) -> Result<Bytes> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let parsed = serde_json::from_slice(object).and_then(|mut object| {
        join_base64_lines(&Kind::Message(kind.clone()), &mut object);
        DynamicMessage::deserialize_with_options(kind.clone(), object, &options)
    });
    match parsed {
        Ok(message) => Ok(message.encode_to_vec().into()),
        // Only transactions nest. The parser has no kind of error for this.
        Err(error) if error.to_string().starts_with("recursion limit") => {
            Err(Error::TooManyOperations)
        }
        Err(error) => Err(malformed(error)),
    }
}

/// Removes the line breaks that the `base64` command and MIME encoders insert, and that etcd ignores.
fn join_base64_lines(kind: &Kind, value: &mut Value) {
    match (kind, value) {
        (Kind::Bytes, Value::String(text)) if text.contains('\n') || text.contains('\r') => {
            text.retain(|character| character != '\n' && character != '\r');
        }
        (_, Value::Array(items)) => {
            for item in items {
                join_base64_lines(kind, item);
            }
        }
        (Kind::Message(message), Value::Object(fields)) => {
            for (name, value) in fields {
                if let Some(field) = message
                    .get_field_by_name(name)
                    .or_else(|| message.get_field_by_json_name(name))
                {
                    join_base64_lines(&field.kind(), value);
                }
            }
        }
        _ => {}
    }
}

fn to_json(kind: &MessageDescriptor, response: &Response) -> Result<Vec<u8>> {
    let failed = |reason: String| Error::relayed(Code::INTERNAL, reason);
    let message = DynamicMessage::decode(kind.clone(), Bytes::from(response.to_vec()));
    let message = message.map_err(|error| failed(error.to_string()))?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut writer = serde_json::Serializer::new(Vec::new());
    let written = message.serialize_with_options(&mut writer, &options);
    written.map_err(|error| failed(error.to_string()))?;
    Ok(writer.into_inner())
}
