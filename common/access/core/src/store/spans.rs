//! Lists the keys and ranges of a store's request.

use bytes::Bytes;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::{
    ApiVersion, Context, Mutation, RawBatchScanRequest, SplitRegionRequest,
};
use yadkv_proto::yadkvpb::DataKind;

pub(super) enum KeyOrRange<'a> {
    Key(&'a Bytes),
    /// The inclusive lower and the exclusive upper bound, whatever the direction. An empty one is open.
    Range(&'a mut Bytes, &'a mut Bytes),
}

fn is_v2(context: &Option<Box<Context>>) -> bool {
    context
        .as_ref()
        .is_some_and(|context| context.api_version() == ApiVersion::V2)
}

/// A reverse scan starts at its upper bound.
fn scan<'a>(is_reverse: bool, start: &'a mut Bytes, end: &'a mut Bytes) -> KeyOrRange<'a> {
    if is_reverse {
        KeyOrRange::Range(end, start)
    } else {
        KeyOrRange::Range(start, end)
    }
}

fn mutated(mutations: &[Mutation]) -> impl Iterator<Item = &Bytes> {
    mutations.iter().map(|mutation| &mutation.key)
}

/// Visits everything that a request reads or writes, until the visitor fails. A lock names its primary and
/// secondary keys, and a resolver acts on those, so they count as written.
pub(super) fn visit<E>(
    request: &mut StoreRequest,
    visitor: &mut impl FnMut(DataKind, KeyOrRange<'_>) -> Result<(), E>,
) -> Result<(), E> {
    use StoreRequest as R;
    let raw = false;
    let txn = true;
    macro_rules! keys {
        ($is_txn:expr, $request:ident, $keys:expr) => {{
            let kind = DataKind::of($is_txn, is_v2(&$request.context));
            IntoIterator::into_iter($keys).try_for_each(|key| visitor(kind, KeyOrRange::Key(key)))
        }};
    }
    macro_rules! ranges {
        ($is_txn:expr, $request:ident, $ranges:expr, $is_reverse:expr) => {{
            let kind = DataKind::of($is_txn, is_v2(&$request.context));
            let is_reverse = $is_reverse;
            IntoIterator::into_iter($ranges).try_for_each(|one| {
                visitor(kind, scan(is_reverse, &mut one.start_key, &mut one.end_key))
            })
        }};
    }
    match request {
        R::RawGet(one) => keys!(raw, one, [&one.key]),
        R::RawGetKeyTtl(one) => keys!(raw, one, [&one.key]),
        R::RawPut(one) => keys!(raw, one, [&one.key]),
        R::RawDelete(one) => keys!(raw, one, [&one.key]),
        R::RawCompareAndSwap(one) => keys!(raw, one, [&one.key]),
        R::RawBatchGet(one) => keys!(raw, one, &one.keys),
        R::RawBatchDelete(one) => keys!(raw, one, &one.keys),
        R::RawBatchPut(one) => keys!(raw, one, one.pairs.iter().map(|pair| &pair.key)),
        R::RawDeleteRange(one) => ranges!(raw, one, [one], false),
        R::RawScan(one) => ranges!(raw, one, [one], one.reverse),
        R::RawChecksum(one) => ranges!(raw, one, &mut one.ranges, false),
        R::RawBatchScan(one) => ranges!(raw, one, with_explicit_ends(one), one.reverse),
        R::KvGet(one) => keys!(txn, one, [&one.key]),
        R::MvccGetByKey(one) => keys!(txn, one, [&one.key]),
        R::KvCleanup(one) => keys!(txn, one, [&one.key]),
        R::KvCheckTxnStatus(one) => keys!(txn, one, [&one.primary_key]),
        R::KvTxnHeartBeat(one) => keys!(txn, one, [&one.primary_lock]),
        R::KvBatchGet(one) => keys!(txn, one, &one.keys),
        R::KvCommit(one) => keys!(txn, one, &one.keys),
        R::KvBatchRollback(one) => keys!(txn, one, &one.keys),
        R::KvCheckSecondaryLocks(one) => keys!(txn, one, &one.keys),
        R::KvResolveLock(one) => keys!(txn, one, &one.keys),
        R::KvPessimisticRollback(one) => keys!(txn, one, &one.keys),
        // The store refuses a range deletion that names keys too.
        R::KvPrewrite(one) if one.range_deletion.is_some() => {
            ranges!(txn, one, &mut one.range_deletion, false)
        }
        R::KvPrewrite(one) => keys!(
            txn,
            one,
            mutated(&one.mutations)
                .chain([&one.primary_lock])
                .chain(&one.secondaries)
        ),
        R::KvPessimisticLock(one) => {
            keys!(txn, one, mutated(&one.mutations).chain([&one.primary_lock]))
        }
        R::KvScan(one) => ranges!(txn, one, [one], one.reverse),
        R::KvDeleteRange(one) => ranges!(txn, one, [one], false),
        R::Export(one) => ranges!(one.txn, one, [one], false),
        R::Ingest(one) => keys!(one.txn, one, one.rows.iter().map(|row| &row.key)),
        R::KvScanLock(_)
        | R::MvccGetByStartTs(_)
        | R::SplitRegion(_)
        | R::CheckRegion(_)
        | R::Sweep(_)
        | R::Fence(_)
        | R::RunTask(_)
        | R::Recover(_)
        | R::Witness(_)
        | R::PollFeed(_)
        | R::UnsafeDestroyRange(_)
        | R::GetStoreSafeTs(_)
        | R::GetHealthFeedback(_) => Ok(()),
    }
}

/// Returns the first key, or a bound of the first range.
pub(super) fn first(request: &mut StoreRequest) -> Option<(DataKind, Bytes)> {
    // A visit would fill in its ends.
    if let StoreRequest::RawBatchScan(scan) = request {
        let kind = DataKind::of(false, is_v2(&scan.context));
        return Some((kind, scan.ranges.first()?.start_key.clone()));
    }
    let found = visit(request, &mut |kind, span| match span {
        KeyOrRange::Key(key) => Err((kind, key.clone())),
        KeyOrRange::Range(start, end) if start.is_empty() => Err((kind, end.clone())),
        KeyOrRange::Range(start, _) => Err((kind, start.clone())),
    });
    found.err()
}

/// In a batch scan, a range without an end stops at the start of the next one.
fn with_explicit_ends(scan: &mut RawBatchScanRequest) -> &mut [yadkv_proto::kvrpcpb::KeyRange] {
    let mut next_start = Bytes::new();
    for range in scan.ranges.iter_mut().rev() {
        if range.end_key.is_empty() {
            range.end_key = next_start;
        }
        next_start = range.start_key.clone();
    }
    &mut scan.ranges
}

/// Returns the routing keys at which a request splits.
#[allow(deprecated, reason = "old clients name one key")]
pub(super) fn split_keys(split: &SplitRegionRequest) -> impl Iterator<Item = Bytes> {
    let keys = split
        .split_keys
        .iter()
        .chain(split.split_keys.is_empty().then_some(&split.split_key));
    keys.map(|key| {
        if split.is_raw_kv && !is_v2(&split.context) {
            key.clone()
        } else {
            codec::encode(key)
        }
    })
}
