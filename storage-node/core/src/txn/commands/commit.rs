//! `Commit`: turns a transaction's locks into versions at `commit_ts`. Committing the primary key
//! decides the transaction.

use super::{Rows, WriteResult, check_start_ts};
use crate::mvcc::errors::{commit_ts_expired, lock_not_found};
use crate::mvcc::key_reader::{KeyReader, TxnStatus};
use crate::mvcc::keys;
use crate::planted::{self, Planted};
use crate::request::read_result::{Invalid, ReadError};
use yadkv_engine::Snapshot;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::kvrpcpb::{CommitRequest, CommitResponse};
use yadkv_proto::ts::Ts;

pub(super) fn evaluate(
    request: &CommitRequest,
    snapshot: &dyn Snapshot,
) -> Result<WriteResult, ReadError> {
    let start_ts = Ts(request.start_version);
    let commit_ts = Ts(request.commit_version);
    check_start_ts(start_ts)?;
    if commit_ts <= start_ts {
        return Err(Invalid(format!(
            "commit_ts {commit_ts} is not above start_ts {start_ts}; get a later timestamp from PD"
        ))
        .into());
    }
    let mut rows = Rows::default();
    let mut commit_version = commit_ts;
    let rejected = |error| {
        Ok(WriteResult::unchanged(StoreResponse::KvCommit(
            CommitResponse {
                error: Some(Box::new(error)),
                ..Default::default()
            },
        )))
    };
    for user_key in &request.keys {
        let key = keys::stored(request.context.as_deref(), user_key)?;
        let reader = KeyReader::new(snapshot, &key);
        match reader.lock()?.filter(|lock| Ts(lock.start_ts) == start_ts) {
            // A reader has passed this lock on the promise that it commits later than the read.
            Some(lock)
                if Ts(lock.min_commit_ts) > commit_ts
                    && !planted::is(Planted::CommitBelowMinimum) =>
            {
                return rejected(commit_ts_expired(user_key, &lock, commit_ts));
            }
            Some(lock) => rows.commit(&key, &reader, lock, commit_ts)?,
            None => match reader.txn_status(start_ts)? {
                // The timestamp may differ from the request's if the prewrite committed the
                // transaction.
                TxnStatus::Committed(earlier) => commit_version = earlier,
                // A resolver may have rolled back the other keys too, so none of this request may commit.
                TxnStatus::RolledBack | TxnStatus::Unknown => {
                    return rejected(lock_not_found(user_key, start_ts));
                }
            },
        }
    }
    Ok(WriteResult::new(
        rows,
        StoreResponse::KvCommit(CommitResponse {
            commit_version: commit_version.0,
            ..Default::default()
        }),
    ))
}
