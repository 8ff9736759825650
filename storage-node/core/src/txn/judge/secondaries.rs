//! `CheckSecondaryLocks`: once an async-commit transaction's primary lock has expired, a lock
//! resolver checks whether all its secondary keys were prewritten.
//!
//! A key that is reported as not locked can never be locked later, because its rollback record is
//! applied before the response is sent. If one key shows the outcome, the command also resolves the
//! other keys of the request.

use super::{Rows, Verdict, check_start};
use crate::answer::ReadError;
use crate::planted::{self, Planted};
use crate::txn::errors::lock_info;
use crate::txn::history::{Fate, History};
use crate::txn::keys;
use yadkv_engine::Snapshot;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::kvrpcpb::{CheckSecondaryLocksRequest, CheckSecondaryLocksResponse};
use yadkv_proto::storagepb::LockKind;

pub(super) fn judge(
    request: &CheckSecondaryLocksRequest,
    snapshot: &dyn Snapshot,
) -> Result<Verdict, ReadError> {
    let start_ts = request.start_version;
    check_start(start_ts)?;
    let (mut locks, mut others, mut commit_ts) = (Vec::new(), Vec::new(), 0);
    for shown in &request.keys {
        let key = keys::stored(request.context.as_deref(), shown)?;
        let history = History::new(snapshot, &key);
        let own = history.lock()?.filter(|lock| lock.start_ts == start_ts);
        match own {
            Some(lock) if lock.kind() != LockKind::Pessimistic => locks.push((key, shown, lock)),
            // A pessimistic lock means that the prewrite has not arrived.
            own => {
                let fate = history.fate(start_ts)?;
                if let Fate::Committed(then) = fate {
                    commit_ts = then;
                }
                others.push((key, own.is_some(), fate));
            }
        }
    }
    let mut response = CheckSecondaryLocksResponse {
        commit_ts,
        ..Default::default()
    };
    let mut rows = Rows::default();
    if others.is_empty() {
        let told = locks.iter().map(|(_, shown, lock)| lock_info(shown, lock));
        response.locks = told.collect();
    } else {
        for (key, is_locked, fate) in others {
            match fate {
                Fate::Unknown if planted::is(Planted::SecondaryUnmarked) => {}
                Fate::Unknown if commit_ts == 0 => rows.roll_back(&key, start_ts, is_locked),
                _ if is_locked => rows.unlock(&key),
                _ => {}
            }
        }
        for (key, _, lock) in locks {
            match commit_ts {
                0 => rows.roll_back(&key, start_ts, true),
                _ => rows.commit(&key, &History::new(snapshot, &key), lock, commit_ts)?,
            }
        }
    }
    Ok(Verdict::new(
        rows,
        StoreResponse::KvCheckSecondaryLocks(response),
    ))
}
