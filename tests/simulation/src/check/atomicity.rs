//! Checks atomicity: a transaction has the same outcome and `commit_ts` on all of its keys.
//!
//! The check inspects every batch before it is applied, because GC may remove the records soon
//! afterwards.
//!
//! There is one exception. After GC has removed a committed transaction's records, a lock resolver
//! may write a rollback record for it on a key where it has no lock.

use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_engine::{Operation, WriteBatch};
use yadkv_proto::codec;
use yadkv_proto::ts::Ts;
use yadkv_storage_core::mvcc::format::{TxnRecord, Version, split_ts};
use yadkv_storage_core::region::layout::{DEFAULT, LOCK, WRITE};

/// The outcomes of all transactions seen so far.
#[derive(Default)]
pub struct AtomicityCheck {
    /// `commit_ts` by `start_ts`, or 0 for a rollback.
    ended: BTreeMap<u64, u64>,
    /// The highest `commit_ts`.
    latest: u64,
    /// The highest GC safe point that a PD member has applied.
    pub safe_point: u64,
    /// The key prefixes of a client that breaks the protocol, and may do so with its own keys.
    pub exempt: Vec<&'static [u8]>,
}

/// The simulation's GC life time, which is longer than most transactions.
pub const GC_LIFE: Duration = Duration::from_secs(3);

impl AtomicityCheck {
    /// Checks a batch that a store is about to apply.
    pub fn applying(&mut self, batch: &WriteBatch) -> Result<(), String> {
        let mut unlocked = None;
        for operation in batch.operations() {
            let Operation::Put(family, key, value) = operation else {
                if let Operation::Delete(LOCK, key) = operation {
                    unlocked = Some(key);
                }
                continue;
            };
            let ends_lock = unlocked
                .take()
                .is_some_and(|unlocked| unlocked == split_ts(key).0);
            let malformed = |error| format!("{key:?} cannot be read: {error}");
            if *family == WRITE {
                let state = Version::decode(value.joined()).map_err(malformed)?;
                for commit in [Some(state.commit), state.locked].into_iter().flatten() {
                    self.ends(key, commit.start_ts.0, commit.commit_ts.0, true)?;
                }
            } else if *family == DEFAULT {
                let start = split_ts(key).1.unwrap_or_default();
                match TxnRecord::decode(value.joined()).map_err(malformed)? {
                    TxnRecord::LockOnly(commit) => self.ends(key, start.0, commit.0, true)?,
                    TxnRecord::RolledBack => self.ends(key, start.0, 0, ends_lock)?,
                    TxnRecord::Value(_) => {}
                }
            }
        }
        Ok(())
    }

    fn ends(&mut self, key: &[u8], start: u64, commit: u64, counts: bool) -> Result<(), String> {
        let user_key = || codec::decode(split_ts(key).0).unwrap_or_default();
        if self
            .exempt
            .iter()
            .any(|prefix| user_key().starts_with(prefix))
        {
            return Ok(());
        }
        self.latest = self.latest.max(commit);
        let first = *self.ended.entry(start).or_insert(commit);
        let age_ms = Ts(self.latest)
            .physical_ms()
            .saturating_sub(Ts(first).physical_ms());
        let is_old = u128::from(age_ms) >= GC_LIFE.as_millis() || first <= self.safe_point;
        let is_forgotten = first > 0 && is_old;
        if !counts && is_forgotten {
            return Ok(());
        }
        let description = |commit| match commit {
            0 => "rolled back".to_owned(),
            commit => format!("committed at {commit}"),
        };
        if first == commit {
            return Ok(());
        }
        let key = user_key();
        Err(format!(
            "transaction {start} is {} at key {key:?}, although it was {} before",
            description(commit),
            description(first)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_storage_core::mvcc::format::{Commit, Content, versioned};

    fn committed(key: &'static [u8], start_ts: u64, commit_ts: u64) -> WriteBatch {
        let state = Version {
            commit: Commit {
                start_ts: Ts(start_ts),
                commit_ts: Ts(commit_ts),
            },
            content: Content::Deleted,
            expires_ms: None,
            locked: None,
        };
        let mut batch = WriteBatch::new();
        batch.put(WRITE, key, state.encode());
        batch
    }

    #[test]
    fn transaction_has_one_outcome() {
        let mut atomicity = AtomicityCheck::default();
        assert_eq!(atomicity.applying(&committed(b"key      ", 7, 9)), Ok(()));
        assert_eq!(atomicity.applying(&committed(b"other    ", 7, 9)), Ok(()));
        let mut rolled_back = WriteBatch::new();
        rolled_back.put(
            DEFAULT,
            versioned(b"key      ", Ts(5)),
            TxnRecord::RolledBack.encode(),
        );
        assert_eq!(atomicity.applying(&rolled_back), Ok(()));

        let later = atomicity
            .applying(&committed(b"third    ", 7, 10))
            .expect_err("it ended at 9");
        assert!(later.contains("committed at 10"), "{later}");
        let mut once_more = WriteBatch::new();
        once_more.put(
            DEFAULT,
            versioned(b"key      ", Ts(7)),
            TxnRecord::RolledBack.encode(),
        );
        assert!(atomicity.applying(&once_more).is_err(), "it was committed");
        let much_later = committed(b"key      ", 8, 3001 * Ts::PER_MS);
        assert_eq!(atomicity.applying(&much_later), Ok(()));
        assert_eq!(
            atomicity.applying(&once_more),
            Ok(()),
            "GC may have removed the commit"
        );
        let after_all = atomicity
            .applying(&committed(b"key      ", 5, 8))
            .expect_err("it was rolled back");
        assert!(after_all.contains("it was rolled back"), "{after_all}");
    }
}
