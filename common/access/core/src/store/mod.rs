//! Classifies and authorizes the requests of a store.
//!
//! Every key and every whole range of a request must lie within a grant. The keyspace comes from the
//! key and the API version, never from the keyspace id in the context.
//!
//! The commands that resolve locks trust the caller's verdict, so they count as writes. `ScanLock` and the
//! commands without keys cover whole regions. They need a grant on any keys, and the store limits them to
//! the locks that the caller [may resolve](Rights::may_resolve).

mod spans;
#[cfg(test)]
mod tests;

use crate::keys;
use crate::{Refusal, Requirement, Rights};
use bytes::{Buf, Bytes};
use spans::KeyOrRange;
use std::ops::RangeInclusive;
use yadkv_proto::accesspb::Role;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::codec;
use yadkv_proto::feedpb::PollRequest;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::Op;
use yadkv_proto::yadkvpb::{DataKind, FenceAction};

/// The mode and the keyspace id, with which an API V2 key begins.
const KEYSPACE_PREFIX_BYTES: usize = 4;

/// The effect of a request on its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Read,
    /// Adds data, which a keyspace over its storage quota refuses.
    Put,
    /// Deletes or locks keys, or shows their locks.
    Change,
    /// Ends a transaction or checks its status. Refusing or delaying that would only prolong the locks, so
    /// the keyspace's state and quota apply only to the records that it adds for keys without a lock.
    Finish,
    /// Touches no keys in particular.
    Other(Requirement),
}

pub fn effect(request: &StoreRequest) -> Effect {
    use StoreRequest as R;
    match request {
        R::RawGet(_)
        | R::RawBatchGet(_)
        | R::RawScan(_)
        | R::RawBatchScan(_)
        | R::RawGetKeyTtl(_)
        | R::RawChecksum(_)
        | R::KvGet(_)
        | R::KvBatchGet(_)
        | R::KvScan(_)
        | R::Export(_)
        | R::PollFeed(_) => Effect::Read,
        R::RawCompareAndSwap(swap) if swap.delete => Effect::Change,
        R::KvPrewrite(prewrite)
            if !prewrite
                .mutations
                .iter()
                .any(|one| matches!(one.op(), Op::Put | Op::Insert)) =>
        {
            Effect::Change
        }
        R::RawPut(_)
        | R::RawBatchPut(_)
        | R::RawCompareAndSwap(_)
        | R::KvPrewrite(_)
        | R::Ingest(_) => Effect::Put,
        R::RawDelete(_)
        | R::RawBatchDelete(_)
        | R::RawDeleteRange(_)
        | R::KvDeleteRange(_)
        | R::MvccGetByKey(_)
        | R::Fence(_)
        | R::KvPessimisticLock(_) => Effect::Change,
        R::KvCommit(_)
        | R::KvBatchRollback(_)
        | R::KvCleanup(_)
        | R::KvCheckTxnStatus(_)
        | R::KvCheckSecondaryLocks(_)
        | R::KvResolveLock(_)
        | R::KvTxnHeartBeat(_)
        | R::KvPessimisticRollback(_) => Effect::Finish,
        R::KvScanLock(_) | R::SplitRegion(_) | R::GetStoreSafeTs(_) | R::GetHealthFeedback(_) => {
            Effect::Other(Requirement::Client)
        }
        R::MvccGetByStartTs(_)
        | R::CheckRegion(_)
        | R::RunTask(_)
        | R::Recover(_)
        | R::UnsafeDestroyRange(_) => Effect::Other(Requirement::Admin),
        R::Sweep(_) | R::Witness(_) => Effect::Other(Requirement::Node),
    }
}

/// Returns whether a request could add to its keyspace or change the rows of an etcd front's log there.
///
/// Other keys that were written before the keyspace got its mark can still be deleted. The log's are transactional, and
/// begin with a zero byte.
pub fn endangers_etcd_log(request: &StoreRequest) -> bool {
    let is_row = |key: &[u8]| key.get(KEYSPACE_PREFIX_BYTES) == Some(&0);
    match request {
        StoreRequest::KvDeleteRange(_) => true,
        StoreRequest::KvPrewrite(prewrite) if prewrite.range_deletion.is_some() => true,
        StoreRequest::KvPessimisticLock(lock) => lock.mutations.iter().any(|one| is_row(&one.key)),
        StoreRequest::KvPrewrite(prewrite)
            if prewrite.mutations.iter().any(|one| is_row(&one.key)) =>
        {
            true
        }
        _ => effect(request) == Effect::Put,
    }
}

/// Checks a request against a principal's rights. It limits open-ended API V2 ranges to their keyspace.
pub fn authorize(rights: &Rights, request: &mut StoreRequest) -> Result<(), Refusal> {
    let (need, role) = match effect(request) {
        Effect::Other(need) => (need, Role::Write),
        Effect::Read => (Requirement::Client, Role::Read),
        Effect::Put | Effect::Change | Effect::Finish => (Requirement::Client, Role::Write),
    };
    if let StoreRequest::GetStoreSafeTs(safe_ts) = request {
        // The result for a foreign range would show where its regions end. That for all keys is a bound too.
        let range = safe_ts.key_range.clone().unwrap_or_default();
        let range = KeyRange::new(range.start_key, range.end_key);
        let kind = keys::kind_of_key(DataKind::TxnV1Data, &range.start);
        if range.is_empty() || rights.check_range(Role::Read, kind, &range).is_err() {
            safe_ts.key_range = None;
        }
    }
    rights.has(need)?;
    match request {
        _ if rights.is_admin() => Ok(()),
        StoreRequest::GetStoreSafeTs(_) | StoreRequest::GetHealthFeedback(_) => Ok(()),
        StoreRequest::PollFeed(poll) => authorize_poll(rights, poll),
        StoreRequest::Fence(request) => {
            let fence = request.fence.clone().unwrap_or_default();
            // V1 keys can lie in a keyspace's regions.
            if fence.action() == FenceAction::Raise && !keys::is_v2(fence.kind()) {
                return rights.has(Requirement::Admin);
            }
            rights.check_owned(&KeyRange::new(fence.start, fence.end))
        }
        StoreRequest::SplitRegion(split) => {
            spans::split_keys(split).try_for_each(|key| rights.check_split_key(key))
        }
        _ => {
            spans::visit(request, &mut |kind, span| match span {
                KeyOrRange::Key(key) => rights.check_key(role, kind, key),
                KeyOrRange::Range(start, end) => {
                    keys::close(kind, start, end);
                    rights.check_range(role, kind, &KeyRange::new(start.clone(), end.clone()))
                }
            })?;
            // A request that names no key, or only an empty range, has passed every check so far.
            if rights.has_data() {
                Ok(())
            } else {
                Err(Refusal::Limit("it has no grant on any keys"))
            }
        }
    }
}

/// Returns whether a request names a key of the API V1 key space. A V1 request may also name none at all,
/// or only the transactional keys of a keyspace.
pub fn names_v1_key(request: &mut StoreRequest) -> bool {
    match request {
        StoreRequest::SplitRegion(_) => return true,
        StoreRequest::KvPrewrite(prewrite) if prewrite.mutations.is_empty() => return false,
        StoreRequest::KvPessimisticLock(lock) if lock.mutations.is_empty() => return false,
        _ => {}
    }
    let search = spans::visit(request, &mut |kind, span| {
        let is_v1 = match span {
            KeyOrRange::Key(key) => !keys::is_v2(keys::kind_of_key(kind, key)),
            KeyOrRange::Range(start, end) => !keys::is_v2(kind) && (end.is_empty() || start < end),
        };
        if is_v1 { Err(()) } else { Ok(()) }
    });
    search.is_err()
}

fn authorize_poll(rights: &Rights, poll: &PollRequest) -> Result<(), Refusal> {
    let all = KeyRange::new(poll.start.clone(), poll.end.clone());
    let mut ranges = poll
        .subscribe
        .iter()
        .map(|one| KeyRange::new(one.start.clone(), one.end.clone()));
    match watched(poll) {
        Some((kind, range)) if ranges.all(|range| !range.is_empty() && all.covers(&range)) => {
            rights.check_range(Role::Read, kind, &range)
        }
        _ => Err(Refusal::Limit(
            "a watch must name a range that contains its subscriptions",
        )),
    }
}

/// Returns the kind and the keys of a watch, or `None` if its range is malformed.
fn watched(poll: &PollRequest) -> Option<(DataKind, KeyRange)> {
    let kind = poll.options.unwrap_or_default().kind();
    let decode = |key: &Bytes| {
        if kind == DataKind::RawV1Data || key.is_empty() {
            Some(key.clone())
        } else {
            codec::decode(key).ok()
        }
    };
    Some((
        kind,
        KeyRange::new(decode(&poll.start)?, decode(&poll.end)?),
    ))
}

/// Returns the keyspaces that a request may touch, or `None` in API V1. The first key decides, because all
/// keys must lie in one region.
pub fn keyspaces(request: &mut StoreRequest) -> Option<RangeInclusive<u32>> {
    let of_range = |kind, start: &Bytes, end: &Bytes| {
        let first = keys::keyspace_of(kind, start);
        let last = keys::keyspace_below(kind, end);
        let first = first.or(last)?;
        Some(first..=last.unwrap_or(first).max(first))
    };
    match request {
        StoreRequest::PollFeed(poll) => {
            return watched(poll)
                .and_then(|(kind, range)| of_range(kind, &range.start, &range.end));
        }
        // The encoding leaves the keyspace prefix at the start of a routing key.
        StoreRequest::Fence(request) => {
            let id = keys::keyspace_of(DataKind::RawV2Data, &request.fence.as_ref()?.start)?;
            return Some(id..=id);
        }
        _ => {}
    }
    let mut found: Option<RangeInclusive<u32>> = None;
    let first_key = spans::visit(request, &mut |kind, span| match span {
        KeyOrRange::Key(key) => Err(keys::keyspace_of(keys::kind_of_key(kind, key), key)),
        KeyOrRange::Range(start, end) => {
            let both = [found.take(), of_range(kind, start, end)]
                .into_iter()
                .flatten();
            found = both
                .reduce(|one, other| *one.start().min(other.start())..=*one.end().max(other.end()));
            Ok(())
        }
    });
    first_key.map_or_else(|id| id.map(|id| id..=id), |()| found)
}

/// The first key of a request, or the lower bound of its first range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FirstKey {
    /// The keyspace id, or `None` in API V1.
    pub keyspace: Option<u32>,
    pub txn: bool,
    /// The key without the prefix of its keyspace. It shares the request's buffer.
    pub key: Bytes,
}

/// Returns `None` for a request without keys. It does not change the request.
pub fn first_key(request: &mut StoreRequest) -> Option<FirstKey> {
    let (kind, mut key) = spans::first(request)?;
    let keyspace = keys::keyspace_of(keys::kind_of_key(kind, &key), &key);
    if keyspace.is_some() {
        key.advance(KEYSPACE_PREFIX_BYTES);
    }
    Some(FirstKey {
        keyspace,
        txn: kind.is_txn(),
        key,
    })
}

/// Returns whether a request can encounter a lock that the principal may not resolve.
pub fn may_encounter_foreign_lock(rights: &Rights, request: &StoreRequest) -> bool {
    let key = match request {
        StoreRequest::KvGet(get) => Some(&get.key),
        StoreRequest::KvBatchGet(get) => get.keys.first(),
        StoreRequest::KvScan(scan) if scan.reverse => Some(&scan.end_key),
        StoreRequest::KvScan(scan) => Some(&scan.start_key),
        StoreRequest::KvPrewrite(prewrite) => Some(
            prewrite
                .range_deletion
                .as_ref()
                .map_or(&prewrite.primary_lock, |range| &range.start_key),
        ),
        StoreRequest::KvPessimisticLock(lock) => Some(&lock.primary_lock),
        _ => None,
    };
    key.is_some_and(|key| !rights.writes_whole_space_of(key))
}
