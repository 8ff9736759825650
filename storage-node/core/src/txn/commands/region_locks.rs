//! `ResolveLock` and `PessimisticRollback` without keys, which cover all matching locks in a
//! region. A tenant's command covers only the locks that it may resolve, and that of the SDK only those which
//! name the primary key that it has checked.
//!
//! Each page of [`PAGE`] locks runs as an ordinary command with explicit keys. The response follows
//! the last page, because the client then treats the region as clean.
//!
//! A page begins where the last one has ended, because passing the earlier locks and their tombstones again would cost n².
//! A page may leave locks behind, so only a search of the whole region ends the command.

use super::{pessimistic, resolve_lock};
use crate::mvcc::format;
use crate::mvcc::key_reader::corrupt;
use crate::region::layout::LOCK;
use crate::request::read_result::ReadError;
use crate::request::{NO_CONTEXT, describe};
use bytes::Bytes;
use std::ops::ControlFlow;
use yadkv_access::Tenant;
use yadkv_engine::{Direction, Snapshot};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::codec;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{PessimisticRollbackRequest, ResolveLockRequest, TxnInfo};
use yadkv_proto::storagepb::LockRecord;
use yadkv_proto::transaction::is_meant;
use yadkv_proto::ts::Ts;

/// Locks per page. It is small with injected bugs, so that the simulation needs several pages.
const PAGE: usize = if cfg!(feature = "planted-bugs") {
    2
} else {
    256
};

/// Returns the success response if the request is region-wide.
pub fn final_response(request: &StoreRequest) -> Option<StoreResponse> {
    match request {
        StoreRequest::KvResolveLock(resolve) if resolve.keys.is_empty() => {
            Some(StoreResponse::KvResolveLock(Default::default()))
        }
        StoreRequest::KvPessimisticRollback(rollback) if rollback.keys.is_empty() => {
            Some(StoreResponse::KvPessimisticRollback(Default::default()))
        }
        _ => None,
    }
}

/// Returns the request for the next page of locks, or `None` if no lock is left. `last` is the stored key at which the
/// last page has ended.
pub fn next_page(
    request: &StoreRequest,
    range: &KeyRange,
    last: &mut Option<Bytes>,
    snapshot: &dyn Snapshot,
    tenant: Option<&Tenant>,
) -> Result<Option<StoreRequest>, ReadError> {
    let context = describe(request).map_or(&*NO_CONTEXT, |(_, context)| context);
    let is_covered = |key: &[u8], lock: &LockRecord| {
        is_meant(context, lock.start_ts, &lock.primary)
            && tenant.is_none_or(|one| {
                one.rights
                    .may_resolve(key, &lock.primary, lock.async_commit)
            })
    };
    let next: StoreRequest = match request {
        StoreRequest::KvResolveLock(resolve) => {
            let statuses = resolve_lock::claimed_statuses(resolve);
            let keys = page(range, last, snapshot, |key, lock| {
                statuses.contains_key(&Ts(lock.start_ts)) && is_covered(key, lock)
            })?;
            if keys.is_empty() {
                return Ok(None);
            }
            // In this form a key whose lock is resolved meanwhile is skipped.
            let status = |(Ts(txn), Ts(status))| TxnInfo {
                txn,
                status,
                ..TxnInfo::default()
            };
            ResolveLockRequest {
                context: resolve.context.clone(),
                txn_infos: statuses.into_iter().map(status).collect(),
                keys,
                ..ResolveLockRequest::default()
            }
            .into()
        }
        StoreRequest::KvPessimisticRollback(rollback) => {
            let keys = page(range, last, snapshot, |key, lock| {
                pessimistic::is_released_by(rollback, lock) && is_covered(key, lock)
            })?;
            if keys.is_empty() {
                return Ok(None);
            }
            PessimisticRollbackRequest {
                keys,
                ..rollback.clone()
            }
            .into()
        }
        _ => return Ok(None),
    };
    Ok(Some(next))
}

/// Returns the client keys of the next page of wanted locks.
fn page(
    range: &KeyRange,
    last: &mut Option<Bytes>,
    snapshot: &dyn Snapshot,
    wanted: impl Fn(&[u8], &LockRecord) -> bool,
) -> Result<Vec<Bytes>, ReadError> {
    let mut found = Vec::new();
    if let Some(start) = last.take().filter(|last| range.contains(last)) {
        found = search(&KeyRange::new(start, range.end.clone()), snapshot, &wanted)?;
    }
    if found.is_empty() {
        found = search(range, snapshot, &wanted)?;
    }
    *last = found.last().map(|key| codec::encode(key));
    Ok(found)
}

/// Returns the client keys of the first wanted locks in a range.
fn search(
    range: &KeyRange,
    snapshot: &dyn Snapshot,
    wanted: impl Fn(&[u8], &LockRecord) -> bool,
) -> Result<Vec<Bytes>, ReadError> {
    let mut found = Vec::new();
    let mut failure = None;
    let visit = &mut |key: &[u8], stored: &[u8]| {
        let lock = format::decode_lock(Bytes::copy_from_slice(stored));
        match (lock, codec::decode(key)) {
            (Ok(lock), Ok(key)) => {
                if wanted(&key, &lock) {
                    found.push(key);
                }
            }
            (Err(error), _) => failure = Some(corrupt(key, &error)),
            (_, Err(_)) => {
                failure = Some(corrupt(key, &format::malformed("key", "not memcomparable")))
            }
        }
        if found.len() >= PAGE || failure.is_some() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    snapshot.scan(LOCK, &range.start, &range.end, Direction::Forward, visit)?;
    match failure {
        Some(error) => Err(error.into()),
        None => Ok(found),
    }
}
