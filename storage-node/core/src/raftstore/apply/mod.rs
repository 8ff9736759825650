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
//! Each apply thread has an [`Applier`] for its [`Shard`] of the regions. Shards are independent
//! except while one commits a merge ([`catch_up`]). No batch is synced, because the Raft log can
//! replay it, even if it contains a split ([`replay`]).
//!
//! An undecodable entry is corrupt or comes from a later release, and stops the node. An entry that
//! needs corrupt data or a missing merge source halts only its replica, which is then replaced
//! ([`crate::health::corruption`]).
//!
//! A power loss therefore takes the data and the applied index back together:
//!
//! ```text
//! log, synced         7: put a = 1     8: swap a from 1 to 2     9: put b = 5
//! data, flushed       a = 1, applied 7
//! data, in memory                      a = 2, applied 8          b = 5, applied 9
//! after a restart     a = 1, applied 7; entries 8 and 9 run again, with the same results
//! ```

mod catch_up;
mod command;
mod conf_change;
mod error;
mod fence;
mod history;
pub(crate) mod merge;
pub(crate) mod offline;
mod parked;
pub mod queue;
mod receipt;
pub mod replay;
mod replica;
mod rows;
mod split;
mod staged;

pub use error::ApplyError;
pub use replica::{Change, ConfChangeResult, MergeResult, Progress, SplitPeer, SplitResult};

use super::consistency_check::CheckSnapshot;
use super::shard::Shard;
use crate::planted::{self, Planted};
use crate::region::changes::{Collector, KeyChange};
use crate::region::layout::RAW_FAMILIES;
use crate::region::layout::{self, FORMAT};
use crate::region::receipts::{AppliedWrite, Receipts};
use crate::region::store_state::StoreState;
use crate::region::view::RegionView;
use crate::request::region_error;
use crate::request::responder::{Outcome, Responder};
use crate::request::stage::Stage;
use error::Rejection;
use indexmap::IndexMap;
use parked::{Parked, Until};
use prost::Message;
use queue::{ApplyTask, size};
use replica::PendingCheck;
use replica::Replica;
use rustc_hash::FxBuildHasher;
use staged::Staged;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use yadkv_consensus::{CONF_CHANGE_ENTRY, LogStore};
use yadkv_engine::range_deletions::{Limits, narrow};
use yadkv_engine::{Engine, WriteBatch};
use yadkv_proto::id::{Index, RegionId, Term};
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Command, LogEntry, RegionEntry};

/// The state machine of one shard of a store's regions.
pub struct Applier {
    shard: Shard,
    engine: Arc<dyn Engine>,
    log: LogStore,
    store_state: Arc<StoreState>,
    /// A task takes its replica out and puts it back, leaving the slot in place.
    replicas: IndexMap<RegionId, Option<Box<Replica>>, FxBuildHasher>,
    /// Regions that are applying a snapshot or being destroyed.
    suspended: BTreeSet<RegionId>,
    /// The index up to which a merge target has applied each source's log, ahead of the source's
    /// own tasks.
    caught_up: BTreeMap<RegionId, Index>,
    parked: Parked,
    needs_all_shards: bool,
    /// Approximate entry bytes per batch.
    bytes_max: usize,
}

/// A prepared write, with the responses that depend on it.
pub struct ApplyBatch {
    /// The changes to the data engine, until [`Self::take_writes`].
    pub batch: WriteBatch,
    /// Tasks that did not fit. Requeue them before taking more from the queue.
    pub remaining: Vec<ApplyTask>,
    /// Number of entries in it.
    pub entries: u64,
    regions: Vec<AppliedRegion>,
    engine: Arc<dyn Engine>,
    responses: Vec<Response>,
    collector: Collector,
    /// The writes that have an id.
    writes: Vec<AppliedWrite>,
    receipts: Arc<Receipts>,
}

/// One region's part in a batch.
struct AppliedRegion {
    view: Arc<RegionView>,
    progress: Progress,
    /// A consistency check that needs a snapshot after the write.
    check: Option<Box<PendingCheck>>,
}

/// A command's outcome, which its client may learn once the batch is written.
struct Response {
    responder: Responder,
    outcome: Result<Outcome, Rejection>,
}

/// The batch under construction.
struct Work<'a> {
    /// The other shards, if the driver holds them.
    others: Vec<&'a mut Applier>,
    staged: Staged,
    /// May contain duplicates.
    touched: Vec<RegionId>,
    responses: Vec<Response>,
    /// The writes that have an id.
    writes: Vec<AppliedWrite>,
    entries: u64,
    /// The total size of the applied entries.
    bytes: usize,
    /// Tasks that did not fit.
    remaining: Vec<ApplyTask>,
    /// A partly applied task. It is requeued behind the others.
    partial: Option<ApplyTask>,
}

impl<'a> Work<'a> {
    fn new(staged: Staged, others: Vec<&'a mut Applier>) -> Self {
        Self {
            others,
            staged,
            touched: Vec::new(),
            responses: Vec::new(),
            writes: Vec::new(),
            entries: 0,
            bytes: 0,
            remaining: Vec::new(),
            partial: None,
        }
    }
}

/// The result of trying to apply one entry.
enum Step {
    Done,
    /// Applied, but the next entry must wait until the batch is written.
    Pause,
    /// Not applied: this merge source has a lifecycle task in progress.
    WaitsFor(RegionId),
    /// Not applied: the merge needs the other shards, or its source's entries do not fit.
    NextBatch,
    /// The replica has halted, because the entry needs corrupt or missing data.
    Halted,
}

impl Applier {
    /// Creates an applier. A batch holds about `bytes_max` of entries, and at least one.
    pub fn new(
        shard: Shard,
        engine: Arc<dyn Engine>,
        log: LogStore,
        store_state: Arc<StoreState>,
        bytes_max: usize,
    ) -> Self {
        Self {
            shard,
            engine,
            log,
            store_state,
            replicas: IndexMap::default(),
            suspended: BTreeSet::new(),
            caught_up: BTreeMap::new(),
            parked: Parked::default(),
            needs_all_shards: false,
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
        self.store_state.regions.remove(region);
    }

    /// Ends a region's suspension. Returns whether parked tasks are ready for [`Applier::prepare`].
    ///
    /// Call this on the region's own shard and afterwards on the others, which may have its target.
    pub fn resume(&mut self, region: RegionId) -> bool {
        self.suspended.remove(&region);
        self.parked.on_resumed(region)
    }

    /// Unparks the tasks that waited for the last batch. Returns whether any are ready.
    pub fn on_batch_written(&mut self) -> bool {
        self.parked.on_written()
    }

    /// Returns whether the next [`Applier::prepare`] needs the other shards to make progress.
    pub fn needs_all_shards(&self) -> bool {
        self.needs_all_shards
    }

    /// Stages the tasks in a batch.
    ///
    /// `others` is either empty or has all other shards. They must have no batch in progress, from
    /// now until this batch's results are delivered.
    pub fn prepare(
        &mut self,
        tasks: Vec<ApplyTask>,
        others: Vec<&mut Self>,
    ) -> Result<ApplyBatch, ApplyError> {
        assert!(
            others.is_empty() || others.len() as u64 + 1 == self.shard.of,
            "the driver holds one shard or all of them"
        );
        self.needs_all_shards = false;
        // Expect one write per entry, plus each region's apply state.
        let changes = tasks.iter().map(|task| task.entries.len() + 1).sum();
        let callers = tasks.iter().flat_map(|task| &task.responders);
        let mut work = Work::new(self.stage(changes), others);
        work.responses
            .reserve(callers.map(|callers| callers.responders.len()).sum());
        // Parked tasks have their regions' older entries.
        for task in self.parked.take_ready().into_iter().chain(tasks) {
            if let Some(task) = self.parked.join(task) {
                self.apply_task(task, &mut work)?;
            }
        }
        Ok(self.seal(work))
    }

    /// Begins a batch with capacity for `changes` operations.
    fn stage(&self, changes: usize) -> Staged {
        Staged::new(
            self.engine.clone(),
            changes,
            self.store_state.changes.collector(),
        )
    }

    /// Returns the shard that owns a region, among those that the driver holds.
    fn owner<'a>(&'a mut self, region: RegionId, work: &'a mut Work) -> &'a mut Self {
        let other = work
            .others
            .iter_mut()
            .find(|other| other.shard.owns(region));
        other.map_or(self, |other| other)
    }

    /// Completes a batch with the apply state of each region that it has changed.
    fn seal(&mut self, mut work: Work) -> ApplyBatch {
        work.remaining.extend(work.partial.take());
        work.touched.sort_unstable();
        work.touched.dedup();
        let mut regions = Vec::with_capacity(work.touched.len());

        for region in std::mem::take(&mut work.touched) {
            let slot = self.owner(region, &mut work).replicas.get_mut(&region);
            let Some(mut replica) = slot.and_then(Option::take) else {
                continue;
            };
            let is_removed = replica.is_removed();
            if !is_removed {
                // The index is in the same batch as the data, so no crash can apply an entry twice or skip
                // it.
                let record = replica.applied.record();
                work.staged.put_meta(layout::applied_key(region), record);
            }
            let Some(view) = self.store_state.regions.get(region) else {
                // The replica has been unregistered and will not return.
                self.owner(region, &mut work).replicas.swap_remove(&region);
                continue;
            };
            if is_removed {
                // This batch deletes the data or gives it to another region. Reads must fail rather than find
                // nothing.
                view.stop();
            }
            // Publish the safe point before the deletions are written. Readers check it after
            // reading.
            let applied = &replica.applied;
            view.applied()
                .set_gc_state(applied.safe_point, applied.restored_ts, applied.garbage);
            view.applied().set_fence(replica.applied.fence);
            regions.push(AppliedRegion {
                view,
                progress: replica.take_progress(),
                check: replica.check.take(),
            });
            self.owner(region, &mut work)
                .replicas
                .insert(region, Some(replica));
        }
        let (batch, collector) = work.staged.into_parts();
        ApplyBatch {
            batch,
            collector,
            remaining: work.remaining,
            entries: work.entries,
            regions,
            engine: self.engine.clone(),
            responses: work.responses,
            writes: work.writes,
            receipts: self.store_state.receipts.clone(),
        }
    }

    fn apply_task(&mut self, task: ApplyTask, work: &mut Work) -> Result<(), ApplyError> {
        let region = task.region;
        if !self.store_state.regions.contains(region) {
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
            // A merge target has already applied this entry on behalf of its source.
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
                Step::NextBatch => {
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
        let applied = replica.applied;
        let savepoint = work.staged.savepoint();
        let responses = work.responses.len();
        let writes = work.writes.len();
        let region = applied.region;
        match self.step(replica, entry, waiting, work) {
            Err(
                error @ (ApplyError::Engine(yadkv_engine::Error::Corrupt { .. })
                | ApplyError::SourceMissing { .. }),
            ) => {
                tracing::error!(region = region.0, %error, "replica halted: cannot apply further entries");
                // Undo the partly applied entry.
                replica.applied = applied;
                work.staged.rollback_to(savepoint);
                work.responses.truncate(responses);
                work.writes.truncate(writes);
                // Any reaction to the halt is written after this batch, so it cannot be durable
                // without the flag.
                replica.halted = true;
                let key = layout::region_key(region);
                work.staged.put_meta(key, replica.record());
                if let Some(view) = self.store_state.regions.get(region) {
                    view.lifecycle().halt();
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
        let index = Index(entry.index);
        let term = Term(entry.term);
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
                ..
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
                // Raft allows one membership change at a time, and recognises it by the entry type alone.
                if is_conf_change != changes_members {
                    let reason = "the entry type does not match its commands".into();
                    return Err(ApplyError::Entry {
                        region,
                        index,
                        reason,
                    });
                }
                history::stamp(replica, Ts(packed.ts));
                let draft = receipt::draft(replica, &command);
                let outcome = command::apply(&mut work.staged, replica, command)?;
                if let (Some(draft), Ok(outcome)) = (draft, &outcome) {
                    work.writes.push(receipt::complete(replica, draft, outcome));
                }
                if let Some(responder) = responders.next() {
                    work.responses.push(Response { responder, outcome });
                }
            }
        }
        // A merge may have brought the later clock of its source.
        replica.applied.clock_ms = clock_ms.max(replica.applied.clock_ms);
        replica.applied.index = index;
        replica.applied.term = term;
        replica.consumed += size(entry) as u64;
        work.bytes += size(entry);
        work.entries += 1;
        // All replicas must hash the data at the same index, so no later entry may join this batch.
        match replica.check {
            Some(_) if !planted::is(Planted::CheckNotPaused) => Ok(Step::Pause),
            _ => Ok(Step::Done),
        }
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
    /// Returns the changes that [`Self::finish`] will publish, for inspection.
    pub fn changes(&self) -> &[KeyChange] {
        self.collector.changes.as_deref().unwrap_or_default()
    }

    /// Takes the batch for the data engine, with its range deletions [narrowed](narrow). Write it at once.
    pub fn take_writes(&mut self) -> WriteBatch {
        // The engine has all earlier batches of these regions, and only their own logs change their keys.
        let batch = std::mem::take(&mut self.batch);
        narrow(batch, &*self.engine, &RAW_FAMILIES, Limits::DEFAULT)
    }

    /// Records that the driver begins to write the batch.
    pub fn on_writing(&self, now: Moment) {
        for response in &self.responses {
            response.responder.enter_at(Stage::Disk, now);
        }
    }

    // ANCHOR: finish
    /// Advances the region clocks, responds to clients and returns the progress. Call this after
    /// writing the batch.
    pub fn finish(self) -> Vec<Progress> {
        let mut done = Vec::with_capacity(self.regions.len());
        for AppliedRegion {
            view,
            mut progress,
            check,
        } in self.regions
        {
            if let Some(check) = check {
                let snapshot = self.engine.clone().owned_snapshot();
                progress.check = Some(Box::new(CheckSnapshot::new(
                    check.region,
                    check.index,
                    progress.applied.clock_ms,
                    check.asked_by,
                    snapshot,
                )));
            }
            // A client that has seen a value expire must not find it again with its next read, so the clock
            // advances before any response.
            view.applied().advance_clock(progress.applied.clock_ms);
            done.push(progress);
        }
        // The progress lets the closed timestamp pass these changes, so the feed must have them first.
        self.collector.publish();
        // The progress also ends a write's time in flight, after which only its receipt stops a copy.
        for write in self.writes {
            self.receipts.record(write);
        }
        for Response { responder, outcome } in self.responses {
            match outcome {
                Ok(outcome) => responder.done(outcome),
                Err(Rejection::EpochChanged(region)) => {
                    responder.reject(region_error::epoch_not_match(vec![region]))
                }
                Err(Rejection::Fenced(region)) => responder.reject(region_error::fenced(region)),
                Err(Rejection::Invalid(reason)) => responder.invalid(reason),
            }
        }
        done
    }
    // ANCHOR_END: finish
}
