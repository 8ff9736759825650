//! The connection to an etcd that is imported.

use crate::grpc::Undecoded;
use bytes::{BufMut, Bytes};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use hyper::http::uri::PathAndQuery;
use parking_lot::Mutex;
use prost::Message;
use std::time::{Duration, Instant};
use tonic::client::Grpc;
use tonic::codec::{Codec, EncodeBuf, Encoder};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};
use yadkv_etcd_core::offline::Source;
use yadkv_etcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use yadkv_etcd_core::proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use yadkv_etcd_core::{Code, Error, Result};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::grpc::{CONNECTION_WINDOW, STREAM_WINDOW, SizedCodec};
use yadkv_tls::{Connector, Tls, error_text};

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// etcd closes a connection that pings more often than every 5 s.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// The time for which a call is repeated once etcd has responded. Before that, each member gets one attempt.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// A larger page is requested again with fewer keys.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

pub struct GrpcSource {
    urls: Vec<String>,
    tls: Tls,
    connector: Connector,
    login: Option<AuthenticateRequest>,
    link: Mutex<Link>,
}

#[derive(Default)]
struct Link {
    /// The number of failures, which selects the member.
    failures: usize,
    session: Option<Session>,
    has_responded: bool,
}

#[derive(Clone)]
struct Session {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

/// Passes encoded messages through.
struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Undecoded;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Undecoded {
        Undecoded
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Session {
    async fn client(&self) -> Result<Grpc<Channel>, Status> {
        let channel = self.channel.clone();
        let mut client = Grpc::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let ready = client.ready().await;
        ready.map_err(|error| Status::unavailable(error_text::cause(&error)))?;
        Ok(client)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        // A member that is cut off from the others then ends the watch, instead of keeping silent.
        metadata.insert("hasleader", AsciiMetadataValue::from_static("true"));
        if let Some(token) = &self.token {
            metadata.insert("token", token.clone());
        }
        request
    }

    async fn call(&self, path: &'static str, message: Bytes) -> Result<Bytes, Status> {
        let mut client = self.client().await?;
        let called = client.unary(
            self.request(message),
            PathAndQuery::from_static(path),
            Encoded,
        );
        Ok(called.await?.into_inner())
    }
}

/// Returns whether another connection or a new login may help.
fn may_pass(status: &Status) -> bool {
    let is_of_transport = std::error::Error::source(status).is_some();
    let is_stale_login = status.code() == tonic::Code::Unauthenticated
        || status.message().ends_with("revision of auth store is old");
    is_of_transport || is_stale_login || status.code() == tonic::Code::Unavailable
}

fn relayed(status: &Status) -> Error {
    Error::relayed(Code(status.code().into()), status.message())
}

impl GrpcSource {
    /// `urls` must not be empty.
    pub fn new(urls: Vec<String>, tls: Tls, login: Option<AuthenticateRequest>) -> Self {
        Self {
            urls,
            connector: tls.connector().gives_up_after(CONNECT_TIMEOUT),
            tls,
            login,
            link: Mutex::default(),
        }
    }

    async fn connect(&self, url: &str) -> Result<Session, Status> {
        let unreachable = |error| Status::unavailable(error_text::cause(&error));
        let endpoint = self.tls.endpoint(url).map_err(unreachable)?;
        let endpoint = endpoint
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        let channel = endpoint
            .connect_with_connector(self.connector.clone())
            .await;
        let mut session = Session {
            channel: channel.map_err(unreachable)?,
            token: None,
        };
        if let Some(login) = &self.login {
            match session
                .call(AUTHENTICATE, login.encode_to_vec().into())
                .await
            {
                Ok(response) => {
                    let response = AuthenticateResponse::decode(response).ok();
                    let token = response.and_then(|response| response.token.parse().ok());
                    session.token = Some(token.ok_or(Status::internal("malformed token"))?);
                }
                Err(status) if status.message() == Error::AuthNotEnabled.to_string() => {}
                Err(status) => return Err(status),
            }
        }
        Ok(session)
    }

    /// Makes a call on one member after the other, until it has a result or etcd has been away for too long.
    async fn persistently<T, F>(&self, call: impl Fn(Session) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let began = Instant::now();
        let mut backoff = Backoff::LONG;
        loop {
            let (failures, session) = {
                let link = self.link.lock();
                (link.failures, link.session.clone())
            };
            let url = &self.urls[failures % self.urls.len()];
            let attempt = async {
                let session = match session {
                    Some(session) => session,
                    None => self.connect(url).await?,
                };
                self.link.lock().session = Some(session.clone());
                call(session).await
            };
            let ended = tokio::time::timeout(CALL_TIMEOUT, attempt).await;
            let status = match ended.unwrap_or(Err(Status::unavailable("no response in time"))) {
                Ok(done) => {
                    self.link.lock().has_responded = true;
                    return Ok(done);
                }
                Err(status) if !may_pass(&status) => return Err(relayed(&status)),
                Err(status) => status,
            };
            let reason = format!("{url}: {}", self.connector.explain(&status));
            let is_hopeless = {
                let mut link = self.link.lock();
                link.failures = link.failures.max(failures + 1);
                link.session = None;
                !link.has_responded && link.failures >= self.urls.len()
            };
            if is_hopeless || began.elapsed() >= OUTAGE_MAX {
                return Err(Error::relayed(Code::UNAVAILABLE, reason));
            }
            tracing::warn!(reason, "a call to etcd has failed: trying again");
            tokio::time::sleep(backoff.delay(fastrand::u64(..))).await;
        }
    }
}

impl Source for GrpcSource {
    fn call(&self, path: &'static str, request: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        let call = move |session: Session| {
            let request = request.clone();
            async move { session.call(path, request).await }
        };
        self.persistently(call).boxed()
    }

    fn watch(
        &self,
        request: WatchCreateRequest,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Result<WatchResponse>>>> {
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(request)),
        };
        let call = move |session: Session| {
            let requests = stream::iter([request.clone()]).chain(stream::pending());
            async move {
                let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
                let mut client = session.client().await?;
                let called =
                    client.streaming(session.request(requests), path, SizedCodec::default());
                let responses = called.await?.into_inner();
                Ok(responses.map_err(|status| relayed(&status)).boxed())
            }
        };
        self.persistently(call).boxed()
    }
}
