//! `CheckSecondaryLocks`: once an async-commit transaction's primary lock has expired, a lock
//! resolver checks whether all its secondary keys were prewritten.
//!
//! A key that is reported as not locked can never be locked later, because its rollback record is
//! applied before the response is sent. If one key shows the outcome, the command also resolves the
//! other keys of the request.

use super::{Rows, WriteResult, check_start_ts};
use crate::mvcc::errors::lock_info;
use crate::mvcc::key_reader::{KeyReader, TxnStatus};
use crate::mvcc::keys;
use crate::planted::{self, Planted};
use crate::request::read_result::{ReadError, ResponseSize};
use prost::Message;
use yadkv_engine::Snapshot;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::kvrpcpb::{CheckSecondaryLocksRequest, CheckSecondaryLocksResponse};
use yadkv_proto::storagepb::LockKind;
use yadkv_proto::ts::Ts;

pub(super) fn evaluate(
    request: &CheckSecondaryLocksRequest,
    snapshot: &dyn Snapshot,
    mut size: ResponseSize<'_>,
) -> Result<WriteResult, ReadError> {
    let start_ts = Ts(request.start_version);
    check_start_ts(start_ts)?;
    let mut locks = Vec::new();
    let mut others = Vec::new();
    let mut commit_ts = Ts::ZERO;
    for user_key in &request.keys {
        let key = keys::stored(request.context.as_deref(), user_key)?;
        let reader = KeyReader::new(snapshot, &key);
        let own = reader.lock()?.filter(|lock| Ts(lock.start_ts) == start_ts);
        match own {
            Some(lock) if lock.kind() != LockKind::Pessimistic => {
                size.add(lock.encoded_len())?;
                locks.push((key, user_key, lock));
            }
            // A pessimistic lock means that the prewrite has not arrived.
            own => {
                let status = reader.txn_status(start_ts)?;
                if let TxnStatus::Committed(ts) = status {
                    commit_ts = ts;
                }
                others.push((key, own.is_some(), status));
            }
        }
    }
    let mut response = CheckSecondaryLocksResponse {
        commit_ts: commit_ts.0,
        ..Default::default()
    };
    let mut rows = Rows::default();
    if others.is_empty() {
        for (_, user_key, mut lock) in locks {
            // Only a primary has these, and many primaries with long lists would make the response huge.
            lock.secondaries.clear();
            response.locks.push(lock_info(user_key, &lock));
        }
    } else {
        for (key, is_locked, status) in others {
            match status {
                TxnStatus::Unknown if planted::is(Planted::SecondaryNotRolledBack) => {}
                TxnStatus::Unknown if commit_ts == Ts::ZERO => {
                    rows.roll_back(&key, start_ts, is_locked)
                }
                _ if is_locked => rows.unlock(&key),
                _ => {}
            }
        }
        for (key, _, lock) in locks {
            match commit_ts {
                Ts::ZERO => rows.roll_back(&key, start_ts, true),
                _ => rows.commit(&key, &KeyReader::new(snapshot, &key), lock, commit_ts)?,
            }
        }
    }
    Ok(WriteResult::new(
        rows,
        StoreResponse::KvCheckSecondaryLocks(response),
    ))
}
