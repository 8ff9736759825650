//! A small gRPC client of one front.
#![allow(clippy::unwrap_used, reason = "a failure ends the test")]

use crate::fronts::Fronts;
use crate::poll::TIMEOUT;
use bytes::Bytes;
use futures::{StreamExt, stream};
use prost::Message;
use std::time::Duration;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use yadkv_etcd_core::proto::etcdserverpb::request_op::Request as Operation;
use yadkv_etcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use yadkv_etcd_core::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use yadkv_etcd_core::proto::mvccpb::{Event, KeyValue};
use yadkv_proto::grpc::SizedCodec;

/// As both ends of a range, it selects all keys.
pub const ALL: Bytes = Bytes::from_static(&[0]);

#[derive(Clone)]
pub struct Etcd {
    channel: Channel,
    token: Option<String>,
    timeout: Option<Duration>,
}

impl Etcd {
    /// Returns a client with a connection of its own, which it opens again after a failure.
    pub fn of(fronts: &Fronts, index: usize) -> Self {
        Self::over(
            Channel::from_shared(fronts.url(index))
                .unwrap()
                .connect_lazy(),
        )
    }

    pub fn over(channel: Channel) -> Self {
        Self {
            channel,
            token: None,
            timeout: None,
        }
    }

    pub fn with_token(&self, token: &str) -> Self {
        Self {
            token: Some(token.to_owned()),
            ..self.clone()
        }
    }

    /// Returns a client that tells the front how long it waits.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout: Some(timeout),
            ..self.clone()
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(timeout) = self.timeout {
            request.set_timeout(timeout);
        }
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

    pub async fn call<R: Message + Default + 'static>(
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
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<i64, Status> {
        let request = PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        };
        let response: PutResponse = self.call("/etcdserverpb.KV/Put", request).await?;
        Ok(response.header.unwrap().revision)
    }

    pub async fn txn(
        &self,
        operations: impl IntoIterator<Item = Operation>,
    ) -> Result<TxnResponse, Status> {
        self.call("/etcdserverpb.KV/Txn", txn(operations)).await
    }

    /// Puts the [numbered keys](key) below `count`, with a lease unless that is zero.
    pub async fn fill(&self, count: usize, lease: i64) {
        let puts = stream::iter((0..count).step_by(128)).map(|first| {
            self.txn((first..count.min(first + 128)).map(move |number| put(key(number), lease)))
        });
        let done = puts.buffer_unordered(8).map(|result| drop(result.unwrap()));
        done.collect::<()>().await;
    }

    /// Returns the lease's id.
    pub async fn grant(&self, ttl: i64) -> Result<i64, Status> {
        let request = LeaseGrantRequest { ttl, id: 0 };
        let granted: LeaseGrantResponse =
            self.call("/etcdserverpb.Lease/LeaseGrant", request).await?;
        Ok(granted.id)
    }

    /// Returns the lease's TTL, which is zero if it has ended.
    pub async fn renew(&self, id: i64) -> Result<i64, Status> {
        let request = LeaseKeepAliveRequest { id };
        let renewed: LeaseKeepAliveResponse = self
            .call("/etcdserverpb.Lease/LeaseKeepAlive", request)
            .await?;
        Ok(renewed.ttl)
    }

    pub async fn get(&self, key: &'static str) -> Result<Option<KeyValue>, Status> {
        let request = RangeRequest {
            key: key.into(),
            ..Default::default()
        };
        let mut response: RangeResponse = self.call("/etcdserverpb.KV/Range", request).await?;
        Ok(response.kvs.pop())
    }

    pub async fn all(&self) -> Result<Vec<KeyValue>, Status> {
        let request = RangeRequest {
            key: ALL,
            range_end: ALL,
            ..Default::default()
        };
        let response: RangeResponse = self.call("/etcdserverpb.KV/Range", request).await?;
        Ok(response.kvs)
    }

    pub async fn delete_all(&self) -> i64 {
        self.delete(ALL, ALL).await
    }

    pub async fn delete(&self, key: Bytes, range_end: Bytes) -> i64 {
        let request = DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        };
        let deleted = self.call::<DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", request);
        deleted.await.unwrap().header.unwrap().revision
    }

    /// Returns once the superseded rows are deleted.
    pub async fn compact(&self, revision: i64) {
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        let compacted = self.call::<CompactionResponse>("/etcdserverpb.KV/Compact", request);
        compacted.await.unwrap();
    }

    /// Watches all keys, and returns once the watcher is created.
    pub async fn watch(&self, start_revision: i64) -> Watch {
        self.watch_many(1, start_revision).await
    }

    /// Does the same with several watchers on one stream, whose ids count from 0.
    pub async fn watch_many(&self, count: usize, start_revision: i64) -> Watch {
        self.watch_each(vec![of_all(start_revision); count]).await
    }

    pub async fn watch_each(&self, creations: Vec<WatchCreateRequest>) -> Watch {
        let count = creations.len();
        let mut watch = self.open_watch(creations).await;
        for _ in 0..count {
            let response = watch.next().await.unwrap();
            assert!(response.created && !response.canceled, "{response:?}");
        }
        watch
    }

    /// Returns the reason for which a watcher of all keys is refused.
    pub async fn refused_watch(&self) -> String {
        let response = self.open_watch(vec![of_all(0)]).await.next().await.unwrap();
        assert!(response.created && response.canceled, "{response:?}");
        response.cancel_reason
    }

    async fn open_watch(&self, creations: Vec<WatchCreateRequest>) -> Watch {
        let requests = Vec::from_iter(creations.into_iter().map(|create| WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        }));
        let mut requests = self.request(stream::iter(requests).chain(stream::pending()));
        let metadata = requests.metadata_mut();
        metadata.insert("hasleader", "true".parse().unwrap());
        let path = "/etcdserverpb.Watch/Watch".parse().unwrap();
        let mut grpc = self.ready().await.unwrap();
        let responses = grpc.streaming(requests, path, SizedCodec::default()).await;
        Watch(responses.unwrap().into_inner())
    }
}

pub fn key(number: usize) -> Bytes {
    format!("/registry/configmaps/default/object-{number:010}").into()
}

pub fn put(key: Bytes, lease: i64) -> Operation {
    let value = Bytes::from_static(b"value");
    Operation::RequestPut(PutRequest {
        key,
        value,
        lease,
        ..Default::default()
    })
}

/// Returns an operation that counts all keys.
pub fn count() -> Operation {
    Operation::RequestRange(RangeRequest {
        key: ALL,
        range_end: ALL,
        count_only: true,
        ..Default::default()
    })
}

pub fn txn(operations: impl IntoIterator<Item = Operation>) -> TxnRequest {
    let operations = operations.into_iter().map(|request| RequestOp {
        request: Some(request),
    });
    TxnRequest {
        success: operations.collect(),
        ..Default::default()
    }
}

/// Returns the request for a watcher of all keys.
pub fn of_all(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: ALL,
        range_end: ALL,
        start_revision,
        ..Default::default()
    }
}

pub struct Watch(Streaming<WatchResponse>);

impl Watch {
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        let next = tokio::time::timeout(TIMEOUT, self.0.message()).await;
        Ok(next.expect("a response in time")?.expect("an open stream"))
    }

    /// Returns the events up to a revision, or a few more.
    pub async fn events_through(&mut self, revision: i64) -> Vec<Event> {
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

pub fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

#[track_caller]
pub fn assert_refused<T: std::fmt::Debug>(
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
