//! A small gRPC client of one front.

use bytes::Bytes;
use futures::{StreamExt, stream};
use prost::Message;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use yadkv_etcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use yadkv_etcd_core::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use yadkv_etcd_core::proto::mvccpb::{Event, KeyValue};
use yadkv_proto::grpc::SizedCodec;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;

/// As both ends of a range, it selects all keys.
pub(super) const ALL: Bytes = Bytes::from_static(&[0]);

#[derive(Clone)]
pub(crate) struct Etcd {
    channel: Channel,
    token: Option<String>,
}

impl Etcd {
    /// Returns a client with a connection of its own, which it opens again after a failure.
    pub(crate) fn of(fronts: &Fronts, index: usize) -> Self {
        Self::over(
            Channel::from_shared(fronts.url(index))
                .unwrap()
                .connect_lazy(),
        )
    }

    pub(super) fn over(channel: Channel) -> Self {
        Self {
            channel,
            token: None,
        }
    }

    pub(crate) fn with_token(&self, token: &str) -> Self {
        Self {
            channel: self.channel.clone(),
            token: Some(token.to_owned()),
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request
                .metadata_mut()
                .insert("token", token.parse().unwrap());
        }
        request
    }

    async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let ready = grpc.ready().await;
        ready.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc)
    }

    pub(crate) async fn call<R: Message + Default + 'static>(
        &self,
        path: &str,
        request: impl Message + 'static,
    ) -> Result<R, Status> {
        let path = path.parse().unwrap();
        let mut grpc = self.ready().await?;
        let response = grpc.unary(self.request(request), path, SizedCodec::default());
        Ok(response.await?.into_inner())
    }

    /// Returns the revision.
    pub(super) async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<i64, Status> {
        let request = PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        };
        let response: PutResponse = self.call("/etcdserverpb.KV/Put", request).await?;
        Ok(response.header.unwrap().revision)
    }

    pub(super) async fn all(&self) -> Result<Vec<KeyValue>, Status> {
        let request = RangeRequest {
            key: ALL,
            range_end: ALL,
            ..Default::default()
        };
        let response: RangeResponse = self.call("/etcdserverpb.KV/Range", request).await?;
        Ok(response.kvs)
    }

    pub(super) async fn delete_all(&self) -> i64 {
        let request = DeleteRangeRequest {
            key: ALL,
            range_end: ALL,
            prev_kv: false,
        };
        let deleted = self.call::<DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", request);
        deleted.await.unwrap().header.unwrap().revision
    }

    /// Returns once the superseded rows are deleted.
    pub(super) async fn compact(&self, revision: i64) {
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        let compacted = self.call::<CompactionResponse>("/etcdserverpb.KV/Compact", request);
        compacted.await.unwrap();
    }

    /// Watches all keys, and returns once the watcher is created.
    pub(super) async fn watch(&self, start_revision: i64) -> Watch {
        self.watch_many(1, start_revision).await
    }

    /// Does the same with several watchers on one stream, whose ids count from 0.
    pub(super) async fn watch_many(&self, count: usize, start_revision: i64) -> Watch {
        let mut watch = self.open_watch(count, start_revision).await;
        for _ in 0..count {
            let response = watch.next().await.unwrap();
            assert!(response.created && !response.canceled, "{response:?}");
        }
        watch
    }

    /// Returns the reason for which a watcher of all keys is refused.
    pub(super) async fn refused_watch(&self) -> String {
        let response = self.open_watch(1, 0).await.next().await.unwrap();
        assert!(response.created && response.canceled, "{response:?}");
        response.cancel_reason
    }

    async fn open_watch(&self, count: usize, start_revision: i64) -> Watch {
        let create = WatchCreateRequest {
            key: ALL,
            range_end: ALL,
            start_revision,
            ..Default::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let mut requests =
            self.request(stream::iter(vec![request; count]).chain(stream::pending()));
        let metadata = requests.metadata_mut();
        metadata.insert("hasleader", "true".parse().unwrap());
        let path = "/etcdserverpb.Watch/Watch".parse().unwrap();
        let mut grpc = self.ready().await.unwrap();
        let responses = grpc.streaming(requests, path, SizedCodec::default()).await;
        Watch(responses.unwrap().into_inner())
    }
}

pub(super) struct Watch(Streaming<WatchResponse>);

impl Watch {
    pub(super) async fn next(&mut self) -> Result<WatchResponse, Status> {
        let next = tokio::time::timeout(TIMEOUT, self.0.message()).await;
        Ok(next.expect("a response in time")?.expect("an open stream"))
    }

    /// Returns the events up to a revision, or a few more.
    pub(super) async fn events_through(&mut self, revision: i64) -> Vec<Event> {
        let mut events: Vec<Event> = Vec::new();
        while events
            .last()
            .is_none_or(|last| revision_of(last) < revision)
        {
            let response = self.next().await.unwrap();
            assert!(!response.canceled, "{response:?}");
            events.extend(response.events);
        }
        events
    }
}

pub(super) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

#[track_caller]
pub(super) fn assert_refused<T: std::fmt::Debug>(
    result: Result<T, Status>,
    code: tonic::Code,
    text: &str,
) {
    let status = result.unwrap_err();
    assert!(
        status.code() == code && status.message().contains(text),
        "{status:?}"
    );
}
