//! Applies the regions' logs while no Raft worker runs, for a disaster recovery or a dump.
//!
//! A merge target goes before its source, whose own log may end in a deposed leader's entry instead
//! of the `PrepareMerge`. A region stops at a gap in its log, and at a merge whose source is missing.

use super::{Applier, ApplyError, Change, Step, Work, unpack};
use crate::raftstore::shard::Shard;
use crate::region::layout::META;
use crate::region::records::{self, StoreError, inconsistent};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use yadkv_consensus::{LogPosition, LogStore};
use yadkv_engine::{Durability, Engine};
use yadkv_proto::eraftpb::ConfChangeType;
use yadkv_proto::id::{Index, RegionId, Term};
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::yadkvpb::LogEntry;
use yadkv_proto::yadkvpb::command::Operation;

/// The approximate size of a merge source's entries in one batch.
const BATCH_BYTES: usize = 8 << 20;

/// The part of each log to apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    /// The entries that the store knows to be committed. The replica remains a valid Raft member.
    Committed,
    /// All entries, except for the replica's own removal. It must never take part in Raft again.
    WholeLog,
}

pub(crate) struct Replay<'a> {
    pub(crate) kv: &'a Arc<dyn Engine>,
    pub(crate) log: &'a LogStore,
    pub(crate) limit: Limit,
    /// Discards the changes to keys, which shows the resulting descriptors without the data.
    pub(crate) metadata_only: bool,
}

/// The descriptor changes of a replay.
#[derive(Default)]
pub(crate) struct Trace {
    /// The parent of each region that a split has created.
    pub(crate) parents: BTreeMap<RegionId, RegionId>,
    /// The last applied entry of each region that has advanced.
    pub(crate) positions: BTreeMap<RegionId, LogPosition>,
    /// The range of each merge's result.
    pub(crate) merged: Vec<KeyRange>,
}

impl Replay<'_> {
    /// Applies the logs of all replicas.
    pub(crate) fn all(&self) -> Result<Trace, StoreError> {
        self.within(&RangeSet::from_iter([KeyRange::default()]))
    }

    /// Applies the logs of the replicas that overlap `ranges`.
    pub(crate) fn within(&self, ranges: &RangeSet) -> Result<Trace, StoreError> {
        // A running store keeps appending, so each log is followed only to its end at first sight.
        let mut trace = Trace::default();
        let mut ends = BTreeMap::new();
        let mut sources = BTreeSet::new();
        loop {
            let mut pending = Vec::new();
            for (region, record) in records::active_regions(&**self.kv)? {
                let id = RegionId(region.id);
                let own = record.peer.unwrap_or_default().id;
                let has_own_log = self.log.owner(id)?.is_none_or(|owner| owner.0 == own);
                if has_own_log && !record.halted && ranges.overlaps(&KeyRange::of(&region)) {
                    let end = ends
                        .get(&id)
                        .copied()
                        .map_or_else(|| self.survey(id, &mut sources), Ok)?;
                    ends.insert(id, end);
                    pending.push((id, end));
                }
            }
            pending.sort_by_key(|(id, _)| sources.contains(id));
            let mut has_advanced = false;
            for (id, end) in pending {
                if has_advanced && sources.contains(&id) {
                    break;
                }
                while self.apply_batch(id, end, &mut trace)? {
                    has_advanced = true;
                }
            }
            if !has_advanced {
                return Ok(trace);
            }
        }
    }

    /// Returns the last index to apply, and adds the regions that the log merges to `sources`.
    fn survey(&self, id: RegionId, sources: &mut BTreeSet<RegionId>) -> Result<Index, StoreError> {
        let end = match self.limit {
            Limit::Committed => self.log.commit_index(id)?,
            Limit::WholeLog => self.log.last_index(id)?,
        };
        let end = end.unwrap_or_default();
        let mut position = self.position(id)?;
        while position.is_some() {
            let entries = self.read(id, position, end)?;
            sources.extend(entries.iter().filter_map(|entry| merge_source(id, entry)));
            position = entries.last().map(|last| LogPosition {
                index: Index(last.index),
                term: Term(last.term),
            });
        }
        Ok(end)
    }

    /// Returns a replica's last applied entry, or `None` once it has been merged or removed.
    fn position(&self, id: RegionId) -> Result<Option<LogPosition>, StoreError> {
        Ok(
            records::load_apply_state(&**self.kv, id)?.map(|state| LogPosition {
                index: state.index,
                term: state.term,
            }),
        )
    }

    fn read(
        &self,
        id: RegionId,
        after: Option<LogPosition>,
        end: Index,
    ) -> Result<Vec<LogEntry>, StoreError> {
        let Some(after) = after.filter(|after| after.index < end) else {
            return Ok(Vec::new());
        };
        let mut entries = self.log.entries_after(id, after)?;
        entries.retain(|entry| entry.index <= end.0);
        Ok(entries)
    }

    /// Applies a region's next entries, and returns whether there were any.
    fn apply_batch(&self, id: RegionId, end: Index, trace: &mut Trace) -> Result<bool, StoreError> {
        let mut entries = self.read(id, self.position(id)?, end)?;
        // A merge gets a batch of its own, which is discarded if its source is missing.
        let merge = entries
            .iter()
            .position(|entry| merge_source(id, entry).is_some());
        entries.truncate(merge.map_or(entries.len(), |at| at.max(1)));
        if entries.is_empty() {
            return Ok(false);
        }
        match self.apply(id, entries, trace) {
            Err(ApplyError::SourceMissing { .. } | ApplyError::Log(_)) => Ok(false),
            applied => applied
                .map(|()| true)
                .map_err(|error| inconsistent(id, error)),
        }
    }

    fn apply(
        &self,
        id: RegionId,
        entries: Vec<LogEntry>,
        trace: &mut Trace,
    ) -> Result<(), ApplyError> {
        let kv = self.kv.clone();
        let log = self.log.clone();
        let mut applier = Applier::new(Shard::ONLY, kv, log, Arc::default(), BATCH_BYTES);
        let mut work = Work::new(applier.stage(entries.len()), Vec::new());
        work.staged.is_replay = true;
        work.touched.push(id);
        let mut replica = applier.take(id)?;
        for mut entry in entries {
            if self.limit == Limit::WholeLog && removes(id, &entry, replica.peer.id) {
                // The removal would delete data of which this may be the last copy.
                entry.context.clear();
            }
            let step = applier.step(&mut replica, &entry, Vec::new(), &mut work)?;
            if matches!(step, Step::NextBatch) || replica.is_removed() {
                break;
            }
        }
        applier.replicas.insert(id, Some(replica));
        for replica in applier.replicas.values().flatten() {
            let applied = replica.applied;
            trace.positions.insert(
                applied.region,
                LogPosition {
                    index: applied.index,
                    term: applied.term,
                },
            );
            for change in &replica.changes {
                match change {
                    Change::Split(split) => trace
                        .parents
                        .extend(split.created.iter().map(|child| (*child, applied.region))),
                    Change::Merged(merge) => trace.merged.push(KeyRange::of(&merge.region)),
                    _ => {}
                }
            }
        }
        let mut batch = applier.seal(work).batch;
        if self.metadata_only {
            batch.retain_family(META);
        }
        Ok(self.kv.write(batch, Durability::Buffered)?)
    }
}

/// Returns an entry's first operation. Merges and membership changes have no other.
fn operation(id: RegionId, entry: &LogEntry) -> Option<Operation> {
    unpack(id, entry)
        .ok()?
        .0
        .commands
        .into_iter()
        .next()?
        .operation
}

fn merge_source(id: RegionId, entry: &LogEntry) -> Option<RegionId> {
    match operation(id, entry)? {
        Operation::CommitMerge(merge) => Some(RegionId(merge.source?.id)),
        _ => None,
    }
}

fn removes(id: RegionId, entry: &LogEntry, peer_id: u64) -> bool {
    let Some(Operation::ChangePeers(change)) = operation(id, entry) else {
        return false;
    };
    change.changes.iter().any(|change| {
        change.change_type() == ConfChangeType::RemoveNode
            && change.peer.is_some_and(|peer| peer.id == peer_id)
    })
}
