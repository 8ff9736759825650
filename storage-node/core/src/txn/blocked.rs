//! Decides whether a command that changes nothing waits for a lock, for how long, and what it
//! responds if the lock stays.

use super::commands::{WriteResult, pessimistic};
use crate::mvcc::keys;
use crate::region::lock_wait::WaitFor;
use crate::request::region_error;
use crate::request::responder::Kind;
use std::time::Duration;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::ts::Ts;

/// A command that is evaluated again when a lock is released.
pub(super) struct Blocked {
    pub(super) wait: WaitFor,
    /// The limit, counted from the command's arrival.
    pub(super) timeout: Duration,
    /// The response when the limit is reached.
    pub(super) response: StoreResponse,
}

/// Returns `None` if the command is answered without waiting.
pub(super) fn blocked(request: &StoreRequest, kind: Kind, result: &WriteResult) -> Option<Blocked> {
    if let Some(deferred) = result.deferred.first() {
        return Some(Blocked {
            wait: WaitFor {
                waiter: Ts::ZERO,
                holder: deferred.start_ts,
                key: deferred.key.clone(),
            },
            timeout: pessimistic::WAIT_MAX,
            response: kind.rejected(region_error::lock_being_resolved(deferred.start_ts)),
        });
    }
    let (StoreRequest::KvPessimisticLock(request), StoreResponse::KvPessimisticLock(response)) =
        (request, &result.response)
    else {
        return None;
    };
    let lock = response.errors.first()?.locked.as_ref()?;
    Some(Blocked {
        wait: WaitFor {
            waiter: Ts(request.start_version),
            holder: Ts(lock.lock_version),
            key: keys::stored(request.context.as_deref(), &lock.key).ok()?,
        },
        timeout: pessimistic::wait_timeout(request)?,
        response: result.response.clone(),
    })
}
