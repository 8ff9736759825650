//! Apply: the replicated state machine, which turns committed entries into data (Raft paper,
//! section 5.3).
//!
//! Workers submit [`ApplyTask`]s through the [`queue`]. [`Applier::prepare`] stages the data and
//! the applied index of many regions in one batch. The driver writes it and calls
//! [`ApplyBatch::finish`], which advances the region clocks, responds to clients and returns each
//! region's [`Progress`] for its worker.
//!
//! A region's entries are applied exactly once and in order. Their effect depends only on the entry
//! and the applied state: time comes from the entry's `now_ms`, never from a local clock.
//!
//! An undecodable entry is corrupt or comes from a later release, and stops the node. An entry that
//! needs corrupt data or a missing merge source halts only its replica, which is then replaced
//! ([`crate::health::corruption`]).

mod command;
mod conf_change;
mod error;
pub(crate) mod merge;
mod parked;
mod prefetch;
pub mod queue;
mod replica;
mod split;
mod staged;

pub use error::ApplyError;
pub use replica::{Change, ConfChangeResult, MergeResult, Progress, SplitPeer, SplitResult};

use super::consistency_check::CheckSnapshot;
use crate::planted::{self, Planted};
use crate::region::layout::{self, FORMAT};
use crate::region::registry::RegionRegistry;
use crate::region::view::RegionView;
use crate::request::region_error;
use crate::request::responder::{Outcome, Responder};
use error::Rejection;
use indexmap::IndexMap;
use parked::{Parked, Until};
use prost::Message;
use queue::{ApplyTask, size};
use replica::Replica;
use rustc_hash::FxBuildHasher;
use staged::Staged;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use yadkv_consensus::{CONF_CHANGE_ENTRY, LogStore};
use yadkv_engine::{Durability, Engine, WriteBatch};
use yadkv_proto::id::{Index, PeerId, RegionId, Term};
use yadkv_proto::metapb::{Region, RegionEpoch};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Command, CommitMerge, LogEntry, RegionEntry};

/// The state machine of all regions on a store.
pub struct Applier {
    engine: Arc<dyn Engine>,
    log: LogStore,
    registry: Arc<RegionRegistry>,
    /// A task takes its replica out and puts it back, leaving the slot in place.
    replicas: IndexMap<RegionId, Option<Box<Replica>>, FxBuildHasher>,
    /// Regions that are applying a snapshot or being destroyed.
    suspended: BTreeSet<RegionId>,
    /// The index up to which a merge target has applied each source's log, ahead of the source's
    /// own tasks.
    caught_up: BTreeMap<RegionId, Index>,
    parked: Parked,
    /// Approximate entry bytes per batch.
    bytes_max: usize,
}

/// A prepared write, with the responses that depend on it.
pub struct ApplyBatch {
    /// The batch for the data engine.
    pub batch: WriteBatch,
    /// Synced after a split or merge step. Otherwise buffered, because the log can replay it.
    pub durability: Durability,
    /// Tasks that did not fit. Requeue them before taking more from the queue.
    pub remaining: Vec<ApplyTask>,
    /// Number of entries in it.
    pub entries: u64,
    progress: Vec<(Arc<RegionView>, Progress)>,
    /// Consistency checks that need a snapshot after the write: the position in `progress`, the
    /// descriptor, the entry's index and the comparing peer.
    checks: Vec<(usize, Region, (Index, PeerId))>,
    engine: Arc<dyn Engine>,
    responses: Responses,
}

type Responses = Vec<(Responder, Result<Outcome, Rejection>)>;

/// The batch under construction.
struct Work {
    staged: Staged,
    /// May contain duplicates.
    touched: Vec<RegionId>,
    responses: Responses,
    entries: u64,
    /// The total size of the applied entries.
    bytes: usize,
    /// Tasks that did not fit.
    remaining: Vec<ApplyTask>,
    /// A partly applied task. It is requeued behind the others.
    partial: Option<ApplyTask>,
}

/// The result of trying to apply one entry.
enum Step {
    Done,
    /// Applied, but the next entry must wait until the batch is written.
    Pause,
    /// Not applied: this merge source has a lifecycle task in progress.
    WaitsFor(RegionId),
    /// Not applied: the merge source's remaining entries do not fit into this batch.
    BatchFull,
    /// The replica has halted, because the entry needs corrupt or missing data.
    Halted,
}

impl Applier {
    /// Creates an applier. A batch holds about `bytes_max` of entries, and at least one.
    pub fn new(
        engine: Arc<dyn Engine>,
        log: LogStore,
        registry: Arc<RegionRegistry>,
        bytes_max: usize,
    ) -> Self {
        Self {
            engine,
            log,
            registry,
            replicas: IndexMap::default(),
            suspended: BTreeSet::new(),
            caught_up: BTreeMap::new(),
            parked: Parked::default(),
            bytes_max,
        }
    }

    /// Suspends a region for a lifecycle task, until [`Applier::resume`]. All prepared batches must
    /// have been written.
    pub fn suspend(&mut self, region: RegionId) {
        self.forget(region);
        self.suspended.insert(region);
    }

    /// Drops a replica from memory and from the registry. Its data stays on disk.
    pub fn forget(&mut self, region: RegionId) {
        self.replicas.swap_remove(&region);
        self.caught_up.remove(&region);
        self.parked.forget(region);
        self.registry.remove(region);
    }

    /// Ends a region's suspension. Returns whether parked tasks are ready for [`Applier::prepare`].
    pub fn resume(&mut self, region: RegionId) -> bool {
        self.suspended.remove(&region);
        self.parked.on_resumed(region)
    }

    /// Unparks the tasks that waited for the last batch. Returns whether any are ready.
    pub fn on_batch_written(&mut self) -> bool {
        self.parked.on_written()
    }

    /// Stages the tasks in a batch.
    pub fn prepare(&mut self, tasks: Vec<ApplyTask>) -> Result<ApplyBatch, ApplyError> {
        // Expect one write per entry, plus each region's apply state.
        let changes = tasks.iter().map(|task| task.entries.len() + 1).sum();
        let callers = tasks.iter().flat_map(|task| &task.responders);
        let mut work = Work {
            staged: Staged::new(self.engine.clone(), changes),
            touched: Vec::with_capacity(tasks.len()),
            responses: Vec::with_capacity(callers.map(|(_, callers)| callers.len()).sum()),
            entries: 0,
            bytes: 0,
            remaining: Vec::new(),
            partial: None,
        };
        self.prefetch(&tasks);
        for task in self.parked.take_ready().into_iter().chain(tasks) {
            if let Some(task) = self.parked.join(task) {
                self.apply_task(task, &mut work)?;
            }
        }
        work.remaining.extend(work.partial.take());
        work.touched.sort_unstable();
        work.touched.dedup();
        let mut progress = Vec::with_capacity(work.touched.len());
        let mut checks = Vec::new();
        for region in work.touched {
            let Some(Some(replica)) = self.replicas.get_mut(&region) else {
                continue;
            };
            let is_removed = replica.is_removed();
            if !is_removed {
                let record = replica.applied.record();
                work.staged.put_meta(layout::applied_key(region), record);
            }
            let Some(view) = self.registry.get(region) else {
                // The replica has been unregistered and will not return.
                self.replicas.swap_remove(&region);
                continue;
            };
            if is_removed {
                view.close();
            }
            // Publish the safe point before the deletions are written. Readers check it after
            // reading.
            view.set_gc_state(replica.applied.safe_point, replica.applied.garbage);
            if let Some(check) = replica.check.take() {
                checks.push((progress.len(), replica.region.clone(), check));
            }
            progress.push((view, replica.take_progress()));
        }
        let (batch, durability) = work.staged.into_batch();
        Ok(ApplyBatch {
            batch,
            durability,
            remaining: work.remaining,
            entries: work.entries,
            progress,
            checks,
            engine: self.engine.clone(),
            responses: work.responses,
        })
    }

    fn apply_task(&mut self, task: ApplyTask, work: &mut Work) -> Result<(), ApplyError> {
        let region = task.region;
        if !self.registry.contains(region) {
            return Err(ApplyError::Unknown(region));
        }
        if work.bytes >= self.bytes_max {
            work.remaining.push(task);
            return Ok(());
        }
        let mut replica = self.take(region)?;
        if replica.halted {
            self.replicas.insert(region, Some(replica));
            return Ok(());
        }
        work.touched.push(region);
        let done = self.apply_entries(&mut replica, task, work);
        self.replicas.insert(region, Some(replica));
        done
    }

    /// Applies as many of a task's entries as possible. The remainder is parked or requeued.
    fn apply_entries(
        &mut self,
        replica: &mut Replica,
        mut task: ApplyTask,
        work: &mut Work,
    ) -> Result<(), ApplyError> {
        let mut entries = std::mem::take(&mut task.entries).into_iter().peekable();
        // A removed or merged replica applies no further entries.
        let until = loop {
            if replica.is_removed()
                || (entries.peek().is_none() && replica.applied.index >= task.last)
            {
                return Ok(());
            }
            if work.bytes >= self.bytes_max {
                task.entries.extend(entries);
                work.partial = Some(task);
                return Ok(());
            }
            let Some(entry) = entries.next() else {
                let first = replica.applied.index.next();
                entries = self
                    .read(task.region, first, task.last)?
                    .into_iter()
                    .peekable();
                continue;
            };
            let index = Index(entry.index);
            if self
                .caught_up
                .get(&task.region)
                .is_some_and(|end| index <= *end)
            {
                continue;
            }
            let waiting = task.take_callers(index);
            match self.apply_entry(replica, &entry, waiting, work)? {
                Step::Done => {}
                Step::Halted => return Ok(()),
                Step::Pause => break Until::Written,
                Step::WaitsFor(source) => {
                    task.entries.push(entry);
                    break Until::Resumed(source);
                }
                Step::BatchFull => {
                    task.entries.push(entry);
                    break Until::Written;
                }
            }
        };
        task.entries.extend(entries);
        self.parked.park(task, until);
        Ok(())
    }

    /// Reads entries that the queue did not keep in memory.
    fn read(
        &self,
        region: RegionId,
        first: Index,
        last: Index,
    ) -> Result<Vec<LogEntry>, ApplyError> {
        let read = self.log.entries(region, first, last);
        read.map_err(|error| ApplyError::Log(error.to_string()))
    }

    /// Applies one entry atomically. On corrupt or missing data, undoes it and halts the replica.
    fn apply_entry(
        &mut self,
        replica: &mut Replica,
        entry: &LogEntry,
        waiting: Vec<Responder>,
        work: &mut Work,
    ) -> Result<Step, ApplyError> {
        let (applied, savepoint) = (
            replica.applied,
            (work.staged.savepoint(), work.responses.len()),
        );
        let region = applied.region;
        match self.step(replica, entry, waiting, work) {
            Err(
                error @ (ApplyError::Engine(yadkv_engine::Error::Corrupt { .. })
                | ApplyError::SourceMissing { .. }),
            ) => {
                tracing::error!(region = region.0, %error, "replica halted: cannot apply further entries");
                // Undo the partly applied entry.
                replica.applied = applied;
                work.staged.rollback_to(savepoint.0);
                work.responses.truncate(savepoint.1);
                // Any reaction to the halt is written after this batch, so it cannot be durable
                // without the flag.
                replica.halted = true;
                let key = layout::region_key(region);
                work.staged.put_meta(key, replica.record());
                if let Some(view) = self.registry.get(region) {
                    view.halt();
                }
                Ok(Step::Halted)
            }
            step => step,
        }
    }

    /// Takes a replica out of the map, loading it if necessary. The caller puts it back.
    fn take(&mut self, region: RegionId) -> Result<Box<Replica>, ApplyError> {
        match self.replicas.get_mut(&region).and_then(Option::take) {
            Some(replica) => Ok(replica),
            None => Ok(Box::new(Replica::load(&*self.engine, region)?)),
        }
    }

    fn step(
        &mut self,
        replica: &mut Replica,
        entry: &LogEntry,
        responders: Vec<Responder>,
        work: &mut Work,
    ) -> Result<Step, ApplyError> {
        let region = replica.applied.region;
        let (index, term) = (Index(entry.index), Term(entry.term));
        assert_eq!(
            index,
            replica.applied.index.next(),
            "region {region}: entries apply in order"
        );
        let (packed, changes_members) = unpack(region, entry)?;
        // Freeze the clock after `PrepareMerge`: replicas apply different numbers of later entries,
        // but must merge the same state.
        let clock_ms = match replica.merging {
            None => packed.now_ms.max(replica.applied.clock_ms),
            Some(_) => replica.applied.clock_ms,
        };
        let mut responders = responders.into_iter();
        if let [
            Command {
                version,
                operation: Some(Operation::CommitMerge(merge)),
            },
        ] = &packed.commands[..]
        {
            match self.commit_merge(replica, *version, merge, work)? {
                Step::Done => {}
                step => return Ok(step),
            }
        } else {
            replica.applied.clock_ms = clock_ms;
            for command in packed.commands {
                let is_conf_change = matches!(command.operation, Some(Operation::ChangePeers(_)));
                if is_conf_change != changes_members {
                    let reason = "the entry type does not match its commands".into();
                    return Err(ApplyError::Entry {
                        region,
                        index,
                        reason,
                    });
                }
                let outcome = command::apply(&mut work.staged, replica, command)?;
                if let Some(responder) = responders.next() {
                    work.responses.push((responder, outcome));
                }
            }
        }
        replica.applied.clock_ms = clock_ms.max(replica.applied.clock_ms);
        replica.applied.index = index;
        replica.applied.term = term;
        replica.consumed += size(entry) as u64;
        work.bytes += size(entry);
        work.entries += 1;
        match replica.check {
            Some(_) if !planted::is(Planted::CheckNotPaused) => Ok(Step::Pause),
            _ => Ok(Step::Done),
        }
    }

    /// Applies `CommitMerge` if the target's epoch is unchanged.
    fn commit_merge(
        &mut self,
        replica: &mut Replica,
        version: u64,
        merge: &CommitMerge,
        work: &mut Work,
    ) -> Result<Step, ApplyError> {
        let epoch = RegionEpoch {
            version,
            conf_ver: merge.conf_ver,
        };
        if replica.region.region_epoch != Some(epoch) || replica.merging.is_some() {
            return Ok(Step::Done);
        }
        let source = RegionId(merge.source.as_ref().map_or(0, |source| source.id));
        let step = self.catch_up_source(source, merge.prepared.as_ref(), work)?;
        if let Step::Done = step {
            let mut caught_up = self.take(source)?;
            if merge::commit(&mut work.staged, replica, &mut caught_up).is_ok() {
                // The source's own tasks are now obsolete.
                self.parked.forget(source);
            }
            self.replicas.insert(source, Some(caught_up));
        }
        Ok(step)
    }

    /// Applies a merge source's log up to its `PrepareMerge`. This may take several batches.
    fn catch_up_source(
        &mut self,
        source: RegionId,
        prepared: Option<&LogEntry>,
        work: &mut Work,
    ) -> Result<Step, ApplyError> {
        if self.suspended.contains(&source) {
            return Ok(Step::WaitsFor(source));
        }
        let missing = ApplyError::SourceMissing { region: source };
        let Some(prepared) = prepared else {
            return Err(missing);
        };
        let mut replica = match self.take(source) {
            Err(ApplyError::Unknown(_)) => return Err(missing),
            taken => taken?,
        };
        work.touched.push(source);
        let before = replica.clone();
        // A region that is being merged away needs no consistency check.
        replica.check = None;
        let mut stops = Step::Done;
        'caught_up: while replica.applied.index.0 < prepared.index {
            let next = replica.applied.index.next();
            let entries = match next.0 == prepared.index {
                true => vec![prepared.clone()],
                false => self
                    .log
                    .entries(source, next, Index(prepared.index - 1))
                    .map_err(|error| ApplyError::Log(error.to_string()))?,
            };
            for entry in entries {
                if work.bytes >= self.bytes_max {
                    stops = Step::BatchFull;
                    break 'caught_up;
                }
                let step = self.step(&mut replica, &entry, Vec::new(), work);
                replica.check = None;
                match step {
                    Ok(step @ (Step::WaitsFor(_) | Step::BatchFull)) => {
                        stops = step;
                        break 'caught_up;
                    }
                    Ok(_) => {}
                    Err(error) => {
                        self.replicas.insert(source, Some(before));
                        return Err(error);
                    }
                }
            }
        }
        // The source's worker submits these entries too; they must be skipped then.
        self.caught_up.insert(source, replica.applied.index);
        self.replicas.insert(source, Some(replica));
        Ok(stops)
    }
}

/// Decodes an entry, and returns whether it is a membership change.
fn unpack(region: RegionId, entry: &LogEntry) -> Result<(RegionEntry, bool), ApplyError> {
    let invalid = |reason: String| ApplyError::Entry {
        region,
        index: Index(entry.index),
        reason,
    };
    let (changes_members, packed) = match entry.kind {
        0 => (false, &entry.data),
        CONF_CHANGE_ENTRY => (true, &entry.context),
        other => {
            let reason = format!("entry kind {other} is not known to this release");
            return Err(invalid(reason));
        }
    };
    if packed.is_empty() {
        return Ok((RegionEntry::default(), changes_members));
    }
    prefetch::entry(packed);
    let packed = RegionEntry::decode(packed.clone()).map_err(|error| invalid(error.to_string()))?;
    if packed.format != FORMAT {
        return Err(invalid(format!(
            "entry format {} is not known to this release",
            packed.format
        )));
    }
    Ok((packed, changes_members))
}

impl ApplyBatch {
    // ANCHOR: finish
    /// Advances the region clocks, responds to clients and returns the progress. Call this after
    /// writing the batch.
    pub fn finish(self) -> Vec<Progress> {
        let mut done = Vec::with_capacity(self.progress.len());
        let mut all = self.progress;
        for (number, region, (index, asked_by)) in self.checks {
            let progress = &mut all[number].1;
            let at = (index, progress.applied.clock_ms);
            let view = self.engine.clone().owned_snapshot();
            progress.check = Some(Box::new(CheckSnapshot::new(region, at, asked_by, view)));
        }
        for (view, progress) in all {
            view.advance_clock(progress.applied.clock_ms);
            done.push(progress);
        }
        for (responder, outcome) in self.responses {
            match outcome {
                Ok(outcome) => responder.done(outcome),
                Err(Rejection::EpochChanged(region)) => {
                    responder.reject(region_error::epoch_not_match(vec![region]))
                }
                Err(Rejection::Invalid(reason)) => responder.invalid(reason),
            }
        }
        done
    }
    // ANCHOR_END: finish
}
