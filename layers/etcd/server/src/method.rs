//! A call of the API with its message types erased, so that each transport is written and compiled once.

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use prost::{Message, Name};
use yadkv_etcd_core::{Code, Error, Front, Result, WatchMessage};

/// The encoded requests of one call.
pub(crate) type Requests = BoxStream<'static, Result<Bytes>>;
pub(crate) type Responses = BoxStream<'static, Result<Response>>;

/// Any protobuf message.
pub(crate) struct Response {
    pub(crate) own: Box<dyn Encode>,
    /// The rest of its encoding, which other responses share.
    pub(crate) shared: Vec<Bytes>,
}

pub(crate) trait Encode: Send {
    fn size(&self) -> usize;
    fn append_to(&self, buffer: &mut Vec<u8>);
}

impl<T: Message> Encode for T {
    fn size(&self) -> usize {
        self.encoded_len()
    }

    fn append_to(&self, buffer: &mut Vec<u8>) {
        self.encode_raw(buffer);
    }
}

impl Response {
    pub(crate) fn of_watch(message: WatchMessage) -> Self {
        Self {
            own: Box::new(message.response),
            shared: message.shared,
        }
    }

    pub(crate) fn to_vec(&self) -> Vec<u8> {
        let mut encoded = Vec::with_capacity(self.own.size());
        self.own.append_to(&mut encoded);
        for piece in &self.shared {
            encoded.extend_from_slice(piece);
        }
        encoded
    }
}

type Handler = Box<dyn Fn(Front, Requests) -> BoxFuture<'static, Result<Responses>> + Send + Sync>;

pub(crate) struct Method {
    /// The path of gRPC's requests.
    pub(crate) path: &'static str,
    /// The gateway's paths, below `/v3/`.
    pub(crate) json_paths: &'static [&'static str],
    /// The full names of the two messages, if the gateway offers the call.
    pub(crate) request_name: String,
    pub(crate) response_name: String,
    pub(crate) streams_requests: bool,
    pub(crate) streams_responses: bool,
    /// Whether the call can last for ever, so that the front must end it when it stops or has no leader.
    pub(crate) is_open_ended: bool,
    pub(crate) is_for_fronts: bool,
    pub(crate) handler: Handler,
}

pub(crate) fn decode<T: Message + Default>(encoded: Bytes) -> Result<T> {
    T::decode(encoded).map_err(|error| {
        let reason = error.to_string();
        // Only transactions nest. The decoder has no kind of error for this.
        if reason.ends_with("recursion limit reached") {
            return Error::TooManyOperations;
        }
        Error::relayed(Code::INTERNAL, format!("malformed request: {reason}"))
    })
}

async fn only_request<T: Message + Default>(mut requests: Requests) -> Result<T> {
    let first = requests.try_next().await?;
    // Reading to the end also keeps the transport from resetting a stream that is about to close.
    match (first, requests.try_next().await?) {
        (Some(only), None) => decode(only),
        _ => Err(Error::relayed(
            Code::INTERNAL,
            "the call takes exactly one request",
        )),
    }
}

pub(crate) fn erase<T: Message + 'static>(response: T) -> Response {
    Response {
        own: Box::new(response),
        shared: Vec::new(),
    }
}

impl Method {
    fn new(path: &'static str, handler: Handler) -> Self {
        Self {
            path,
            json_paths: &[],
            request_name: String::new(),
            response_name: String::new(),
            streams_requests: false,
            streams_responses: false,
            is_open_ended: false,
            is_for_fronts: false,
            handler,
        }
    }

    fn named<Q: Name, R: Name>(self) -> Self {
        Self {
            request_name: Q::full_name(),
            response_name: R::full_name(),
            ..self
        }
    }

    /// One request and one response, of messages that only gRPC carries.
    pub(crate) fn foreign<Q, R, F>(path: &'static str, call: fn(Front, Q) -> F) -> Self
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        let handler = move |front, requests| {
            let responded = async move {
                let response = call(front, only_request(requests).await?).await?;
                Ok(stream::iter([Ok(erase(response))]).boxed())
            };
            responded.boxed()
        };
        Self::new(path, Box::new(handler))
    }

    /// One request and one response.
    pub(crate) fn unary<Q, R, F>(path: &'static str, call: fn(Front, Q) -> F) -> Self
    where
        Q: Name + Default + 'static,
        R: Name + 'static,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        Self::foreign(path, call).named::<Q, R>()
    }

    /// One request and a stream of responses.
    pub(crate) fn streaming<Q, R, F>(path: &'static str, call: fn(Front, Q) -> F) -> Self
    where
        Q: Name + Default + 'static,
        R: Name + 'static,
        F: Future<Output = Result<BoxStream<'static, Result<R>>>> + Send + 'static,
    {
        Self::foreign_streaming(path, call).named::<Q, R>()
    }

    /// The same for messages that only gRPC carries.
    pub(crate) fn foreign_streaming<Q, R, F>(path: &'static str, call: fn(Front, Q) -> F) -> Self
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        F: Future<Output = Result<BoxStream<'static, Result<R>>>> + Send + 'static,
    {
        let handler = move |front, requests| {
            let responded = async move {
                let responses = call(front, only_request(requests).await?).await?;
                Ok(responses.map_ok(erase).boxed())
            };
            responded.boxed()
        };
        Self {
            streams_responses: true,
            is_open_ended: true,
            ..Self::new(path, Box::new(handler))
        }
    }

    /// A stream in each direction, whose responses are of type `R`.
    pub(crate) fn duplex<Q, R>(
        path: &'static str,
        call: impl Fn(Front, BoxStream<'static, Result<Q>>) -> Responses + Send + Sync + 'static,
    ) -> Self
    where
        Q: Name + Default + 'static,
        R: Name + 'static,
    {
        let handler = move |front, requests: Requests| {
            let requests = requests.map(|encoded| decode(encoded?));
            std::future::ready(Ok(call(front, requests.boxed()))).boxed()
        };
        Self {
            streams_requests: true,
            streams_responses: true,
            is_open_ended: true,
            ..Self::new(path, Box::new(handler)).named::<Q, R>()
        }
    }

    pub(crate) fn json(self, json_paths: &'static [&'static str]) -> Self {
        Self { json_paths, ..self }
    }

    pub(crate) fn open_ended(self) -> Self {
        Self {
            is_open_ended: true,
            ..self
        }
    }
}
