//! Guesses the size of a transaction's response from a follower's index, before the leader has chosen a branch.

use super::selection::{Chunk, Selection};
use crate::ids::Revision;
use crate::index::Index;
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{RangeRequest, TxnRequest};
use bytes::Bytes;

/// The keys that an estimate visits.
const VISITS_MAX: usize = 4096;
/// The guess for a transaction that has more keys than that.
const UNKNOWN_BYTES: usize = 32 << 20;

/// Returns the size of both branches' responses. The request must be valid.
pub(crate) fn response_bytes(index: &Index, revision: Revision, request: &TxnRequest) -> usize {
    let mut ranges = Vec::new();
    collect_ranges(request, &mut ranges);
    let mut visits_left = VISITS_MAX;
    let mut bytes = 0;
    for range in ranges {
        let mut selection = Selection::new(range, revision);
        match selection.advance(index, visits_left, Chunk::WHOLE) {
            Ok(visits) if selection.is_complete() => {
                visits_left = visits_left.saturating_sub(visits)
            }
            _ => return UNKNOWN_BYTES.max(bytes + selection.bytes()),
        }
        bytes += selection.bytes();
    }
    bytes
}

fn collect_ranges(request: &TxnRequest, ranges: &mut Vec<RangeRequest>) {
    let range = |key: &Bytes, range_end: &Bytes| RangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        ..RangeRequest::default()
    };
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestRange(request)) => ranges.push(request.clone()),
            Some(Request::RequestPut(put)) if put.prev_kv => {
                ranges.push(range(&put.key, &Bytes::new()))
            }
            Some(Request::RequestDeleteRange(deletion)) if deletion.prev_kv => {
                ranges.push(range(&deletion.key, &deletion.range_end));
            }
            Some(Request::RequestTxn(nested)) => collect_ranges(nested, ranges),
            _ => {}
        }
    }
}
