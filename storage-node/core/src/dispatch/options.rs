//! Refuses requests that use an option which the store does not implement, so that no such option
//! is silently ignored.
//!
//! `proto/fields/store.txt` says how every field of every request is treated.

use crate::request::read_result::Invalid;
use crate::txn::commands::range_deletion;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::extensionpb::WriteId;
use yadkv_proto::id::ClusterId;
use yadkv_proto::kvrpcpb::prewrite_request::PessimisticAction;
use yadkv_proto::kvrpcpb::{
    ApiVersion, Assertion, AssertionLevel, Context, IsolationLevel, Mutation,
    PessimisticLockWakeUpMode,
};

/// Checks a request that is addressed to a region.
#[allow(deprecated, reason = "deprecated options are refused")]
pub(crate) fn check(
    request: &StoreRequest,
    context: &Context,
    cluster: ClusterId,
) -> Result<(), Invalid> {
    if context.cluster_id != 0 && context.cluster_id != cluster.0 {
        return Err(Invalid(format!(
            "the request is for cluster {}, but this store belongs to cluster {}: check the PD addresses",
            context.cluster_id, cluster.0
        )));
    }
    known::<ApiVersion>("api_version", context.api_version)?;
    known::<IsolationLevel>("isolation_level", context.isolation_level)?;
    if let Some(id) = &context.write_id {
        check_write_id(request, id)?;
    }
    match request {
        StoreRequest::KvPrewrite(prewrite) => {
            known::<AssertionLevel>("assertion_level", prewrite.assertion_level)?;
            for action in &prewrite.pessimistic_actions {
                known::<PessimisticAction>("pessimistic_actions", *action)?;
            }
            known_assertions(&prewrite.mutations)?;
            range_deletion::check(prewrite)?;
            no_file(!prewrite.txn_file_chunks.is_empty())
        }
        StoreRequest::KvPessimisticLock(lock) if lock.force => Err(Invalid(
            "force is not supported: use wake_up_mode WakeUpModeForceLock".into(),
        )),
        StoreRequest::KvPessimisticLock(lock) => {
            known::<PessimisticLockWakeUpMode>("wake_up_mode", lock.wake_up_mode)?;
            known_assertions(&lock.mutations)
        }
        StoreRequest::KvCommit(commit) => no_file(commit.is_txn_file),
        StoreRequest::KvBatchRollback(rollback) => no_file(rollback.is_txn_file),
        StoreRequest::KvCheckTxnStatus(check) => no_file(check.is_txn_file),
        StoreRequest::KvTxnHeartBeat(heartbeat) => no_file(heartbeat.is_txn_file),
        StoreRequest::KvResolveLock(resolve) => {
            no_file(resolve.is_txn_file || resolve.txn_infos.iter().any(|txn| txn.is_txn_file))
        }
        _ => Ok(()),
    }
}

fn check_write_id(request: &StoreRequest, id: &WriteId) -> Result<(), Invalid> {
    match request {
        StoreRequest::RawBatchPut(_)
        | StoreRequest::RawBatchDelete(_)
        | StoreRequest::RawDeleteRange(_) => Ok(()),
        StoreRequest::RawPut(_)
        | StoreRequest::RawDelete(_)
        | StoreRequest::RawCompareAndSwap(_)
            if !id.is_part =>
        {
            Ok(())
        }
        _ => Err(Invalid(
            "write_id needs a raw write, and is_part a batch or a range deletion".into(),
        )),
    }
}

/// The generated getters would read an unknown value as the default.
fn known<E: TryFrom<i32>>(field: &str, value: i32) -> Result<(), Invalid> {
    let unknown = |_| {
        Invalid(format!(
            "{field} has the unknown value {value}: upgrade the stores"
        ))
    };
    E::try_from(value).map(drop).map_err(unknown)
}

fn known_assertions(mutations: &[Mutation]) -> Result<(), Invalid> {
    let mut assertions = mutations.iter().map(|mutation| mutation.assertion);
    assertions.try_for_each(|assertion| known::<Assertion>("assertion", assertion))
}

fn no_file(is_txn_file: bool) -> Result<(), Invalid> {
    if is_txn_file {
        Err(Invalid(
            "file-based transactions are not supported: use an ordinary transaction".into(),
        ))
    } else {
        Ok(())
    }
}
