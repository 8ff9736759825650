//! The pessimistic locks that a transaction holds, by wire key.

use super::change::{Change, Check};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default)]
pub(super) struct Locks {
    /// The first key that was locked.
    pub(super) primary: Option<Bytes>,
    /// The `for_update_ts` with which each key was first locked.
    pub(super) keys: BTreeMap<Bytes, u64>,
    /// The keys that an escalation has locked, and the application has not.
    pub(super) unrequested: BTreeSet<Bytes>,
    /// The keys that had a value when they were locked.
    pub(super) existing: BTreeSet<Bytes>,
    /// The expiry of each of those that has one.
    pub(super) expiries: BTreeMap<Bytes, u64>,
    /// The values of the keys that the application has locked. It reads these instead of the snapshot's.
    pub(super) values: BTreeMap<Bytes, Option<Bytes>>,
}

impl Locks {
    /// Returns a locked key that fails its check. TiKV's prewrite does not check such a key.
    /// `now_ms` is the time of the snapshot, which an escalation takes after its locks.
    pub(super) fn find_failed_check(
        &self,
        changes: &BTreeMap<Bytes, Change>,
        now_ms: u64,
    ) -> Option<(&Bytes, Check)> {
        self.keys.keys().find_map(|key| {
            let check = changes.get(key)?.check?;
            let exists = self.existing.contains(key)
                && self
                    .expiries
                    .get(key)
                    .is_none_or(|expires_ms| *expires_ms > now_ms);
            (exists != (check == Check::Exists)).then_some((key, check))
        })
    }

    /// Records that a key had a value when it was locked.
    pub(super) fn record_value(&mut self, key: &Bytes, expires_ms: u64) {
        self.existing.insert(key.clone());
        if expires_ms != 0 {
            self.expiries.insert(key.clone(), expires_ms);
        }
    }

    /// Returns whether a key was locked on top of a commit that a snapshot lacks.
    pub(super) fn is_newer(&self, key: &Bytes, snapshot: u64) -> bool {
        self.keys.get(key).is_some_and(|since| *since > snapshot)
    }

    /// Removes and returns the unrequested keys that the commit does not need.
    pub(super) fn take_unused(&mut self, changes: &BTreeMap<Bytes, Change>) -> Vec<Bytes> {
        let has_commit = !changes.is_empty() || self.keys.len() > self.unrequested.len();
        // The other locks name the primary, so it takes part in any commit.
        let is_used = |key: &Bytes| {
            changes.contains_key(key) || (has_commit && self.primary.as_ref() == Some(key))
        };
        let unused = Vec::from_iter(self.unrequested.iter().filter(|key| !is_used(key)).cloned());
        for key in &unused {
            self.keys.remove(key);
        }
        unused
    }
}
