//! `Commit`: turns a transaction's locks into versions at `commit_ts`. Committing the primary key
//! decides the transaction.

use super::{Rows, Verdict, check_start};
use crate::answer::{Invalid, ReadError};
use crate::planted::{self, Planted};
use crate::txn::errors::{commit_too_early, lock_not_found};
use crate::txn::history::{Fate, History};
use crate::txn::keys;
use yadkv_engine::Snapshot;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::kvrpcpb::{CommitRequest, CommitResponse};

pub(super) fn judge(
    request: &CommitRequest,
    snapshot: &dyn Snapshot,
) -> Result<Verdict, ReadError> {
    let (start_ts, commit_ts) = (request.start_version, request.commit_version);
    check_start(start_ts)?;
    if commit_ts <= start_ts {
        return Err(Invalid(format!(
            "commit_ts {commit_ts} is not above start_ts {start_ts}; get a later timestamp from PD"
        ))
        .into());
    }
    let (mut rows, mut commit_version) = (Rows::default(), commit_ts);
    let refused = |error| {
        Ok(Verdict::unchanged(StoreResponse::KvCommit(
            CommitResponse {
                error: Some(Box::new(error)),
                ..Default::default()
            },
        )))
    };
    for shown in &request.keys {
        let key = keys::stored(request.context.as_deref(), shown)?;
        let history = History::new(snapshot, &key);
        match history.lock()?.filter(|lock| lock.start_ts == start_ts) {
            Some(lock)
                if lock.min_commit_ts > commit_ts && !planted::is(Planted::CommitBelowMinimum) =>
            {
                return refused(commit_too_early(shown, &lock, commit_ts));
            }
            Some(lock) => rows.commit(&key, &history, lock, commit_ts)?,
            None => match history.fate(start_ts)? {
                // The timestamp may differ from the request's if the prewrite committed the
                // transaction.
                Fate::Committed(earlier) => commit_version = earlier,
                Fate::RolledBack | Fate::Unknown => {
                    return refused(lock_not_found(shown, start_ts));
                }
            },
        }
    }
    Ok(Verdict::new(
        rows,
        StoreResponse::KvCommit(CommitResponse {
            commit_version,
            ..Default::default()
        }),
    ))
}
