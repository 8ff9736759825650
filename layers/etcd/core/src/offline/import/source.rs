//! Reads the etcd that is imported, with calls that 3.4 and all later releases have.

use super::{Needs, Phase, Progress};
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
/// etcd limits a response only by its number of keys, and builds it in memory. Large values can follow small ones
/// anywhere, so no request asks for more than this many, and for fewer while they are large.
const REQUEST_KEYS_MAX: usize = 32;
/// A page ends with the response that reaches either limit.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_KEYS: usize = 1024;
/// etcd counts the whole range of each request. The walk therefore narrows its range while that has more keys than this.
const COUNTED_KEYS_MAX: i64 = 2048;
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
    /// The next request ends with the last key that has this prefix. `next` has it too.
    prefix: Vec<u8>,
    limit: usize,
    visited: u64,
    total: u64,
}

impl Pages {
    pub(super) fn new(revision: Option<Revision>) -> Self {
        Self {
            revision,
            next: Some(ZERO),
            prefix: Vec::new(),
            limit: 1,
            visited: 0,
            total: 0,
        }
    }

    pub(super) fn progress(&self, phase: Phase, needs: Needs) -> Progress {
        Progress {
            phase,
            keys: self.visited,
            total: self.total.max(self.visited),
            needs,
        }
    }

    pub(super) async fn next(&mut self, source: &dyn Source) -> Result<Option<Page>> {
        let Some(start) = self.next.clone() else {
            return Ok(None);
        };
        let mut kvs = Vec::new();
        let mut bytes = 0;
        while kvs.len() < PAGE_KEYS
            && bytes < PAGE_BYTES
            && let Some(from) = self.next.clone()
        {
            let response = self.read(source, &from).await?;
            bytes += response.encoded_len();
            self.advance(&response);
            kvs.extend(response.kvs);
        }
        let end = self.next.clone();
        Ok(Some(Page { start, end, kvs }))
    }

    fn advance(&mut self, response: &RangeResponse) {
        if self.prefix.is_empty() {
            self.total = self.visited + response.count.unsigned_abs();
        }
        self.visited += response.kvs.len() as u64;
        if let Some(largest) = response.kvs.iter().map(Message::encoded_len).max() {
            self.limit = (PAGE_BYTES / largest.max(1)).clamp(1, REQUEST_KEYS_MAX);
        }
        if let Some(last) = response.kvs.last().filter(|_| response.more) {
            self.next = Some([&last.key[..], &[0]].concat().into());
            if response.count > COUNTED_KEYS_MAX {
                self.prefix.extend(last.key.get(self.prefix.len()));
            }
            return;
        }
        self.next = prefix_end(&self.prefix);
        while !self
            .next
            .as_deref()
            .unwrap_or_default()
            .starts_with(&self.prefix)
        {
            self.prefix.pop();
        }
    }

    async fn read(&mut self, source: &dyn Source, start: &Bytes) -> Result<RangeResponse> {
        loop {
            let request = RangeRequest {
                key: start.clone(),
                range_end: prefix_end(&self.prefix).unwrap_or(ZERO),
                limit: self.limit as i64,
                revision: self.revision.map_or(0, |revision| revision.0),
                ..RangeRequest::default()
            };
            match range(source, request).await {
                // Very large values have followed small ones.
                Err(error) if is_too_large(&error) && self.limit > 1 => self.limit = 1,
                result => return result,
            }
        }
    }
}

/// Returns the first key after all that have a prefix, if there is one.
fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat().into())
}

pub(super) fn is_compacted(error: &Error) -> bool {
    error.to_string() == Error::Compacted.to_string()
}

fn is_too_large(error: &Error) -> bool {
    [Code::OUT_OF_RANGE, Code::RESOURCE_EXHAUSTED].contains(&error.code()) && !is_compacted(error)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failure ends the test")]
mod tests {
    use super::*;
    use futures::FutureExt;
    use parking_lot::Mutex;
    use proptest::prelude::*;

    /// Sorted keys, and the number of keys that the requests have made it count.
    struct Keys(Vec<Bytes>, Mutex<usize>);

    impl Source for Keys {
        fn call(&self, _: &'static str, request: Bytes) -> BoxFuture<'_, Result<Bytes>> {
            let request = RangeRequest::decode(request).unwrap();
            let first = self.0.partition_point(|key| *key < request.key);
            let is_before_end = |key: &Bytes| request.range_end == ZERO || *key < request.range_end;
            let keys = &self.0[first..self.0.partition_point(is_before_end)];
            *self.1.lock() += keys.len();
            assert!((1..=32).contains(&request.limit));
            let kv = |key: &Bytes| KeyValue {
                key: key.clone(),
                ..KeyValue::default()
            };
            let response = RangeResponse {
                kvs: keys.iter().take(request.limit as usize).map(kv).collect(),
                more: keys.len() > request.limit as usize,
                count: keys.len() as i64,
                header: None,
            };
            std::future::ready(Ok(response.encode_to_vec().into())).boxed()
        }

        fn watch(
            &self,
            _: WatchCreateRequest,
        ) -> BoxFuture<'_, Result<BoxStream<'static, Result<WatchResponse>>>> {
            unreachable!("a walk does not watch")
        }
    }

    /// Checks that the pages have all keys and adjoin. Returns how often etcd has counted each key.
    fn walk(mut keys: Vec<Bytes>) -> usize {
        keys.sort();
        keys.dedup();
        let source = Keys(keys, Mutex::default());
        let mut pages = Pages::new(None);
        let mut found = Vec::new();
        let mut end = Some(ZERO);
        while let Some(page) = pages.next(&source).now_or_never().unwrap().unwrap() {
            assert_eq!(Some(page.start), end);
            end = page.end;
            found.extend(page.kvs.into_iter().map(|kv| kv.key));
        }
        assert!(found == source.0 && end.is_none());
        source.1.into_inner() / found.len()
    }

    #[test]
    fn the_work_of_etcd_grows_with_the_number_of_keys() {
        for count in [20_000, 200_000] {
            let key = |number| format!("/registry/pods/space-{}/pod-{number}", number % 50).into();
            let times = walk((0..count).map(key).collect());
            assert!(times < 100, "{count} keys are counted {times} times");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(8))]

        #[test]
        fn a_walk_finds_every_key(
            keys in prop::collection::vec(prop::collection::vec(prop::sample::select(vec![0, 7, 255]), 1..14), 20_000),
        ) {
            walk(keys.into_iter().map(Bytes::from).collect());
        }
    }
}
