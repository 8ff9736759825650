//! The in-memory locks of a group, and the timestamps at which its 1PC and async-commit prewrites may commit.
//!
//! The first member that writes a key locks it in memory, and that lock lasts until the group is applied. It blocks
//! every read at or above its timestamp. Later members may therefore commit anywhere above it, however far readers
//! have raised `max_ts` since.
//!
//! A blind write commits just above the key's last commit, which PD may not have reached. Starts 12, 11 and 10 would
//! commit at 13, 14 and 15, and the next reader would get 13 from PD and miss two of them. The group therefore first
//! takes a block of timestamps from PD, which no one else can get any more.

use crate::planted::{self, Planted};
use crate::region::concurrency_manager::MemoryLockGuard;
use crate::region::view::{EvalToken, RegionView};
use crate::request::region_error;
use crate::txn::commands::{self, WriteResult, prewrite};
use bytes::Bytes;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::errorpb;
use yadkv_proto::ts::Ts;

/// The bounds on the commit timestamps of one group.
#[derive(Default)]
pub(super) struct CommitBounds {
    /// The in-memory locks of the members that have written.
    locks: Vec<MemoryLockGuard>,
    /// Those of the member that is being evaluated.
    current: Option<MemoryLockGuard>,
    /// The highest timestamp as of which a member has seen the keys. The in-memory locks do not block members.
    read_ts: Ts,
    /// The last timestamp of the group's block, or zero if PD has given none. It is `None` until PD is asked.
    issued: Option<Ts>,
    /// True if that block was taken for the member that is being evaluated.
    is_own_block: bool,
    /// For an injected bug: the bound of a member that has given up its in-memory locks.
    unprotected: Option<Ts>,
}

/// Says whether a member's commit timestamp is one that PD has reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Reached,
    /// The group must ask PD.
    Unknown,
    Unreached,
}

impl CommitBounds {
    /// Raises `max_ts` for a member, and takes the in-memory locks that it needs. Returns its lowest commit timestamp
    /// if it may use 1PC or async commit.
    pub(super) fn enter(
        &mut self,
        request: &StoreRequest,
        view: &RegionView,
        token: EvalToken,
    ) -> Result<Option<Ts>, errorpb::Error> {
        let manager = view.concurrency_manager();
        if let Some(ts) = commands::read_ts(request) {
            // The response reveals the keys as of this timestamp, so the command counts as a read.
            manager.update_max_ts(ts);
            self.read_ts = self.read_ts.max(ts);
        }
        let StoreRequest::KvPrewrite(prewrite) = request else {
            return Ok(None);
        };
        if !prewrite::needs_min_commit_ts(prewrite) {
            return Ok(None);
        }
        // An earlier leader may have served reads above `max_ts`. Only 2PC, whose commit timestamp comes from
        // PD, is sure to commit above them. A blind write would conflict there, so it is sent again after the sync.
        if !manager.is_synced(token.term) {
            return if prewrite::cannot_fall_back(prewrite) || prewrite::is_blind(prewrite) {
                Err(region_error::max_ts_not_synced(view.id()))
            } else {
                Ok(None)
            };
        }
        if let Some(earliest) = self.unprotected.take() {
            return Ok(Some(earliest));
        }
        if planted::is(Planted::GroupKeepsLastMemoryLock) {
            self.locks.clear();
        }
        let mut earliest = prewrite::earliest_commit(prewrite).max(self.read_ts.next());
        let mut unlocked = Vec::new();
        let mut locked = 0;
        for key in prewrite::written_keys(prewrite) {
            match self.locked_from(&key) {
                // Readers below that lock's timestamp have passed it.
                Some(locked_from) => {
                    earliest = earliest.max(locked_from);
                    locked += 1;
                }
                None => unlocked.push(key),
            }
        }
        if locked < prewrite.mutations.len() || locked == 0 {
            assert!(
                self.current.is_none(),
                "a blind write that has waited for PD finds all its locks"
            );
            let guard = manager.lock_keys(unlocked, prewrite::base_lock(prewrite));
            earliest = earliest.max(guard.commit_ts);
            self.current = Some(guard);
        }
        Ok(Some(earliest))
    }

    /// Returns the timestamp from which one of the group's locks blocks the readers of `key`.
    fn locked_from(&self, key: &Bytes) -> Option<Ts> {
        let mut guards = self.locks.iter().chain(&self.current);
        let guard = guards.find(|guard| guard.keys().contains(key))?;
        Some(guard.commit_ts)
    }

    /// Checks the result of a member whose lowest commit timestamp was `earliest`.
    pub(super) fn reach(
        &self,
        request: &StoreRequest,
        result: &WriteResult,
        earliest: Option<Ts>,
    ) -> Reach {
        let (StoreRequest::KvPrewrite(request), StoreResponse::KvPrewrite(response)) =
            (request, &result.response)
        else {
            return Reach::Reached;
        };
        let commit_ts = Ts(response.one_pc_commit_ts);
        let has_counted_up = prewrite::is_blind(request)
            && !result.rows.is_empty()
            && earliest.is_some_and(|earliest| commit_ts > earliest);
        if !has_counted_up || planted::is(Planted::BlindCountsUp) {
            return Reach::Reached;
        }
        match self.issued {
            None => Reach::Unknown,
            Some(issued) if commit_ts <= issued.next() => Reach::Reached,
            // An earlier member has locked its keys after the block was taken, and a reader has passed the block by then.
            Some(issued) if issued != Ts::ZERO && !self.is_own_block => Reach::Unknown,
            Some(_) => Reach::Unreached,
        }
    }

    /// Prepares the wait for PD. The member's locks stay, or readers would raise `max_ts` above the block.
    pub(super) fn suspend(&mut self) {
        if planted::is(Planted::BlindTimestampBeforeLock) {
            self.unprotected = self.current.take().map(|guard| guard.commit_ts);
        }
    }

    /// Records the last timestamp of a new block, or zero if PD has given none.
    pub(super) fn resume(&mut self, issued: Ts) {
        self.issued = Some(issued);
        self.is_own_block = true;
    }

    /// Ends a member. The locks of one that has written nothing go at once, because a reader could learn nothing
    /// about their transaction.
    pub(super) fn leave(&mut self, has_written: bool) {
        self.is_own_block = false;
        let current = self.current.take();
        if has_written {
            self.locks.extend(current);
        }
    }

    pub(super) fn into_locks(self) -> Vec<MemoryLockGuard> {
        self.locks
    }
}
