//! Finds the rows that the cleaner may delete.
//!
//! A row is garbage once it was superseded **before** the compaction revision, so the events at that revision can still be
//! derived. Deletions and revocations supersede themselves.
//!
//! The rows of a pass must be deleted in log order, because a front may load the log between any two transactions:
//!
//! ```text
//! 1 put k │ 2 grant L │ 3 put k with L │ 4 revocation of L
//! ```
//!
//! Without row 3, row 4 no longer finds `k`, and row 1 would bring it back.

use super::Grant;
use super::history::History;
use super::keys::Keys;
use super::version::Entry;
use crate::ids::{LeaseId, Position, Revision};
use crate::log::RowKey;
use bytes::Bytes;
use std::collections::VecDeque;
use yadkv_planted::{self as planted, Planted};

/// A pass ends with the revision in which it has covered this many events or leases.
const PASS_ITEMS: usize = 8192;

/// A deletion, or a revocation that has deleted keys.
pub(super) struct Removal {
    pub(super) position: Position,
    pub(super) revision: Revision,
    pub(super) ended: Option<EndedLease>,
}

/// A revocation that has deleted no key. No revision depends on it, so it is garbage without a compaction.
pub(super) struct SpentLease {
    pub(super) position: Position,
    pub(super) ended: EndedLease,
}

#[derive(Clone, Copy)]
pub(super) struct EndedLease {
    pub(super) lease: LeaseId,
    /// The lease's grant, unless the cleaner had deleted that row before this front started.
    pub(super) grant: Option<Grant>,
}

impl EndedLease {
    fn grant_key(&self) -> Option<Bytes> {
        let grant = self.grant?;
        Some(RowKey::of_grant(grant.position, self.lease, grant.ttl))
    }
}

enum Garbage {
    /// A put. Its row's key is encoded only when it is needed, because a pass may have millions.
    Put(Entry),
    Other {
        position: Position,
        key: Bytes,
    },
}

/// The rows that were superseded before `cleaned`. The history must not be trimmed while they are collected.
pub(crate) struct Pass {
    pub(crate) cleaned: Revision,
    rows: Vec<Garbage>,
    /// The number of visited events, and the revision of the last.
    visited: usize,
    last_revision: Revision,
}

impl Pass {
    pub(crate) fn before(revision: Revision) -> Self {
        Self {
            cleaned: revision,
            rows: Vec::new(),
            visited: 0,
            last_revision: Revision::NEVER,
        }
    }

    /// Returns the keys of the rows in log order.
    pub(crate) fn into_keys(mut self) -> impl Iterator<Item = Bytes> {
        self.rows.sort_unstable_by_key(|row| match row {
            Garbage::Put(entry) => entry.version.position,
            Garbage::Other { position, .. } => *position,
        });
        if planted::is(Planted::EtcdCleansOutOfOrder) {
            self.rows.reverse();
        }
        self.rows.into_iter().map(|row| match row {
            Garbage::Put(entry) => entry.row_key(),
            Garbage::Other { key, .. } => key,
        })
    }

    /// Visits a bounded number of events, because one revision may have any number. Returns whether the pass is complete.
    pub(super) fn extend(
        &mut self,
        keys: &Keys,
        history: &History,
        removals: &VecDeque<Removal>,
    ) -> bool {
        for (count, event) in history.after_first(self.visited).enumerate() {
            if event.revision >= self.cleaned {
                break;
            }
            // A pass ends only between revisions, because the head records its progress as a revision.
            if self.visited >= PASS_ITEMS && event.revision > self.last_revision {
                self.cleaned = event.revision;
                break;
            }
            if count >= PASS_ITEMS {
                return false;
            }
            self.visited += 1;
            self.last_revision = event.revision;
            // An event makes the version before it garbage, but never its own, which may still be the key's value. A
            // tombstone has no row of its own, so its deletion or revocation is added below.
            if let [.., superseded, _] = event.versions(keys)
                && !superseded.is_tombstone()
            {
                self.rows
                    .push(Garbage::Put(Entry::new(&event.key, superseded)));
            }
        }
        for removal in removals {
            if removal.revision >= self.cleaned {
                break;
            }
            self.add_removal(removal);
        }
        true
    }

    fn add_removal(&mut self, removal: &Removal) {
        let position = removal.position;
        let Some(ended) = &removal.ended else {
            let key = RowKey::of_deletion(position, removal.revision);
            return self.rows.push(Garbage::Other { position, key });
        };
        let key = RowKey::of_revocation(position, ended.lease, Some(removal.revision));
        self.rows.push(Garbage::Other { position, key });
        if let (Some(grant), Some(key)) = (ended.grant, ended.grant_key()) {
            let position = grant.position;
            self.rows.push(Garbage::Other { position, key });
        }
    }
}

/// The keys of some spent leases' rows. Each grant precedes its revocation.
pub(crate) struct SpentRows {
    pub(crate) keys: Vec<Bytes>,
    pub(crate) through: Position,
}

pub(super) fn spent_rows(leases: &VecDeque<SpentLease>, until: Position) -> Option<SpentRows> {
    let mut keys = Vec::new();
    let mut through = None;
    for spent in leases.iter().take(PASS_ITEMS) {
        if spent.position > until {
            break;
        }
        // If the revocation went first, a front that loads in between would bring the lease back.
        keys.extend(spent.ended.grant_key());
        keys.push(RowKey::of_revocation(
            spent.position,
            spent.ended.lease,
            None,
        ));
        through = Some(spent.position);
    }
    let through = through?;
    Some(SpentRows { keys, through })
}
