//! Peer lifecycle tasks: crash-safe snapshot installation and peer destruction.
//!
//! The worker stops the peer and submits a [`LifecycleTask`] behind its apply tasks, so nothing
//! reads or writes the region meanwhile. Each step of an installation is durable before the next:
//!
//! | step | engine | result |
//! |---|---|---|
//! | mark | data | state `Applying`, with the index and staged file set; old data deleted |
//! | reset log | log | the log starts at that index; the same peer keeps term and vote |
//! | ingest | data | the staged SST files are part of the engine |
//! | finish | data | state `Normal`, applied up to the index |
//! | clean up | files | the staged set is discarded |
//!
//! After a crash, an `Applying` region resumes at the log reset, before Raft can read a log that
//! contradicts the snapshot. A snapshot is rejected before any write if it overlaps another region,
//! or if its peer id is not above the tombstone's.
//!
//! Destruction writes the tombstone and deletes the data, unless apply has already done so, and
//! then deletes the log.
//!
//! All tasks of a store advance together, because one flush of the data engine serves any number of
//! them.

use super::receive::{Header, StagedSnapshot};
use crate::planted::{self, Planted};
use crate::region::history::Marks;
use crate::region::layout::{self, FORMAT, META};
use crate::region::records;
use crate::region::records::{StoreError, inconsistent};
use prost::Message;
use std::ops::ControlFlow;
use std::sync::Arc;
use yadkv_consensus::{LogPosition, LogStore};
use yadkv_engine::{Direction, Durability, Engine, Ingest, WriteBatch};
use yadkv_proto::id::{Index, PeerId, RegionId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::storagepb::{AppliedRecord, PeerState, RegionRecord};

#[derive(Debug)]
pub enum LifecycleTask {
    /// Create or replace a replica from a snapshot.
    Install(Box<StagedSnapshot>),
    Destroy(RegionId),
}

/// A finished task. The region's state on disk is consistent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LifecycleDone {
    pub region: RegionId,
}

/// The engines that lifecycle tasks write to.
#[derive(Clone)]
pub struct Engines {
    pub kv: Arc<dyn Engine>,
    /// The data engine's SST ingestion interface.
    pub ingester: Arc<dyn Ingest>,
    pub log: LogStore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Mark,
    ResetLog,
    Ingest,
    Finish,
    CleanUp,
    Tombstone,
    DeleteLog,
    Done,
}

/// The engine that a step wrote to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wrote {
    Data,
    Log,
}

/// Runs one step of every job and syncs the engines. Removes and returns the finished jobs.
pub fn advance(
    jobs: &mut Vec<LifecycleJob>,
    engines: &Engines,
) -> Result<Vec<LifecycleDone>, StoreError> {
    let mut data = false;
    let mut log = false;
    for job in &mut *jobs {
        match job.step(engines)? {
            Some(Wrote::Data) => data = true,
            Some(Wrote::Log) => log = true,
            None => {}
        }
    }
    // The two engines lose unsynced writes independently. Without these syncs, a crash could keep a step and
    // lose the one before it.
    if data {
        engines.kv.sync()?;
    }
    if log && !planted::is(Planted::ResetNotSynced) {
        engines.log.engine().sync()?;
    }
    let is_done = |job: &LifecycleJob| job.step == Step::Done;
    let done = jobs.iter().filter(|job| is_done(job));
    let done = done
        .map(|job| LifecycleDone { region: job.region })
        .collect();
    jobs.retain(|job| !is_done(job));
    Ok(done)
}

/// A lifecycle task in progress.
pub struct LifecycleJob {
    region: RegionId,
    step: Step,
    kind: JobKind,
    /// The reason why the snapshot was rejected.
    rejection: Option<String>,
}

enum JobKind {
    Install(Installation, Option<Box<StagedSnapshot>>),
    Destroy,
}

struct Installation {
    region: Region,
    peer: Peer,
    applied: AppliedRecord,
    set: String,
    /// The regions that have been merged into this one.
    merged: Vec<u64>,
    marks: Marks,
    /// The local replicas of those regions, which the installation destroys.
    replaced: Vec<RegionId>,
}

impl LifecycleTask {
    pub fn region(&self) -> RegionId {
        match self {
            Self::Install(received) => RegionId(received.header.region.id),
            Self::Destroy(region) => *region,
        }
    }

    /// Starts the task. Apply must have finished the region's earlier tasks and dropped its state.
    pub fn begin(self) -> LifecycleJob {
        let region = self.region();
        match self {
            Self::Install(received) => {
                let Header {
                    to,
                    region: descriptor,
                    applied,
                    merged,
                    marks,
                    ..
                } = received.header.clone();
                let installation = Installation {
                    region: descriptor,
                    peer: to,
                    applied,
                    set: received.header.staging_name(),
                    merged,
                    marks,
                    replaced: received.replaced.clone(),
                };
                LifecycleJob {
                    region,
                    step: Step::Mark,
                    kind: JobKind::Install(installation, Some(received)),
                    rejection: None,
                }
            }
            Self::Destroy(region) => LifecycleJob {
                region,
                step: Step::Tombstone,
                kind: JobKind::Destroy,
                rejection: None,
            },
        }
    }
}

impl LifecycleJob {
    /// Resumes an installation after a crash. Returns `None` unless the state is `Applying`.
    pub(crate) fn resume(record: &RegionRecord) -> Option<Self> {
        if record.state() != PeerState::Applying {
            return None;
        }
        let region = record.region.clone()?;
        let id = RegionId(region.id);
        let installation = Installation {
            region,
            peer: record.peer?,
            applied: record.arriving?,
            set: record.staged.clone(),
            merged: record.merged.clone(),
            marks: Marks(record.marks.clone()),
            replaced: Vec::new(),
        };
        Some(Self {
            region: id,
            // The old log may be longer, and contradict the snapshot.
            step: if planted::is(Planted::LogKeptOnResume) {
                Step::Ingest
            } else {
                Step::ResetLog
            },
            kind: JobKind::Install(installation, None),
            rejection: None,
        })
    }

    /// Runs one step, and returns the engine to sync before the next.
    fn step(&mut self, engines: &Engines) -> Result<Option<Wrote>, StoreError> {
        let (next, wrote) = match (&mut self.kind, self.step) {
            (JobKind::Install(this, _), Step::Mark) => match this.mark(engines)? {
                Ok(()) => (Step::ResetLog, Some(Wrote::Data)),
                Err(reason) => {
                    tracing::info!(region = self.region.0, reason, "snapshot rejected");
                    self.rejection = Some(reason);
                    (Step::CleanUp, None)
                }
            },
            (JobKind::Install(this, _), Step::ResetLog) => {
                this.reset(engines)?;
                (Step::Ingest, Some(Wrote::Log))
            }
            (JobKind::Install(this, _), Step::Ingest) => {
                engines.ingester.ingest(&this.set)?;
                (Step::Finish, None)
            }
            (JobKind::Install(this, _), Step::Finish) => {
                this.finish(engines)?;
                (Step::CleanUp, Some(Wrote::Data))
            }
            (JobKind::Install(this, received), Step::CleanUp) => {
                // Until the normal state is durable, a restart needs the staged files again.
                engines.ingester.discard(&this.set)?;
                match (received.take(), self.rejection.take()) {
                    (Some(received), Some(reason)) => received.reject(reason),
                    (Some(received), None) => received.done(),
                    (None, _) => {}
                }
                (Step::Done, None)
            }
            (JobKind::Destroy, Step::Tombstone) => {
                destroy_data(engines, self.region)?;
                // If the log were gone and the tombstone lost, the replica would return without its votes and
                // entries. A merge that is not yet durable also needs this log to be replayed.
                let synced = !planted::is(Planted::MergeNotSynced);
                (Step::DeleteLog, synced.then_some(Wrote::Data))
            }
            (JobKind::Destroy, Step::DeleteLog) => {
                delete_log(engines, self.region, Durability::Buffered)?;
                (Step::Done, Some(Wrote::Log))
            }
            (_, step) => unreachable!("this kind of job never runs {step:?}"),
        };
        self.step = next;
        Ok(wrote)
    }
}

impl Installation {
    fn id(&self) -> RegionId {
        RegionId(self.region.id)
    }

    /// Clears the range and writes the `Applying` state, or returns the reason for rejection.
    fn mark(&mut self, engines: &Engines) -> Result<Result<(), String>, StoreError> {
        let range = KeyRange::of(&self.region);
        let mut batch = WriteBatch::new();
        // The worker's checks may be out of date, because splits and other snapshots can have been applied
        // since. Nothing is written until all records have passed.
        for record in records::load_regions(&*engines.kv)? {
            let is_live = record.state() != PeerState::Tombstone;
            let region = record.region.clone().unwrap_or_default();
            if region.id == self.region.id {
                if let Some(reason) = self.older_than(engines, &record)? {
                    return Ok(Err(reason));
                }
                // Ingestion only adds rows, so keys that the region has deleted meanwhile would survive. A
                // tombstone's range is left alone, because it may belong to other regions by now.
                let is_live = is_live && !planted::is(Planted::OldDataKept);
                delete_data(&mut batch, &KeyRange::of(&region), is_live);
            } else if layout::is_active(&record) && self.replaced.contains(&RegionId(region.id)) {
                // This merge source has been released, and the snapshot supersedes its data.
                stage_tombstone(&mut batch, &region, record.peer.unwrap_or_default());
            } else if is_live && KeyRange::of(&region).overlaps(&range) {
                let reason = format!("the range overlaps local region {}", region.id);
                return Ok(Err(reason));
            }
        }
        if !planted::is(Planted::OldDataKept) && holds_data(&*engines.kv, &range) {
            delete_data(&mut batch, &range, true);
        }
        // The deletion and this record are one batch, so no restart takes the emptied range for a replica.
        let record = RegionRecord {
            format: FORMAT,
            region: Some(self.region.clone()),
            peer: Some(self.peer),
            state: PeerState::Applying as i32,
            arriving: Some(self.applied),
            staged: self.set.clone(),
            merged: self.merged.clone(),
            marks: self.marks.0.clone(),
            ..RegionRecord::default()
        };
        let key = layout::region_key(self.id());
        batch.put(META, key, record.encode_to_vec());
        engines.kv.write(batch, Durability::Buffered)?;
        Ok(Ok(()))
    }

    /// Returns the reason why the existing replica or tombstone must stay, if any.
    fn older_than(
        &self,
        engines: &Engines,
        record: &RegionRecord,
    ) -> Result<Option<String>, StoreError> {
        let known = record.peer.unwrap_or_default().id;
        let own = self.peer.id;
        if record.state() == PeerState::Tombstone {
            // Peer ids only rise, so this snapshot is for a peer that has been removed and has forgotten its
            // votes.
            let gone = known >= own;
            return Ok(gone.then(|| format!("peer {own} was destroyed here")));
        }
        if known != own {
            return Ok(Some(format!("this store has peer {known} of the region")));
        }
        let applied = records::load_apply_state(&*engines.kv, self.id())?;
        // Going back would undo writes that readers of this replica have seen.
        let newer = applied.filter(|applied| applied.index.0 >= self.applied.index);
        Ok(newer.map(|applied| format!("already applied up to index {}", applied.index.0)))
    }

    fn reset(&self, engines: &Engines) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        let position = LogPosition {
            index: Index(self.applied.index),
            term: Term(self.applied.term),
        };
        engines
            .log
            .reset(self.id(), PeerId(self.peer.id), position, &mut batch)
            .map_err(|error| inconsistent(self.id(), error))?;
        for source in &self.replaced {
            engines.log.wipe(*source, &mut batch);
        }
        Ok(engines.log.engine().write(batch, Durability::Buffered)?)
    }

    fn finish(&self, engines: &Engines) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        let record = RegionRecord {
            format: FORMAT,
            region: Some(self.region.clone()),
            peer: Some(self.peer),
            merged: self.merged.clone(),
            marks: self.marks.0.clone(),
            ..RegionRecord::default()
        };
        let key = layout::region_key(self.id());
        batch.put(META, key, record.encode_to_vec());
        let applied = AppliedRecord {
            format: FORMAT,
            ..self.applied
        };
        let key = layout::applied_key(self.id());
        batch.put(META, key, applied.encode_to_vec());
        Ok(engines.kv.write(batch, Durability::Buffered)?)
    }
}

/// Returns whether the range may hold data. A needless range tombstone would overlap the ingested
/// files and keep them in the levels that are compacted first.
fn holds_data(kv: &dyn Engine, range: &KeyRange) -> bool {
    let snapshot = kv.snapshot();
    layout::DATA.into_iter().any(|family| {
        let mut found = false;
        let visit = &mut |_: &[u8], _: &[u8]| {
            found = true;
            ControlFlow::Break(())
        };
        let scanned = snapshot.scan(family, &range.start, &range.end, Direction::Forward, visit);
        // Unreadable rows must be deleted too.
        found || scanned.is_err()
    })
}

pub(crate) fn delete_data(batch: &mut WriteBatch, range: &KeyRange, is_live: bool) {
    if !is_live {
        return;
    }
    for family in layout::DATA {
        batch.delete_range(family, range.start.clone(), range.end.clone());
    }
}

/// Destroys a replica using its stored descriptor. The worker's may predate a split, and cover data
/// of another region.
fn destroy_data(engines: &Engines, region: RegionId) -> Result<(), StoreError> {
    let record: Option<RegionRecord> = layout::load(&*engines.kv, &layout::region_key(region))?;
    let Some(record) = record.filter(|record| record.state() != PeerState::Tombstone) else {
        return Ok(());
    };
    let mut batch = WriteBatch::new();
    stage_tombstone(
        &mut batch,
        &record.region.unwrap_or_default(),
        record.peer.unwrap_or_default(),
    );
    Ok(engines.kv.write(batch, Durability::Buffered)?)
}

/// Adds a replica's tombstone and the deletion of its data to `batch`.
fn stage_tombstone(batch: &mut WriteBatch, region: &Region, peer: Peer) {
    let id = RegionId(region.id);
    delete_data(batch, &KeyRange::of(region), true);
    let record = layout::region_record(region, peer, PeerState::Tombstone);
    batch.put(META, layout::region_key(id), record);
    batch.delete(META, layout::applied_key(id));
}

/// Deletes the Raft log of a region that has no local replica.
pub(crate) fn delete_log(
    engines: &Engines,
    region: RegionId,
    durability: Durability,
) -> Result<(), StoreError> {
    let mut batch = WriteBatch::new();
    engines.log.wipe(region, &mut batch);
    Ok(engines.log.engine().write(batch, durability)?)
}

/// Discards unreferenced staged files from earlier runs. Call this before any worker opens.
pub fn discard_orphans(engines: &Engines) -> Result<(), StoreError> {
    let records = records::load_regions(&*engines.kv)?;
    let wanted = |set: &String| records.iter().any(|record| record.staged == *set);
    for set in engines.ingester.staged()? {
        if !wanted(&set) {
            engines.ingester.discard(&set)?;
        }
    }
    Ok(())
}
