//! The gRPC calls to one PD member: a TSO stream, and unary calls for everything else.
//!
//! The stream has one request in flight, and is discarded after a failure or cancellation, so a
//! response can never reach the wrong caller.

use super::call_error;
use super::connection::Connection;
use crate::runtime::CallError;
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::grpc::call_pd;
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::pdpb::{TsoRequest, TsoResponse};

pub(super) struct PdConnection {
    connection: Arc<Connection>,
    tso: Mutex<Option<TsoStream>>,
}

struct TsoStream {
    requests: mpsc::Sender<TsoRequest>,
    responses: Streaming<TsoResponse>,
}

impl PdConnection {
    pub(super) fn new(connection: Arc<Connection>) -> Self {
        Self {
            connection,
            tso: Mutex::new(None),
        }
    }

    pub(super) async fn call(&self, request: PdRequest) -> Result<PdResponse, CallError> {
        let (channel, generation) = self.connection.channel().await?;
        let result = match request {
            PdRequest::Tso(request) => self.timestamps(channel, request).await,
            request => call_pd(channel, request).await.map_err(Failure::from),
        };
        result.map_err(|failure| match failure {
            Failure::Status(status) => {
                if status.code() == Code::Unavailable {
                    self.connection.mark_broken(generation);
                }
                call_error(&self.connection, &status)
            }
            Failure::Stream(error) => error,
        })
    }

    async fn timestamps(
        &self,
        channel: Channel,
        request: TsoRequest,
    ) -> Result<PdResponse, Failure> {
        let mut slot = self.tso.lock().await;
        // Taking the stream out of its slot drops it if this call is cancelled.
        let mut stream = match slot.take() {
            Some(stream) if stream.requests.send(request.clone()).await.is_ok() => stream,
            _ => TsoStream::open(channel, request).await?,
        };
        let Some(response) = stream.responses.message().await? else {
            let error = CallError::Lost("the timestamp stream ended".into());
            return Err(Failure::Stream(error));
        };
        *slot = Some(stream);
        Ok(PdResponse::Tso(response))
    }
}

enum Failure {
    Status(Box<Status>),
    Stream(CallError),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}

impl TsoStream {
    /// Opens the stream with its first request, because some servers send their headers only with
    /// the first response.
    async fn open(channel: Channel, first: TsoRequest) -> Result<Self, Failure> {
        let (requests, outgoing) = mpsc::channel(1);
        // The new channel has capacity for this request.
        let _ = requests.try_send(first);
        let responses = PdClient::new(channel)
            .tso(ReceiverStream::new(outgoing))
            .await?
            .into_inner();
        Ok(Self {
            requests,
            responses,
        })
    }
}
