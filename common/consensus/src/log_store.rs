//! The logs and hard states of all Raft groups in a process, kept in one log engine.
//!
//! [`crate::Node::ready`] adds a group's writes to the caller's batch, so many groups share one
//! sync. The store itself writes only its format, the floor and the log sequences. [`crate::storage`] is the
//! per-group view that raft-rs reads, and [`crate::entry_cache`] bounds the memory of all groups.
//!
//! A group's initial state never overwrites existing state, because a new region may have voted or
//! received entries before this store applies its split.

use crate::entry_cache::Budget;
use crate::error::OpenError;
use crate::layout::{self, HardState, Malformed, Origin, Truncated};
use crate::planted::{self, Planted};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use yadkv_engine::{Direction, Durability, LogEngine, WriteBatch};
use yadkv_proto::id::{Index, PeerId, RegionId, Term};
use yadkv_proto::recoverypb::LogSequences;
use yadkv_proto::yadkvpb::LogEntry;

/// The index before the first entry of a bootstrapped or split group. An uninitialized replica is
/// at 0, so it always needs a snapshot.
pub const FIRST_INDEX: Index = Index(5);
/// The limit on entries per read.
pub const READ_MAX: u64 = 256;
/// The size at which a read stops.
pub const READ_BYTES_MAX: usize = 4 << 20;

/// The term at [`FIRST_INDEX`].
pub const FIRST_TERM: Term = Term(5);

/// The index and term that identify a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    pub index: Index,
    pub term: Term,
}

/// Logs and hard states of many groups. Cheap to clone.
#[derive(Clone)]
pub struct LogStore {
    engine: Arc<dyn LogEngine>,
    budget: Arc<Budget>,
    /// The number of nodes opened so far.
    opened: Arc<AtomicU64>,
}

impl LogStore {
    /// Opens the store on an engine with [`crate::FAMILIES`], checking its format or initialising
    /// it.
    ///
    /// It syncs first, because a killed process may have left unsynced entries and votes that Raft
    /// will treat as durable.
    pub fn open(engine: Arc<dyn LogEngine>, cache_bytes_max: usize) -> Result<Self, OpenError> {
        engine.sync()?;
        match engine.get(layout::STATE, layout::FORMAT_KEY)?.as_deref() {
            None => {
                let mut batch = WriteBatch::new();
                batch.put(layout::STATE, layout::FORMAT_KEY, vec![layout::FORMAT]);
                engine.write(batch, Durability::Synced)?;
            }
            Some(&[layout::FORMAT]) => {}
            Some(other) => {
                return Err(OpenError::TooNew {
                    found: other.first().copied().unwrap_or(u8::MAX),
                    known: layout::FORMAT,
                });
            }
        }
        Ok(Self {
            engine,
            budget: Budget::new(cache_bytes_max),
            opened: Arc::default(),
        })
    }

    /// Returns the groups that have state, in ascending order.
    pub fn groups(&self) -> Result<Vec<RegionId>, OpenError> {
        let (start, end) = layout::state_bounds();
        let mut groups = Vec::new();
        self.engine.scan(
            layout::STATE,
            &start,
            &end,
            Direction::Forward,
            &mut |key, _| {
                groups.extend(layout::hard_state_group(key));
                ControlFlow::Continue(())
            },
        )?;
        Ok(groups)
    }

    /// Adds the initial state of a bootstrapped or split group to `batch`. Returns false, and adds
    /// nothing, if the group has a log. A vote cast while [`crate::uninitialized`] is kept.
    pub fn bootstrap(
        &self,
        group: RegionId,
        peer: PeerId,
        batch: &mut WriteBatch,
    ) -> Result<bool, OpenError> {
        // Group 0 is PD's, which calls this at every start.
        let reset = planted::is(Planted::SplitNotSynced) && group != RegionId(0);
        if self.truncated(group)?.is_some() && !reset {
            return Ok(false);
        }
        // A peer that forgot its early vote could vote twice in that term. The vote of another peer id does not
        // bind this one.
        let early = self.hard_state(group)?;
        let early = early.filter(|state| state.peer == peer && state.term > FIRST_TERM && !reset);
        let first = HardState {
            peer,
            term: FIRST_TERM,
            ..HardState::default()
        };
        let state = HardState {
            commit: FIRST_INDEX,
            ..early.unwrap_or(first)
        };
        let truncated = Truncated {
            index: FIRST_INDEX,
            term: FIRST_TERM,
        };
        batch.put(
            layout::STATE,
            layout::hard_state_key(group),
            layout::encode_hard_state(&state),
        );
        batch.put(
            layout::STATE,
            layout::truncated_key(group),
            layout::encode_truncated(&truncated),
        );
        Ok(true)
    }

    /// Adds the record of the split that created a group to `batch`.
    pub fn set_origin(&self, group: RegionId, origin: Origin, batch: &mut WriteBatch) {
        batch.put(
            layout::STATE,
            layout::origin_key(group),
            layout::encode_origin(origin),
        );
    }

    /// Returns the split that created a group, if one is recorded.
    pub fn origin(&self, group: RegionId) -> Result<Option<Origin>, OpenError> {
        let found = self.engine.get(layout::STATE, &layout::origin_key(group))?;
        let decoded = found.as_deref().map(layout::decode_origin).transpose();
        decoded.map_err(|error| OpenError::Corrupt {
            group,
            reason: format!("origin: {error}"),
        })
    }

    /// Returns the timestamp that [`Self::set_floor`] has stored, or 0.
    pub fn floor(&self) -> Result<u64, OpenError> {
        // A corrupt floor must not count as 0. The store's votes would then let a new leader stamp below a
        // timestamp that the store has helped to close.
        let found = self.engine.get(layout::STATE, layout::FLOOR_KEY)?;
        found
            .as_deref()
            .map_or(Ok(0), layout::decode_floor)
            .map_err(|error| OpenError::Corrupt {
                group: RegionId(0),
                reason: format!("timestamp floor: {error}"),
            })
    }

    /// Stores the timestamp that a storage node attaches to its votes after a restart.
    pub fn set_floor(&self, ts: u64, durability: Durability) -> yadkv_engine::Result<()> {
        let mut batch = WriteBatch::new();
        batch.put(layout::STATE, layout::FLOOR_KEY, layout::encode_floor(ts));
        self.engine.write(batch, durability)
    }

    /// Returns what [`Self::set_sequences`] has stored.
    pub fn sequences(&self) -> Result<LogSequences, OpenError> {
        let Some(found) = self.engine.get(layout::STATE, layout::SEQUENCES_KEY)? else {
            return Ok(LogSequences::default());
        };
        layout::decode_sequences(&found).ok_or_else(|| OpenError::Corrupt {
            group: RegionId(0),
            reason: "the log sequences cannot be decoded".into(),
        })
    }

    /// Durably stores the numbers by which storage nodes recognise an old copy of a directory.
    pub fn set_sequences(&self, sequences: &LogSequences) -> yadkv_engine::Result<()> {
        let mut batch = WriteBatch::new();
        batch.put(
            layout::STATE,
            layout::SEQUENCES_KEY,
            layout::encode_sequences(sequences),
        );
        self.engine.write(batch, Durability::Synced)
    }

    /// Resets the log to start after a snapshot.
    ///
    /// The same peer keeps its term and vote, whereas an earlier peer's state is discarded. This is
    /// idempotent until the replica is opened.
    pub fn reset(
        &self,
        group: RegionId,
        peer: PeerId,
        snapshot: LogPosition,
        batch: &mut WriteBatch,
    ) -> Result<(), OpenError> {
        let LogPosition { index, term } = snapshot;
        let known = self.hard_state(group)?;
        let mut state = known
            .filter(|state| state.peer == peer)
            .unwrap_or(HardState {
                peer,
                ..HardState::default()
            });
        // A log whose last term exceeds the stored term is refused as corrupt. The vote may go, because it belongs
        // to a term in which this peer can never vote again.
        if state.term < term {
            state.term = term;
            state.vote = PeerId::NONE;
        }
        state.commit = index;
        // The entries after the snapshot's index go too. They may be those of a deposed leader, which do not
        // continue the snapshot's history.
        self.delete_log(group, batch);
        let truncated = Truncated { index, term };
        batch.put(
            layout::STATE,
            layout::hard_state_key(group),
            layout::encode_hard_state(&state),
        );
        batch.put(
            layout::STATE,
            layout::truncated_key(group),
            layout::encode_truncated(&truncated),
        );
        Ok(())
    }

    /// Adds the deletion of all of a group's state to `batch`.
    pub fn wipe(&self, group: RegionId, batch: &mut WriteBatch) {
        self.delete_log(group, batch);
        batch.delete(layout::STATE, layout::hard_state_key(group));
        batch.delete(layout::STATE, layout::truncated_key(group));
        batch.delete(layout::STATE, layout::origin_key(group));
    }

    /// Adds the deletion of all groups' state to `batch`.
    pub fn wipe_all(&self, batch: &mut WriteBatch) {
        let (start, end) = layout::state_bounds();
        batch.delete_range(layout::STATE, start.to_vec(), end.to_vec());
        let key = |number| layout::entry_key(RegionId(number), Index(number));
        batch.delete_range(layout::LOG, key(0), key(u64::MAX));
    }

    /// Returns the peer that owns a group's log. An uninitialized peer has none, even if it has
    /// voted.
    pub fn owner(&self, group: RegionId) -> Result<Option<PeerId>, OpenError> {
        let has_log = self.truncated(group)?.is_some();
        let state = self.hard_state(group)?.filter(|_| has_log);
        Ok(state.map(|state| state.peer))
    }

    /// Returns a group's stored term and vote.
    pub fn vote(&self, group: RegionId) -> Result<Option<(Term, PeerId)>, OpenError> {
        let state = self.hard_state(group)?;
        Ok(state.map(|state| (state.term, state.vote)))
    }

    /// Returns a group's stored commit index.
    pub fn commit_index(&self, group: RegionId) -> Result<Option<Index>, OpenError> {
        Ok(self.hard_state(group)?.map(|state| state.commit))
    }

    /// Returns the index of a group's last stored entry.
    pub fn last_index(&self, group: RegionId) -> Result<Option<Index>, OpenError> {
        let [start, end] = [0, u64::MAX].map(|index| layout::entry_key(group, Index(index)));
        let mut last = None;
        self.engine.scan(
            layout::LOG,
            &start,
            &end,
            Direction::Backward,
            &mut |key, _| {
                last = layout::entry_index(key);
                ControlFlow::Break(())
            },
        )?;
        Ok(last)
    }

    /// Reads the consecutive entries that follow a position, within the limits of
    /// [`Self::entries`]. They may be uncommitted, and a gap in the log only ends them.
    pub fn entries_after(
        &self,
        group: RegionId,
        after: LogPosition,
    ) -> Result<Vec<LogEntry>, OpenError> {
        let LogPosition { index, term } = after;
        let mut entries = self
            .scan(group, index.next(), Index(index.0.saturating_add(READ_MAX)))?
            .0;
        let mut previous = (index.0, term.0);
        let consecutive = entries.iter().take_while(|entry| {
            let (index, term) = std::mem::replace(&mut previous, (entry.index, entry.term));
            entry.index == index + 1 && entry.term >= term
        });
        entries.truncate(consecutive.count());
        Ok(entries)
    }

    /// Iterates over the entries `first..=last`, reading them in batches.
    pub fn all_entries(
        &self,
        group: RegionId,
        first: Index,
        last: Index,
    ) -> impl Iterator<Item = Result<LogEntry, OpenError>> {
        let mut next = first;
        let pieces = std::iter::from_fn(move || {
            let piece = (next <= last).then(|| self.entries(group, next, last))?;
            let end = piece.as_ref().ok().and_then(|entries| entries.last());
            // An error ends the iteration, so that no caller gets the entries behind a hole.
            next = end.map_or(last, |entry| Index(entry.index)).next();
            Some(piece)
        });
        pieces.flat_map(|piece| {
            let (entries, error) = match piece {
                Ok(entries) => (entries, None),
                Err(error) => (Vec::new(), Some(Err(error))),
            };
            entries.into_iter().map(Ok).chain(error)
        })
    }

    /// Reads a non-empty prefix of `first..=last` from the engine, limited by [`READ_MAX`] and
    /// [`READ_BYTES_MAX`]. The entries must be committed and persisted, so a missing one is
    /// corruption.
    pub fn entries(
        &self,
        group: RegionId,
        first: Index,
        last: Index,
    ) -> Result<Vec<LogEntry>, OpenError> {
        let corrupt = |reason: String| OpenError::Corrupt { group, reason };
        let end = last.min(Index(first.0.saturating_add(READ_MAX - 1)));
        let (entries, bytes) = self.scan(group, first, end)?;
        let mut wanted = first;
        for entry in &entries {
            if entry.index != wanted.0 {
                break;
            }
            wanted = wanted.next();
        }
        // Only the size limit excuses a short result, and only if no entry was skipped before the scan reached it.
        let truncated = bytes >= READ_BYTES_MAX && wanted.0 == first.0 + entries.len() as u64;
        if wanted <= end && !truncated {
            return Err(corrupt(format!("entry {wanted} is missing")));
        }
        Ok(entries)
    }

    /// Returns the stored entries of `first..=end` up to [`READ_BYTES_MAX`], and their size.
    fn scan(
        &self,
        group: RegionId,
        first: Index,
        end: Index,
    ) -> Result<(Vec<LogEntry>, usize), OpenError> {
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut problem = None;
        let mut bytes = 0;
        self.engine.scan(
            layout::LOG,
            &layout::entry_key(group, first),
            &layout::entry_key(group, end.next()),
            Direction::Forward,
            &mut |_, value| match layout::decode_entry(&bytes::Bytes::copy_from_slice(value)) {
                Ok(entry) => {
                    bytes += entry.data.len() + entry.context.len();
                    entries.push(entry);
                    if bytes >= READ_BYTES_MAX {
                        ControlFlow::Break(())
                    } else {
                        ControlFlow::Continue(())
                    }
                }
                Err(error) => {
                    problem = Some(error.to_string());
                    ControlFlow::Break(())
                }
            },
        )?;
        problem.map_or(Ok((entries, bytes)), |reason| {
            Err(OpenError::Corrupt { group, reason })
        })
    }

    fn delete_log(&self, group: RegionId, batch: &mut WriteBatch) {
        batch.delete_range(
            layout::LOG,
            layout::entry_key(group, Index(0)),
            layout::entry_key(group, Index(u64::MAX)),
        );
    }

    pub(crate) fn hard_state(&self, group: RegionId) -> Result<Option<HardState>, OpenError> {
        let found = self
            .engine
            .get(layout::STATE, &layout::hard_state_key(group))?;
        let decode = |bytes: bytes::Bytes| layout::decode_hard_state(&bytes);
        found
            .map(decode)
            .transpose()
            .map_err(|error| OpenError::Corrupt {
                group,
                reason: format!("hard state: {error}"),
            })
    }

    /// Returns a group's stored truncated index, or `None` if it has no log.
    pub fn truncated_index(&self, group: RegionId) -> Result<Option<Index>, OpenError> {
        Ok(self.truncated(group)?.map(|truncated| truncated.index))
    }

    pub fn engine(&self) -> &Arc<dyn LogEngine> {
        &self.engine
    }

    /// Returns a unique number for a node. One process may open the same replica repeatedly.
    pub(crate) fn count_open(&self) -> u64 {
        self.opened.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the size of the entry cache over all groups.
    pub fn cached_bytes(&self) -> usize {
        self.budget.used()
    }

    pub(crate) fn budget(&self) -> Arc<Budget> {
        Arc::clone(&self.budget)
    }

    pub(crate) fn load(&self, group: RegionId) -> Result<(HardState, Truncated), OpenError> {
        let state = self.hard_state(group)?.ok_or(OpenError::Missing(group))?;
        let truncated = self.truncated(group)?;
        let truncated =
            truncated.ok_or_else(|| corrupt_truncated_state(group, Malformed::Corrupt))?;
        Ok((state, truncated))
    }

    fn truncated(&self, group: RegionId) -> Result<Option<Truncated>, OpenError> {
        let key = layout::truncated_key(group);
        let found = self.engine.get(layout::STATE, &key)?;
        let decode = |bytes: bytes::Bytes| layout::decode_truncated(&bytes);
        let decoded = found.map(decode).transpose();
        decoded.map_err(|error| corrupt_truncated_state(group, error))
    }
}

fn corrupt_truncated_state(group: RegionId, error: Malformed) -> OpenError {
    OpenError::Corrupt {
        group,
        reason: format!("truncated state: {error}"),
    }
}
