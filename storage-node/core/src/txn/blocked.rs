//! Decides whether a command that changes nothing waits for a lock, for how long, and what it
//! responds if the lock stays.
//!
//! Only a pessimistic lock request asks to wait. A prewrite or a [read](super::blocked_read) waits briefly for a lock
//! that is about to go, because its client would otherwise poll the key and queue status checks for its latch.

use super::commands::{WriteResult, pessimistic, prewrite};
use crate::mvcc::keys;
use crate::region::lock_wait::{WaitFor, WaitKind};
use crate::request::region_error;
use crate::request::responder::Kind;
use std::time::Duration;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::{Context, LockInfo, Op, PrewriteRequest};
use yadkv_proto::ts::Ts;

/// The wait of a request that has not asked for one. It ends at the next tick of the Raft worker.
pub(super) const BRIEF_WAIT: Duration = Duration::from_millis(50);
/// An older lock is reported at once. Its client may have died, and left many of them to resolve one by one.
const YOUNG_MS_MAX: u64 = 500;
/// The locks of a transaction with more keys are reported at once, because its commit takes many rounds.
const SMALL_TXN_KEYS_MAX: u64 = 256;

/// A command that is evaluated again when a lock is released.
pub(super) struct Blocked {
    pub(super) wait: WaitFor,
    pub(super) kind: WaitKind,
    /// The limit, counted from the command's arrival.
    pub(super) timeout: Duration,
    /// The response when the limit is reached.
    pub(super) response: StoreResponse,
}

/// Returns `None` if the command is answered without waiting. `pd_ms` is the time on PD's clock.
pub(super) fn blocked(
    request: &StoreRequest,
    kind: Kind,
    result: &WriteResult,
    pd_ms: u64,
) -> Option<Blocked> {
    if let Some(deferred) = result.deferred.first() {
        let error = region_error::lock_being_resolved(deferred.start_ts);
        return Some(Blocked {
            wait: WaitFor {
                waiter: Ts::ZERO,
                holder: deferred.start_ts,
                key: deferred.key.clone(),
            },
            kind: WaitKind::Command,
            timeout: pessimistic::WAIT_MAX,
            response: kind.rejected(error),
        });
    }
    match (request, &result.response) {
        (StoreRequest::KvPessimisticLock(request), StoreResponse::KvPessimisticLock(response)) => {
            let lock = response.errors.first()?.locked.as_ref()?;
            Some(Blocked {
                wait: edge(request.context.as_deref(), Ts(request.start_version), lock)?,
                kind: WaitKind::LockRequest,
                timeout: pessimistic::wait_timeout(request)?,
                response: result.response.clone(),
            })
        }
        (StoreRequest::KvPrewrite(request), StoreResponse::KvPrewrite(response)) => {
            let lock = response.errors.first()?.locked.as_ref()?;
            if !prewrite_may_wait(request, lock) || !ends_soon(lock, pd_ms) {
                return None;
            }
            Some(Blocked {
                wait: edge(request.context.as_deref(), Ts(request.start_version), lock)?,
                kind: WaitKind::Command,
                timeout: BRIEF_WAIT,
                response: result.response.clone(),
            })
        }
        _ => None,
    }
}

pub(super) fn edge(context: Option<&Context>, waiter: Ts, lock: &LockInfo) -> Option<WaitFor> {
    Some(WaitFor {
        waiter,
        holder: Ts(lock.lock_version),
        key: keys::stored(context, &lock.key).ok()?,
    })
}

/// Returns whether the wait cannot be part of a cycle, which would stall all its members for the whole wait.
fn prewrite_may_wait(request: &PrewriteRequest, lock: &LockInfo) -> bool {
    if request.for_update_ts != 0 {
        return false;
    }
    // A 1PC holds no lock. Another prewrite may hold some elsewhere, for which a pessimistic transaction of any age
    // may be waiting.
    let is_older_prewrite =
        lock.lock_type() != Op::PessimisticLock && lock.lock_version < request.start_version;
    prewrite::is_one_pc(request) || is_older_prewrite
}

/// Returns whether a lock will probably go within a few Raft rounds. `pd_ms` is the time on PD's clock.
pub(super) fn ends_soon(lock: &LockInfo, pd_ms: u64) -> bool {
    // A transaction that has queued for its locks is older than they are.
    let taken = lock
        .lock_version
        .max(lock.lock_for_update_ts)
        .max(lock.min_commit_ts);
    let age_ms = pd_ms.saturating_sub(Ts(taken).physical_ms());
    age_ms <= YOUNG_MS_MAX && lock.txn_size <= SMALL_TXN_KEYS_MAX
}
