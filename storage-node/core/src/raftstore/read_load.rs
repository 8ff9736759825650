//! Derives the load and key span of a read from its request and response.

use crate::mvcc::keys;
use crate::raw::keys::KeySpace;
use crate::region::load::{ReadLoad, RequestKeys};
use bytes::Bytes;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::{Context, KvPair};

/// Adds a served read to its region's load.
pub(super) fn record(load: &ReadLoad, request: &StoreRequest, response: &StoreResponse) {
    let (count, bytes) = size(request, response);
    load.record(count, bytes, || span(request, response));
}

/// Returns the number of keys that a read looked up and the bytes that it found.
fn size(request: &StoreRequest, response: &StoreResponse) -> (u64, u64) {
    let pairs = |lookups: usize, pairs: &[KvPair]| {
        let bytes = pairs.iter().map(|pair| pair.key.len() + pair.value.len());
        (lookups, bytes.sum())
    };
    let (count, bytes) = match (request, response) {
        (_, StoreResponse::RawGet(found)) => (1, found.value.len()),
        (_, StoreResponse::KvGet(found)) => (1, found.value.len()),
        (StoreRequest::RawBatchGet(get), StoreResponse::RawBatchGet(found)) => {
            pairs(get.keys.len(), &found.pairs)
        }
        (StoreRequest::KvBatchGet(get), StoreResponse::KvBatchGet(found)) => {
            pairs(get.keys.len(), &found.pairs)
        }
        (StoreRequest::RawBatchScan(scan), StoreResponse::RawBatchScan(found)) => {
            pairs(scan.ranges.len(), &found.kvs)
        }
        (_, StoreResponse::RawScan(found)) => pairs(1, &found.kvs),
        (_, StoreResponse::KvScan(found)) => pairs(1, &found.pairs),
        (_, StoreResponse::RawChecksum(sum)) => (1, sum.total_bytes as usize),
        _ => (1, 0),
    };
    (count as u64, bytes as u64)
}

/// Returns the span that a read found. Missing keys yield `None`, because splitting at them does
/// not help.
fn span(request: &StoreRequest, response: &StoreResponse) -> Option<RequestKeys> {
    let raw = |context: &Option<Box<Context>>, cf: &str, key: &Bytes| {
        let space = KeySpace::of(context.as_deref()?, cf).ok()?;
        space.stored(key).ok()
    };
    let kv =
        |context: &Option<Box<Context>>, key: &Bytes| keys::stored(context.as_deref(), key).ok();
    let span = |pairs: &[KvPair], stored: &dyn Fn(&Bytes) -> Option<Bytes>| {
        let first = stored(&pairs.first()?.key)?;
        let last = stored(&pairs.last()?.key)?;
        // Scans may go backwards.
        let (first, last) = (first.clone().min(last.clone()), first.max(last));
        Some(RequestKeys { first, last })
    };
    // The keys of a batch are scattered, so one of them represents it.
    let middle = |pairs: &[KvPair], stored: &dyn Fn(&Bytes) -> Option<Bytes>| {
        let pair = pairs.get(pairs.len() / 2)?;
        stored(&pair.key).map(RequestKeys::of)
    };
    match (request, response) {
        (StoreRequest::RawGet(get), StoreResponse::RawGet(found)) => {
            let key = raw(&get.context, &get.cf, &get.key);
            key.filter(|_| !found.not_found).map(RequestKeys::of)
        }
        (StoreRequest::KvGet(get), StoreResponse::KvGet(found)) => {
            let key = kv(&get.context, &get.key);
            key.filter(|_| !found.not_found).map(RequestKeys::of)
        }
        (StoreRequest::RawBatchGet(get), StoreResponse::RawBatchGet(found)) => {
            middle(&found.pairs, &|key| raw(&get.context, &get.cf, key))
        }
        (StoreRequest::KvBatchGet(get), StoreResponse::KvBatchGet(found)) => {
            middle(&found.pairs, &|key| kv(&get.context, key))
        }
        (StoreRequest::RawScan(scan), StoreResponse::RawScan(found)) => {
            span(&found.kvs, &|key| raw(&scan.context, &scan.cf, key))
        }
        (StoreRequest::KvScan(scan), StoreResponse::KvScan(found)) => {
            span(&found.pairs, &|key| kv(&scan.context, key))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::load::SAMPLE_INTERVAL;
    use yadkv_proto::codec;
    use yadkv_proto::kvrpcpb::{
        ApiVersion, RawGetRequest, RawGetResponse, RawScanRequest, RawScanResponse,
    };

    fn context() -> Option<Box<Context>> {
        let mut context = Context::default();
        context.set_api_version(ApiVersion::V2);
        Some(Box::new(context))
    }

    fn get(key: &'static str, value: &'static str) -> (StoreRequest, StoreResponse) {
        let request = RawGetRequest {
            context: context(),
            key: key.into(),
            ..RawGetRequest::default()
        };
        let response = RawGetResponse {
            value: value.into(),
            not_found: value.is_empty(),
            ..RawGetResponse::default()
        };
        (request.into(), StoreResponse::RawGet(response))
    }

    #[test]
    fn only_existing_keys_are_sampled_and_only_on_request() {
        let reads = ReadLoad::default();
        let (present, missing) = (get("r\0\0\0a", "1234"), get("r\0\0\0b", ""));
        let note = |times: u64, (request, response): &(StoreRequest, StoreResponse)| {
            (0..times).for_each(|_| record(&reads, request, response));
        };
        note(SAMPLE_INTERVAL, &present);
        assert_eq!(reads.totals(), (SAMPLE_INTERVAL, 4 * SAMPLE_INTERVAL));
        reads.start_sampling();
        note(2 * SAMPLE_INTERVAL, &present);
        note(3 * SAMPLE_INTERVAL, &missing);
        let key = RequestKeys::of(codec::encode(b"r\0\0\0a"));
        assert_eq!(reads.finish_sampling(), [key.clone(), key]);
        note(SAMPLE_INTERVAL, &present);
        assert_eq!(reads.finish_sampling(), []);
    }

    #[test]
    fn reverse_scan_span_is_ordered() {
        let pair = |key: &'static str| KvPair {
            key: key.into(),
            value: "value".into(),
            ..KvPair::default()
        };
        let request = RawScanRequest {
            context: context(),
            reverse: true,
            ..RawScanRequest::default()
        };
        let response = RawScanResponse {
            kvs: vec![pair("r\0\0\0c"), pair("r\0\0\0b"), pair("r\0\0\0a")],
            ..RawScanResponse::default()
        };
        let (request, response) = (request.into(), StoreResponse::RawScan(response));
        let expected = RequestKeys {
            first: codec::encode(b"r\0\0\0a"),
            last: codec::encode(b"r\0\0\0c"),
        };
        assert_eq!(span(&request, &response), Some(expected));
        assert_eq!(size(&request, &response), (1, 30));
    }
}
