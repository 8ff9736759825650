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
    /// It is missing if it was cleaned before the front started.
    pub(super) grant: Option<Grant>,
}

impl EndedLease {
    fn grant_key(&self) -> Option<Bytes> {
        let grant = self.grant?;
        Some(RowKey::of_grant(grant.position, self.lease, grant.ttl))
    }
}

/// The rows that were superseded before `cleaned`, in no order.
pub(crate) struct Pass {
    pub(crate) puts: Vec<Entry>,
    pub(crate) other_keys: Vec<Bytes>,
    pub(crate) cleaned: Revision,
}

impl Pass {
    /// Returns the keys of the rows in log order.
    pub(crate) fn into_keys(self) -> Vec<Bytes> {
        let mut keys = self.other_keys;
        keys.extend(self.puts.iter().map(Entry::row_key));
        // Keys begin with their position.
        keys.sort_unstable();
        keys
    }
}

pub(super) fn next_pass(
    keys: &Keys,
    history: &History,
    removals: &VecDeque<Removal>,
    before: Revision,
) -> Pass {
    let mut pass = Pass {
        puts: Vec::new(),
        other_keys: Vec::new(),
        cleaned: before,
    };
    let mut last_revision = Revision::NEVER;
    for (visited, event) in history.from(Revision::NEVER).enumerate() {
        if event.revision >= before {
            break;
        }
        if visited >= PASS_ITEMS && event.revision > last_revision {
            pass.cleaned = event.revision;
            break;
        }
        last_revision = event.revision;
        if let [.., superseded, _] = event.versions(keys)
            && !superseded.is_tombstone()
        {
            pass.puts.push(Entry::new(&event.key, superseded));
        }
    }
    for removal in removals {
        if removal.revision >= pass.cleaned {
            break;
        }
        let key = match &removal.ended {
            Some(ended) => {
                pass.other_keys.extend(ended.grant_key());
                RowKey::of_revocation(removal.position, ended.lease, Some(removal.revision))
            }
            None => RowKey::of_deletion(removal.position, removal.revision),
        };
        pass.other_keys.push(key);
    }
    pass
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
