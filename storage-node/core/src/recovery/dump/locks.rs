//! Commits the locks that a lock resolver would commit, as far as one store's data decides them.
//!
//! A client learns of its commit before the secondary keys are unlocked. Without this step, a dump would
//! lack those keys.

use super::scan;
use crate::mvcc::format::{Commit, Content, Version, decode_lock, expiry};
use crate::mvcc::key_reader::{KeyReader, TxnStatus, corrupt};
use crate::region::layout::{LOCK, WRITE};
use yadkv_engine::{Durability, Engine, Error, Snapshot, WriteBatch};
use yadkv_proto::codec;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::{LockKind, LockRecord};
use yadkv_proto::ts::Ts;

/// Makes the value of each committed lock the latest version. Returns the number of undecided locks.
pub(super) fn commit_decided(kv: &dyn Engine, problems: &mut Vec<String>) -> Result<u64, Error> {
    // All decisions come from one snapshot, because a new version hides the one that it replaces.
    let snapshot = kv.snapshot();
    let mut rest = Some(KeyRange::default());
    let mut undecided = 0;
    while let Some(range) = rest {
        let mut batch = WriteBatch::new();
        let (skipped, next) = scan::page(&*snapshot, LOCK, &range, |key, stored| {
            let bytes = stored.len();
            let lock = decode_lock(stored).map_err(|error| corrupt(key, &error))?;
            let content = match lock.kind() {
                LockKind::Put => lock.value.clone().map_or(Content::Long, Content::Short),
                LockKind::Delete => Content::Deleted,
                LockKind::OnlyLock | LockKind::Pessimistic => return Ok(0),
            };
            match status(&*snapshot, &lock).unwrap_or(TxnStatus::Unknown) {
                TxnStatus::Committed(commit_ts) => {
                    let commit = Commit {
                        start_ts: Ts(lock.start_ts),
                        commit_ts,
                    };
                    batch.put(
                        WRITE,
                        key.to_vec(),
                        Version {
                            commit,
                            content,
                            locked: None,
                            expires_ms: expiry(lock.expires_ms),
                        }
                        .encode(),
                    );
                }
                TxnStatus::RolledBack => {}
                TxnStatus::Unknown => undecided += 1,
            }
            Ok(bytes)
        });
        problems.extend(
            skipped
                .iter()
                .map(|one| format!("locks are skipped: {}", one.error)),
        );
        kv.write(batch, Durability::Buffered)?;
        rest = next;
    }
    Ok(undecided)
}

fn status(snapshot: &dyn Snapshot, lock: &LockRecord) -> Result<TxnStatus, Error> {
    let at = |key: &[u8]| -> Result<_, Error> {
        let key = codec::encode(key);
        let reader = KeyReader::new(snapshot, &key);
        let own = reader
            .lock()?
            .filter(|other| other.start_ts == lock.start_ts && other.async_commit);
        Ok((own, reader.txn_status(Ts(lock.start_ts))?))
    };
    let primary = match at(&lock.primary)? {
        (Some(primary), _) => primary,
        (None, status) => return Ok(status),
    };
    // An async-commit transaction is committed once all its keys are prewritten.
    let mut commit_ts = Some(Ts(primary.min_commit_ts));
    for key in &primary.secondaries {
        match at(key)? {
            (Some(secondary), _) => {
                commit_ts = commit_ts.map(|ts| ts.max(Ts(secondary.min_commit_ts)))
            }
            (None, TxnStatus::Unknown) => commit_ts = None,
            (None, status) => return Ok(status),
        }
    }
    Ok(commit_ts.map_or(TxnStatus::Unknown, TxnStatus::Committed))
}
