//! The index: all that the log's rows say, apart from the values.
//!
//! [`Index::apply`] is the only way in, on the leader, on followers and at startup. The leader applies rows before they
//! are committed, so that each request sees those before it, and [undoes](Index::undo) them if the commit fails. Readers
//! never see such rows, because they read at or below the revision of the last committed head.

mod garbage;
mod history;
mod keys;
mod span;
#[cfg(test)]
mod tests;
mod version;

pub(crate) use garbage::Pass;
pub(crate) use history::{Change, Interest, Slice};
pub(crate) use keys::checksum;
pub(crate) use span::{End, Span};
pub(crate) use version::{Entry, Key, Version};

use crate::error::Fatal;
use crate::ids::{LeaseId, Position, Revision};
use crate::log::{Capacity, Head, Record, Row};
use garbage::{EndedLease, Removal, SpentLease};
use history::History;
use keys::Keys;
use std::collections::{BTreeMap, VecDeque};
use yadkv_planted::{self as planted, Planted};

/// The memory of a lease, with its set of keys and the leader's deadline.
const LEASE_BYTES: usize = 400;
/// The memory of a deletion or revocation until it is cleaned.
const REMOVAL_BYTES: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    position: Position,
    /// In seconds.
    pub(crate) ttl: i64,
}

#[derive(Default)]
pub(crate) struct Index {
    keys: Keys,
    history: History,
    grants: BTreeMap<LeaseId, Grant>,
    /// The XOR of the checksums of those grants.
    grants_digest: u64,
    /// The rows that have deleted keys, in log order.
    removals: VecDeque<Removal>,
    /// The leases that have ended without keys, in log order.
    spent_leases: VecDeque<SpentLease>,
}

impl Index {
    /// Returns an index for a log that is cleaned up to a revision.
    pub(crate) fn new(cleaned: Revision) -> Self {
        Self {
            history: History::starting_at(cleaned),
            ..Self::default()
        }
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    pub(crate) fn grants(&self) -> &BTreeMap<LeaseId, Grant> {
        &self.grants
    }

    /// Returns the leases at the last committed head with their TTLs, whatever rows the leader has staged after it.
    pub(crate) fn committed_leases(&self, head: Position) -> Vec<(LeaseId, i64)> {
        let removals = self
            .removals
            .iter()
            .rev()
            .take_while(|one| one.position > head);
        let spent = self
            .spent_leases
            .iter()
            .rev()
            .take_while(|one| one.position > head);
        let ended = removals
            .filter_map(|one| one.ended.as_ref())
            .chain(spent.map(|one| &one.ended));
        let ended = ended.filter_map(|one| Some((&one.lease, one.grant.as_ref()?)));
        let committed = self
            .grants
            .iter()
            .chain(ended)
            .filter(|(_, grant)| grant.position < head);
        committed
            .map(|(lease, grant)| (*lease, grant.ttl))
            .collect()
    }

    /// Returns an estimate of the index's memory.
    pub(crate) fn bytes(&self) -> usize {
        let removals = self.removals.len() + self.spent_leases.len();
        self.keys.bytes() + self.grants.len() * LEASE_BYTES + removals * REMOVAL_BYTES
    }

    /// Estimates the memory of an index whose keys have one version each, and `key_bytes` of text together.
    pub(crate) fn bytes_without_history(keys: usize, key_bytes: usize, leases: usize) -> usize {
        keys * (keys::KEY_BYTES + keys::VERSION_BYTES) + key_bytes + leases * LEASE_BYTES
    }

    /// Returns the memory of the events before a revision.
    pub(crate) fn history_bytes_before(&self, revision: Revision) -> usize {
        self.history.count_before(revision) * keys::VERSION_BYTES
    }

    /// Returns whether the leader must refuse puts and grants.
    pub(crate) fn is_full(&self, head: &Head) -> bool {
        head.is_out_of_space || self.exceeds(head.capacity)
    }

    pub(crate) fn exceeds(&self, capacity: Capacity) -> bool {
        let reaches = |size: u64, limit: u64| limit > 0 && size >= limit;
        reaches(self.bytes() as u64, capacity.index_bytes)
            || reaches(self.keys.value_bytes(), capacity.value_bytes)
    }

    /// Returns a checksum of the rows of the existing keys and leases.
    pub(crate) fn digest(&self) -> u64 {
        self.keys.digest() ^ self.grants_digest
    }

    /// Checks a loaded index against its head. Cleaning leaves gaps between positions, so only this check reveals a row
    /// that was lost or has come back.
    pub(crate) fn check(&self, head: &Head, policy_digest: u64) -> Result<(), Fatal> {
        // An import or `advance` leaves the compaction revision, and many before it, without events.
        let mut complete = head.compacted.max(Revision::FIRST);
        for event in self.history.from(complete.next()) {
            if event.revision > complete.next() {
                break;
            }
            complete = event.revision;
        }
        // Every later revision has an event, so a gap is a lost row, whose event watchers would silently miss.
        if complete < head.revision {
            let reason = format!("it lacks revision {}", complete.next().0);
            return Err(Fatal::Corrupt(reason));
        }
        // The history cannot reveal the loss of a grant, an auth row, or a put from before the compaction.
        if self.digest() ^ policy_digest != head.digest {
            let reason = "its keys, leases and users are not those that its head has recorded";
            return Err(Fatal::Corrupt(reason.into()));
        }
        Ok(())
    }

    /// Applies the next row. Rows that the cleaner has removed may be missing before it.
    pub(crate) fn apply(&mut self, row: &Row) {
        let position = row.position;
        match &row.record {
            Record::Put { key, put } => {
                let mut put = *put;
                if planted::is(Planted::EtcdLoadNeedsGrant) && !self.grants.contains_key(&put.lease)
                {
                    put.lease = LeaseId::NONE;
                }
                self.push(key, Version { position, put });
            }
            Record::Deletion {
                revision,
                first,
                last,
            } => {
                let removal = Removal {
                    position,
                    revision: *revision,
                    ended: None,
                };
                let tombstone = Version::tombstone(position, *revision);
                let history = &mut self.history;
                let on_deleted = |key: &Key| history.push(key.clone(), &tombstone);
                self.keys.delete(first, last, tombstone, on_deleted);
                self.removals.push_back(removal);
            }
            Record::Grant { lease, ttl } => {
                let ttl = *ttl;
                self.insert_grant(*lease, Grant { position, ttl });
            }
            Record::Revocation { lease, revision } => {
                let ended = EndedLease {
                    lease: *lease,
                    grant: self.remove_grant(*lease),
                };
                let Some(revision) = *revision else {
                    self.spent_leases.push_back(SpentLease { position, ended });
                    return;
                };
                let removal = Removal {
                    position,
                    revision,
                    ended: Some(ended),
                };
                // The row names no keys. Every front has applied the same puts before it, and so deletes the same ones.
                for key in Vec::from_iter(self.keys.attached(*lease).cloned()) {
                    self.push(&key, Version::tombstone(position, revision));
                }
                self.removals.push_back(removal);
            }
            Record::Auth(_) => {}
        }
    }

    /// Undoes the row that was applied last.
    pub(crate) fn undo(&mut self, row: &Row) {
        // A deletion or revocation has one event for each key, and the events are the only record of those keys.
        while let Some(key) = self.history.pop_if_at(row.position) {
            self.keys.pop(&key);
        }
        let ended = match &row.record {
            Record::Put { .. } | Record::Auth(_) => None,
            Record::Grant { lease, .. } => {
                self.remove_grant(*lease);
                None
            }
            Record::Revocation { revision: None, .. } => {
                self.spent_leases.pop_back().map(|spent| spent.ended)
            }
            Record::Deletion { .. } | Record::Revocation { .. } => {
                self.removals.pop_back().and_then(|removal| removal.ended)
            }
        };
        if let Some(ended) = ended
            && let Some(grant) = ended.grant
        {
            self.insert_grant(ended.lease, grant);
        }
    }

    /// Returns the changes from `from` on, which the history must still have. See [`History::read`].
    pub(crate) fn changes(
        &self,
        interest: &Interest,
        from: Revision,
        until: Revision,
    ) -> Option<history::Page> {
        self.history.read(&self.keys, interest, from, until)
    }

    /// Returns some changes of a large revision. See [`History::read_slice`].
    pub(crate) fn slice(&self, interest: &Interest, revision: Revision, skipped: usize) -> Slice {
        self.history
            .read_slice(&self.keys, interest, revision, skipped)
    }

    /// Returns the keys that have changed from a revision on, sorted and without repeats.
    pub(crate) fn changed_keys(&self, from: Revision) -> Vec<&[u8]> {
        let mut keys = Vec::from_iter(self.history.from(from).map(|event| &event.key[..]));
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Adds some rows to a pass of the cleaner, and returns whether it has all. See [`garbage`].
    pub(crate) fn find_garbage(&self, pass: &mut Pass) -> bool {
        pass.extend(&self.keys, &self.history, &self.removals)
    }

    /// Returns the rows of some leases that have ended without keys at or before a position.
    pub(crate) fn spent_leases(&self, until: Position) -> Option<garbage::SpentRows> {
        garbage::spent_rows(&self.spent_leases, until)
    }

    /// Forgets what the cleaner has deleted, and returns the positions of the forgotten puts.
    pub(crate) fn trim(&mut self, cleaned: Revision, leases_cleaned: Position) -> Vec<Position> {
        let mut removed = Vec::new();
        for key in self.history.trim(cleaned) {
            self.keys.trim(&key, cleaned, &mut removed);
        }
        let is_cleaned = |removal: &Removal| removal.revision < cleaned;
        let count = self.removals.partition_point(is_cleaned);
        self.removals.drain(..count);
        let is_cleaned = |spent: &SpentLease| spent.position <= leases_cleaned;
        let count = self.spent_leases.partition_point(is_cleaned);
        self.spent_leases.drain(..count);
        removed
    }

    fn insert_grant(&mut self, lease: LeaseId, grant: Grant) {
        self.grants_digest ^= keys::checksum(grant.position);
        self.grants.insert(lease, grant);
    }

    fn remove_grant(&mut self, lease: LeaseId) -> Option<Grant> {
        let grant = self.grants.remove(&lease)?;
        self.grants_digest ^= keys::checksum(grant.position);
        Some(grant)
    }

    fn push(&mut self, key: &[u8], version: Version) {
        let key = self.keys.push(key, version);
        self.history.push(key, &version);
    }
}
