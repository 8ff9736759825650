//! A follower's connection to the leader.

use crate::methods::FORWARD;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::http::uri::PathAndQuery;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use yadkv_client::runtime::CallError;
use yadkv_etcd_core::Peers;
use yadkv_etcd_core::proto::frontpb::{ForwardRequest, ForwardResponse};
use yadkv_proto::grpc::{CONNECTION_WINDOW, PIECE, STREAM_WINDOW, SizedCodec};
use yadkv_tls::{Connector, Tls, error_text};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection whose pings go unanswered for this long is closed.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Keeps a connection only to the front that was called last.
pub(crate) struct GrpcPeers {
    tls: Tls,
    last: Arc<Mutex<Option<Arc<Link>>>>,
}

struct Link {
    url: String,
    connector: Connector,
    channel: OnceCell<Channel>,
}

impl GrpcPeers {
    pub(crate) fn new(tls: Tls) -> Self {
        let last = Arc::default();
        Self { tls, last }
    }

    fn link(&self, url: &str) -> Arc<Link> {
        let mut last = self.last.lock();
        last.take_if(|link| link.url != url);
        let link = last.get_or_insert_with(|| {
            Arc::new(Link {
                url: url.to_owned(),
                connector: self.tls.connector().gives_up_after(CONNECT_TIMEOUT),
                channel: OnceCell::new(),
            })
        });
        link.clone()
    }
}

impl Peers for GrpcPeers {
    fn forward(
        &self,
        url: &str,
        request: ForwardRequest,
    ) -> BoxFuture<'static, Result<ForwardResponse, CallError>> {
        let link = self.link(url);
        let last = self.last.clone();
        let tls = self.tls.clone();
        let forwarding = async move {
            let result = link.forward(&tls, request).await;
            // The next call connects anew. If the leader is dead, it then knows that it has sent nothing.
            if result.is_err() {
                last.lock().take_if(|last| Arc::ptr_eq(last, &link));
            }
            result
        };
        forwarding.boxed()
    }
}

impl Link {
    async fn forward(
        &self,
        tls: &Tls,
        request: ForwardRequest,
    ) -> Result<ForwardResponse, CallError> {
        let channel = self.channel.get_or_try_init(|| self.connect(tls)).await;
        let channel = channel.map_err(|error| CallError::NotSent(error_text::cause(&error)))?;
        let mut client = Grpc::new(channel.clone()).max_decoding_message_size(usize::MAX);
        let ready = client.ready().await;
        ready.map_err(|error| CallError::NotSent(error_text::cause(&error)))?;
        let path = PathAndQuery::from_static(FORWARD);
        let called = client.unary(Request::new(request), path, SizedCodec::default());
        match called.await {
            Ok(response) => Ok(response.into_inner()),
            Err(status) => Err(self.classify(&status)),
        }
    }

    async fn connect(&self, tls: &Tls) -> Result<Channel, tonic::transport::Error> {
        tls.endpoint(&self.url)?
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(PIECE)
            .connect_with_connector(self.connector.clone())
            .await
    }

    fn classify(&self, status: &Status) -> CallError {
        let reason = self.connector.explain(status);
        let mut causes =
            std::iter::successors(std::error::Error::source(status), |one| one.source());
        // The channel has noticed that its connection was closed, and has failed to make another for this call.
        if causes.any(|cause| cause.is::<tonic::ConnectError>()) {
            return CallError::NotSent(reason);
        }
        match status.code() {
            Code::PermissionDenied | Code::Unauthenticated => CallError::Refused(reason),
            Code::Unimplemented => CallError::NotServed(reason),
            _ => CallError::Lost(reason),
        }
    }
}
