//! Finds the commands whose result cannot be trusted, because GC may have removed the records that it depends on.

use super::commands::WriteResult;
use crate::planted::{self, Planted};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::ts::Ts;

/// Returns the `start_ts` of a prewrite or lock request that is at or below the safe point and
/// would take new locks or fail. GC may have removed its conflicts or its commit record. A retry
/// that finds its own locks is allowed.
pub(super) fn starts_below_safe_point(
    request: &StoreRequest,
    result: &WriteResult,
    safe_point: Ts,
) -> Option<Ts> {
    let start_ts = match request {
        StoreRequest::KvPrewrite(request) => Ts(request.start_version),
        StoreRequest::KvPessimisticLock(request) => Ts(request.start_version),
        _ => return None,
    };
    let errors = match &result.response {
        StoreResponse::KvPrewrite(response) => &response.errors[..],
        StoreResponse::KvPessimisticLock(response) => &response.errors[..],
        _ => &[],
    };
    let fails = errors.iter().any(|error| error.locked.is_none());
    let is_old = start_ts <= safe_point && !planted::is(Planted::OldStartAccepted);
    (is_old && (fails || !result.rows.is_empty())).then_some(start_ts)
}

/// Returns the `start_ts` of a commit that finds no lock and is at or below the safe point. It may
/// be a retry of a successful commit whose record GC has removed.
pub(super) fn commits_below_safe_point(
    request: &StoreRequest,
    result: &WriteResult,
    safe_point: Ts,
) -> Option<Ts> {
    let (StoreRequest::KvCommit(request), StoreResponse::KvCommit(response)) =
        (request, &result.response)
    else {
        return None;
    };
    let error = response.error.as_ref()?;
    let is_gone = error.txn_lock_not_found.is_some() && Ts(request.start_version) <= safe_point;
    is_gone.then_some(Ts(request.start_version))
}
