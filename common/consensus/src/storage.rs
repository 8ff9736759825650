//! raft-rs's `Storage` for one group, reading from the term and entry caches before the engine.
//!
//! [`GroupLog::append`] treats entries as part of the log as soon as they are in the caller's
//! batch. The node takes no input until that is written, so they are never looked up in the engine
//! too early.
//!
//! The log has no gaps, and every entry's index matches its key; anything else is corruption.
//! raft-rs panics on storage errors, so a failed read records the corruption and returns a harmless
//! value. The node then discards raft-rs's output and is quarantined.
//!
//! A snapshot here is only the applied index, term and membership. The caller sends the data.

use crate::conf_changes::ConfChanges;
use crate::entry_cache::EntryCache;
use crate::error::OpenError;
use crate::layout::{self, HardState, Truncated};
use crate::log_store::LogStore;
use crate::message;
use crate::terms::Terms;
use crate::{Members, config::Config};
use raft::eraftpb::{ConfState, Entry, EntryType, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use std::cell::{OnceCell, RefCell};
use std::ops::ControlFlow;
use yadkv_engine::{Direction, WriteBatch};
use yadkv_proto::id::{Index, RegionId, Term};

/// The limit on entries preallocated for a read, which may stop early at its byte limit.
const PREALLOCATE_MAX: u64 = 64;
/// The size of one read in a search for conf changes.
const SEARCH_BYTES: u64 = 1 << 20;

/// The log, hard state and members of one group.
pub(crate) struct GroupLog {
    group: RegionId,
    store: LogStore,
    members: ConfState,
    applied: Index,
    sends_snapshots: bool,
    /// The durable hard state, except that a restart raises `commit` to the applied index.
    hard_state: HardState,
    truncated: Truncated,
    terms: Terms,
    cache: EntryCache,
    conf_changes: RefCell<ConfChanges>,
    /// The first corruption found, which is never cleared.
    corruption: OnceCell<String>,
}

impl GroupLog {
    /// Loads and checks a group's state. The stored commit index is written lazily and may be below
    /// `applied`.
    pub(crate) fn open(
        config: &Config,
        store: LogStore,
        members: &Members,
        applied: Index,
    ) -> Result<Self, OpenError> {
        let group = config.group;
        let (mut hard_state, truncated) = store.load(group)?;
        if hard_state.peer != config.peer {
            return Err(OpenError::OtherPeer {
                group,
                found: hard_state.peer,
                wanted: config.peer,
            });
        }
        let mut log = Self {
            group,
            cache: EntryCache::new(store.budget()),
            store,
            members: members.conf_state(),
            applied,
            sends_snapshots: config.sends_snapshots,
            hard_state,
            truncated,
            terms: Terms::new(truncated.index, truncated.term),
            conf_changes: RefCell::new(ConfChanges::new(truncated.index)),
            corruption: OnceCell::new(),
        };
        if let Some(last) = log.read_last()? {
            log.terms = Terms::new(Index(last.index), Term(last.term));
            log.conf_changes = RefCell::new(ConfChanges::new(Index(last.index)));
        }
        hard_state.commit = hard_state.commit.max(applied);
        log.hard_state = hard_state;
        log.check(applied)?;
        Ok(log)
    }

    // ANCHOR: check
    fn check(&self, applied: Index) -> Result<(), OpenError> {
        let commit = self.hard_state.commit;
        let last = self.terms.last();
        let reason = if applied < self.truncated.index {
            format!(
                "applied {applied} is before the log's start {}",
                self.truncated.index
            )
        } else if commit > last {
            format!("committed {commit} is beyond the log's end {last}")
        } else if self.terms.last_term() > self.hard_state.term {
            format!(
                "the last entry has {}, later than {}",
                self.terms.last_term(),
                self.hard_state.term
            )
        } else {
            return Ok(());
        };
        Err(OpenError::Corrupt {
            group: self.group,
            reason,
        })
    }
    // ANCHOR_END: check

    pub(crate) fn applied(&mut self, index: Index) {
        self.applied = index;
        self.conf_changes.get_mut().forget_up_to(index);
    }

    pub(crate) fn set_members(&mut self, members: &Members) {
        self.members = members.conf_state();
    }

    pub(crate) fn corruption(&self) -> Option<String> {
        self.corruption.get().cloned()
    }

    pub(crate) fn is_corrupt(&self) -> bool {
        self.corruption.get().is_some()
    }

    pub(crate) fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Adds `entries` to `batch`, and deletes the suffix that they replace.
    pub(crate) fn append(&mut self, entries: Vec<Entry>, batch: &mut WriteBatch) {
        let old_last = self.terms.last().0;
        let fits =
            |first: &Entry| first.index > self.truncated.index.0 && first.index <= old_last + 1;
        assert!(
            entries.first().is_none_or(fits),
            "an append continues or overwrites the log"
        );
        for entry in &entries {
            let key = layout::entry_key(self.group, Index(entry.index));
            let value = layout::encode_entry(message::entry_out(entry.clone()));
            batch.put_value(layout::LOG, key, value);
            self.terms.append(Index(entry.index), Term(entry.term));
            let conf_changes = self.conf_changes.get_mut();
            conf_changes.append(Index(entry.index), is_conf_change(entry));
        }
        for index in self.terms.last().0 + 1..=old_last {
            batch.delete(layout::LOG, layout::entry_key(self.group, Index(index)));
        }
        self.cache.append(entries);
    }

    pub(crate) fn put_hard_state(&self, state: &HardState, batch: &mut WriteBatch) {
        batch.put(
            layout::STATE,
            layout::hard_state_key(self.group),
            layout::encode_hard_state(state),
        );
    }

    /// Records that a hard state has become durable.
    pub(crate) fn hard_state_written(&mut self, state: HardState) {
        self.hard_state = state;
    }

    /// Deletes the entries up to `index`, atomically with the new truncated state. No read may
    /// happen before `batch` is written.
    pub(crate) fn truncate(&mut self, index: Index, batch: &mut WriteBatch) {
        assert!(
            index > self.truncated.index && index <= self.terms.last(),
            "the truncation index is within the log"
        );
        let Some(term) = self.term_at(index) else {
            // The log is corrupt, which has been recorded. Leave it as it is.
            return;
        };
        batch.delete_range(
            layout::LOG,
            layout::entry_key(self.group, self.truncated.index.next()),
            layout::entry_key(self.group, index.next()),
        );
        self.truncated = Truncated { index, term };
        batch.put(
            layout::STATE,
            layout::truncated_key(self.group),
            layout::encode_truncated(&self.truncated),
        );
        self.cache.release(index);
    }

    pub(crate) fn truncated_index(&self) -> Index {
        self.truncated.index
    }

    /// Returns whether keeping entries cached for longer could evict others.
    pub(crate) fn is_cache_nearly_full(&self) -> bool {
        self.cache.is_nearly_full()
    }

    /// Announces received entry bytes to the cache before they are appended.
    pub(crate) fn expect(&mut self, bytes: usize) {
        self.cache.expect(bytes);
    }

    /// Evicts the cached entries up to `index`.
    pub(crate) fn release(&mut self, index: Index) {
        self.cache.release(index);
    }

    /// Returns the term at `index`, or `None` if it is outside the log or unreadable.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.truncated.index {
            return Some(self.truncated.term);
        }
        if index < self.truncated.index || index > self.terms.last() {
            return None;
        }
        if let Some(term) = self.terms.get(index) {
            return Some(term);
        }
        if let Some(entry) = self.cache.get(index) {
            return Some(Term(entry.term));
        }
        self.read(index, index.next(), u64::MAX)
            .first()
            .map(|entry| Term(entry.term))
    }

    /// Reads `low..high` from the engine, limited to `bytes_max` or one entry. Corruption ends the
    /// result early.
    fn read(&self, low: Index, high: Index, bytes_max: u64) -> Vec<Entry> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0_u64;
        let mut truncated = false;
        let mut problem = None;
        let scanned = self.store.engine().scan(
            layout::LOG,
            &layout::entry_key(self.group, low),
            &layout::entry_key(self.group, high),
            Direction::Forward,
            &mut |key, value| {
                let wanted = Index(low.0 + entries.len() as u64);
                match decode(key, value, wanted) {
                    Ok(entry) => {
                        bytes += size(&entry);
                        if bytes > bytes_max && !entries.is_empty() {
                            truncated = true;
                            return ControlFlow::Break(());
                        }
                        entries.push(entry);
                        ControlFlow::Continue(())
                    }
                    Err(reason) => {
                        problem = Some(reason);
                        ControlFlow::Break(())
                    }
                }
            },
        );
        if let Err(error) = scanned {
            problem = Some(error.to_string());
        }
        let next = Index(low.0 + entries.len() as u64);
        if problem.is_none() && !truncated && next < high {
            problem = Some(format!("entry {next} is missing"));
        }
        if let Some(reason) = problem {
            self.record_corruption(reason);
        }
        entries
    }

    /// Returns the first conf change in `low..high`. The entries from before a restart are read once, piece by piece.
    fn find_conf_change(&self, low: Index, high: Index) -> Option<Entry> {
        let mut conf_changes = self.conf_changes.borrow_mut();
        let known_from = conf_changes.known_from();
        if low < known_from {
            let mut found = Vec::new();
            let mut next = low;
            while next < known_from {
                let piece = self.read(next, known_from, SEARCH_BYTES);
                // Without an entry the log is corrupt, which has been recorded.
                next = Index(piece.last()?.index).next();
                let changes = piece.iter().filter(|entry| is_conf_change(entry));
                found.extend(changes.map(|entry| Index(entry.index)));
            }
            conf_changes.learn(low, found);
        }
        let index = conf_changes.first_in(low, high)?;
        match self.cache.get(index) {
            Some(entry) => Some(entry.clone()),
            None => self.read(index, index.next(), u64::MAX).pop(),
        }
    }

    fn read_last(&self) -> Result<Option<Entry>, OpenError> {
        let mut last = None;
        let start = layout::entry_key(self.group, self.truncated.index.next());
        let end = layout::entry_key(self.group, Index(u64::MAX));
        self.store.engine().scan(
            layout::LOG,
            &start,
            &end,
            Direction::Backward,
            &mut |key, value| {
                let index = layout::entry_index(key).unwrap_or_default();
                last = Some(decode(key, value, index));
                ControlFlow::Break(())
            },
        )?;
        last.transpose().map_err(|reason| OpenError::Corrupt {
            group: self.group,
            reason,
        })
    }

    /// Records corruption, which quarantines the node.
    pub(crate) fn record_corruption(&self, reason: String) {
        self.corruption
            .get_or_init(|| format!("log of {}: {reason}", self.group));
    }
}

impl Storage for GroupLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let state = raft::eraftpb::HardState {
            term: self.hard_state.term.0,
            vote: self.hard_state.vote.0,
            commit: self.hard_state.commit.0,
            ..Default::default()
        };
        Ok(RaftState::new(state, self.members.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.truncated.index.0 {
            return Err(StorageError::Compacted.into());
        }
        assert!(
            high <= self.terms.last().0 + 1,
            "raft-rs asks only for entries that it has handed over"
        );
        // raft-rs reads without a limit only to look for a conf change (`hup` and `maybe_commit_by_vote`). It accepts a
        // short result, but then leaves out its unstable entries, which `Node::step` checks instead.
        let Some(bytes_max) = max_size.into() else {
            return Ok(Vec::from_iter(
                self.find_conf_change(Index(low), Index(high)),
            ));
        };
        let cached = self.cache.first().map_or(high, |first| first.0.min(high));
        let mut entries = Vec::new();
        if low < cached {
            entries = self.read(Index(low), Index(cached), bytes_max);
            if low + entries.len() as u64 != cached {
                return Ok(entries);
            }
        }
        let mut bytes: u64 = entries.iter().map(size).sum();
        let start = low.max(cached);
        entries.reserve_exact(high.saturating_sub(start).min(PREALLOCATE_MAX) as usize);
        for entry in self.cache.from(Index(start)) {
            bytes += size(entry);
            if entry.index >= high || (bytes > bytes_max && !entries.is_empty()) {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let index = Index(index);
        if index < self.truncated.index {
            return Err(StorageError::Compacted.into());
        }
        if index > self.terms.last() {
            return Err(StorageError::Unavailable.into());
        }
        // Term 0 makes raft-rs see a mismatch, and the node is quarantined before any resulting
        // message is sent.
        Ok(self.term_at(index).unwrap_or(Term::NONE).0)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.truncated.index.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.terms.last().0)
    }

    fn snapshot(&self, _request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let term = self.term_at(self.applied);
        let (true, Some(term)) = (self.sends_snapshots, term) else {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        };
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.applied.0;
        metadata.term = term.0;
        metadata.set_conf_state(self.members.clone());
        Ok(snapshot)
    }
}

fn decode(key: &[u8], value: &[u8], index: Index) -> Result<Entry, String> {
    let value = bytes::Bytes::copy_from_slice(value);
    let entry = layout::decode_entry(&value).map_err(|error| format!("entry {index}: {error}"))?;
    if layout::entry_index(key) != Some(index) || entry.index != index.0 {
        return Err(format!("entry {index} is missing"));
    }
    message::entry_in(entry).map_err(|error| format!("entry {index}: {error}"))
}

pub(crate) fn is_conf_change(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}

fn size(entry: &Entry) -> u64 {
    raft::util::entry_approximate_size(entry) as u64
}
