//! Reads the etcd that is imported, with calls that 3.4 and all later releases have.

use super::{Phase, Progress};
use crate::error::{Code, Error, Result};
use crate::ids::{LeaseId, Revision};
use crate::proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest, RangeResponse, ResponseHeader, WatchCreateRequest, WatchResponse,
};
use crate::proto::mvccpb::KeyValue;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use std::collections::BTreeMap;

/// The lowest key. As the end of a range, it stands for all keys.
const ZERO: Bytes = Bytes::from_static(&[0]);
/// A page has twice as many keys as the last while that was smaller than this, and half as many if it was four times larger.
const PAGE_BYTES: usize = 8 << 20;
const PAGE_KEYS_FIRST: i64 = 16;
/// etcd counts all remaining keys for each page, so few large pages are much cheaper than many small ones.
const PAGE_KEYS_MAX: i64 = 32_768;
/// The leases whose TTL is requested at once.
const LEASE_CALLS_MAX: usize = 32;

/// A connection to etcd. It logs in, and repeats a call for a while if etcd is unavailable.
pub trait Source: Sync {
    /// Makes a unary call. A response that is too large to accept gives [`Code::OUT_OF_RANGE`].
    fn call(&self, path: &'static str, request: Bytes) -> BoxFuture<'_, Result<Bytes>>;

    fn watch(
        &self,
        request: WatchCreateRequest,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Result<WatchResponse>>>>;
}

pub(super) async fn call<R: Message + Default>(
    source: &dyn Source,
    path: &'static str,
    request: impl Message,
) -> Result<R> {
    let response = source.call(path, request.encode_to_vec().into()).await?;
    let malformed = |error| Error::relayed(Code::INTERNAL, format!("malformed response: {error}"));
    R::decode(response).map_err(malformed)
}

async fn range(source: &dyn Source, request: RangeRequest) -> Result<RangeResponse> {
    call(source, "/etcdserverpb.KV/Range", request).await
}

/// Returns the header of a linearizable read.
pub(super) async fn header(source: &dyn Source) -> Result<ResponseHeader> {
    let request = RangeRequest {
        key: ZERO,
        count_only: true,
        ..RangeRequest::default()
    };
    Ok(range(source, request).await?.header.unwrap_or_default())
}

pub(super) async fn watch_after(
    source: &dyn Source,
    revision: Revision,
) -> Result<BoxStream<'static, Result<WatchResponse>>> {
    let request = WatchCreateRequest {
        key: ZERO,
        range_end: ZERO,
        start_revision: revision.next().0,
        fragment: true,
        ..WatchCreateRequest::default()
    };
    source.watch(request).await
}

/// Returns the granted TTL of each lease.
pub(super) async fn leases(source: &dyn Source) -> Result<BTreeMap<LeaseId, i64>> {
    let path = "/etcdserverpb.Lease/LeaseLeases";
    let listed: LeaseLeasesResponse = call(source, path, LeaseLeasesRequest {}).await?;
    let calls = stream::iter(listed.leases).map(|lease| {
        let request = LeaseTimeToLiveRequest {
            id: lease.id,
            keys: false,
        };
        call::<LeaseTimeToLiveResponse>(source, "/etcdserverpb.Lease/LeaseTimeToLive", request)
    });
    let mut responses = Box::pin(calls.buffer_unordered(LEASE_CALLS_MAX));
    let mut leases = BTreeMap::new();
    while let Some(lease) = responses.try_next().await? {
        // A lease that has ended since the list has no TTL.
        if lease.granted_ttl > 0 {
            leases.insert(LeaseId(lease.id), lease.granted_ttl);
        }
    }
    Ok(leases)
}

/// All keys from `start` to before `end`, or to the last one.
pub(super) struct Page {
    pub(super) start: Bytes,
    pub(super) end: Option<Bytes>,
    pub(super) kvs: Vec<KeyValue>,
}

/// A walk over all keys.
pub(super) struct Pages {
    /// Without one, each page is read at the latest revision.
    revision: Option<Revision>,
    next: Option<Bytes>,
    limit: i64,
    visited: u64,
    total: u64,
}

impl Pages {
    pub(super) fn new(revision: Option<Revision>) -> Self {
        Self {
            revision,
            next: Some(ZERO),
            limit: PAGE_KEYS_FIRST,
            visited: 0,
            total: 0,
        }
    }

    pub(super) fn progress(&self, phase: Phase) -> Progress {
        Progress {
            phase,
            keys: self.visited,
            total: self.total,
        }
    }

    pub(super) async fn next(&mut self, source: &dyn Source) -> Result<Option<Page>> {
        let Some(start) = self.next.clone() else {
            return Ok(None);
        };
        let response = self.read(source, &start).await?;
        let bytes = response.encoded_len();
        if bytes < PAGE_BYTES {
            self.limit = PAGE_KEYS_MAX.min(self.limit * 2);
        } else if bytes > 4 * PAGE_BYTES {
            self.limit = (self.limit / 2).max(1);
        }
        self.total = self.visited + response.count.unsigned_abs();
        self.visited += response.kvs.len() as u64;
        let last = response.kvs.last().filter(|_| response.more);
        self.next = last.map(|last| [&last.key[..], &[0]].concat().into());
        Ok(Some(Page {
            start,
            end: self.next.clone(),
            kvs: response.kvs,
        }))
    }

    async fn read(&mut self, source: &dyn Source, start: &Bytes) -> Result<RangeResponse> {
        loop {
            let request = RangeRequest {
                key: start.clone(),
                range_end: ZERO,
                limit: self.limit,
                revision: self.revision.map_or(0, |revision| revision.0),
                ..RangeRequest::default()
            };
            match range(source, request).await {
                // Large values have followed small ones.
                Err(error) if is_too_large(&error) && self.limit > 1 => {
                    self.limit = (self.limit / 16).max(1);
                }
                result => return result,
            }
        }
    }
}

pub(super) fn is_compacted(error: &Error) -> bool {
    error.to_string() == Error::Compacted.to_string()
}

fn is_too_large(error: &Error) -> bool {
    [Code::OUT_OF_RANGE, Code::RESOURCE_EXHAUSTED].contains(&error.code()) && !is_compacted(error)
}
