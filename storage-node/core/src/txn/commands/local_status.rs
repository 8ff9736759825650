//! The status of a transaction, as far as the keys of one region prove it.
//!
//! The caller holds no latches on the keys that are read here. A commit or rollback record is
//! final, so it needs none. A complete set of async-commit locks is as reliable as it is for any
//! other lock resolver.

use crate::mvcc::key_reader::{KeyReader, TxnStatus};
use bytes::Bytes;
use yadkv_engine::{Error, Snapshot};
use yadkv_proto::codec;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::{LockKind, LockRecord};
use yadkv_proto::ts::Ts;

/// The evidence that one key holds about a transaction.
enum Evidence {
    /// The commit timestamp, or 0 for a rollback.
    Ended(Ts),
    AsyncLock(LockRecord),
    /// The key is in another region, is not prewritten, or is prewritten for two-phase commit.
    None,
}

/// Returns the commit timestamp of the lock's transaction, 0 if it is rolled back, or `None` if the
/// region cannot tell.
pub(super) fn local_status(
    lock: &LockRecord,
    snapshot: &dyn Snapshot,
    region: &KeyRange,
) -> Result<Option<Ts>, Error> {
    let at = |key| evidence(key, Ts(lock.start_ts), snapshot, region);
    let primary = match at(&lock.primary)? {
        Evidence::Ended(status) => return Ok(Some(status)),
        Evidence::AsyncLock(primary) => primary,
        Evidence::None => return Ok(None),
    };
    let mut commit_ts = Some(primary.min_commit_ts);
    for key in &primary.secondaries {
        commit_ts = match at(key)? {
            Evidence::Ended(status) => return Ok(Some(status)),
            Evidence::AsyncLock(lock) => commit_ts.map(|ts| ts.max(lock.min_commit_ts)),
            Evidence::None => None,
        };
    }
    Ok(commit_ts.map(Ts))
}

fn evidence(
    key: &Bytes,
    start_ts: Ts,
    snapshot: &dyn Snapshot,
    region: &KeyRange,
) -> Result<Evidence, Error> {
    let key = codec::encode(key);
    if !region.contains(&key) {
        return Ok(Evidence::None);
    }
    let reader = KeyReader::new(snapshot, &key);
    let own = reader.lock()?.filter(|lock| Ts(lock.start_ts) == start_ts);
    Ok(match own {
        Some(lock) if lock.async_commit => Evidence::AsyncLock(lock),
        Some(lock) if lock.kind() != LockKind::Pessimistic => Evidence::None,
        _ => match reader.txn_status(start_ts)? {
            TxnStatus::Committed(commit_ts) => Evidence::Ended(commit_ts),
            TxnStatus::RolledBack => Evidence::Ended(Ts::ZERO),
            TxnStatus::Unknown => Evidence::None,
        },
    })
}
