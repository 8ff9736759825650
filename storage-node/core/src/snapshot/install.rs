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

use super::receive::{Head, Received};
use crate::layout::{self, FORMAT, META};
use crate::planted::{self, Planted};
use crate::records;
use crate::records::{StoreError, damaged};
use prost::Message;
use std::ops::ControlFlow;
use std::sync::Arc;
use yadkv_consensus::LogStore;
use yadkv_engine::{Direction, Durability, Engine, Intake, WriteBatch};
use yadkv_proto::id::{Index, PeerId, RegionId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::storagepb::{AppliedRecord, PeerState, RegionRecord};

#[derive(Debug)]
pub enum Move {
    /// Create or replace a replica from a snapshot.
    Install(Box<Received>),
    Destroy(RegionId),
}

/// A finished task. The region's state on disk is consistent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moved {
    pub region: RegionId,
}

/// The engines that lifecycle tasks write to.
#[derive(Clone)]
pub struct Places {
    pub kv: Arc<dyn Engine>,
    /// The data engine's SST ingestion interface.
    pub intake: Arc<dyn Intake>,
    pub log: LogStore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Mark,
    Reset,
    TakeIn,
    Normal,
    Forget,
    Bury,
    Wipe,
    Done,
}

/// The engine that a step wrote to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wrote {
    Data,
    Log,
}

/// Runs one step of every job and syncs the engines. Removes and returns the finished jobs.
pub fn advance(moving: &mut Vec<Moving>, places: &Places) -> Result<Vec<Moved>, StoreError> {
    let (mut data, mut log) = (false, false);
    for one in &mut *moving {
        match one.step(places)? {
            Some(Wrote::Data) => data = true,
            Some(Wrote::Log) => log = true,
            None => {}
        }
    }
    if data {
        places.kv.sync()?;
    }
    if log && !planted::is(Planted::ResetNotSynced) {
        places.log.engine().sync()?;
    }
    let over = |one: &Moving| one.step == Step::Done;
    let moved = moving.iter().filter(|one| over(one));
    let moved = moved.map(|one| Moved { region: one.region }).collect();
    moving.retain(|one| !over(one));
    Ok(moved)
}

/// A lifecycle task in progress.
pub struct Moving {
    region: RegionId,
    step: Step,
    what: What,
    /// The reason why the snapshot was rejected.
    refusal: Option<String>,
}

enum What {
    Install(Installation, Option<Box<Received>>),
    Destroy,
}

struct Installation {
    region: Region,
    peer: Peer,
    applied: AppliedRecord,
    set: String,
    /// The regions that have been merged into this one.
    merged: Vec<u64>,
    /// The local replicas of those regions, which the installation destroys.
    replaced: Vec<RegionId>,
}

impl Move {
    pub fn region(&self) -> RegionId {
        match self {
            Self::Install(received) => RegionId(received.head.region.id),
            Self::Destroy(region) => *region,
        }
    }

    /// Starts the task. Apply must have finished the region's earlier tasks and dropped its state.
    pub fn begin(self) -> Moving {
        let region = self.region();
        match self {
            Self::Install(received) => {
                let Head {
                    to,
                    region: descriptor,
                    applied,
                    merged,
                    ..
                } = received.head.clone();
                let installation = Installation {
                    region: descriptor,
                    peer: to,
                    applied,
                    set: received.head.set(),
                    merged,
                    replaced: received.replaced.clone(),
                };
                Moving {
                    region,
                    step: Step::Mark,
                    what: What::Install(installation, Some(received)),
                    refusal: None,
                }
            }
            Self::Destroy(region) => Moving {
                region,
                step: Step::Bury,
                what: What::Destroy,
                refusal: None,
            },
        }
    }
}

impl Moving {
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
            replaced: Vec::new(),
        };
        Some(Self {
            region: id,
            // The old log may be longer, and contradict the snapshot.
            step: match planted::is(Planted::LogKeptOnResume) {
                true => Step::TakeIn,
                false => Step::Reset,
            },
            what: What::Install(installation, None),
            refusal: None,
        })
    }

    /// Runs one step, and returns the engine to sync before the next.
    fn step(&mut self, places: &Places) -> Result<Option<Wrote>, StoreError> {
        let (next, wrote) = match (&mut self.what, self.step) {
            (What::Install(this, _), Step::Mark) => match this.mark(places)? {
                Ok(()) => (Step::Reset, Some(Wrote::Data)),
                Err(reason) => {
                    tracing::info!(region = self.region.0, reason, "snapshot rejected");
                    self.refusal = Some(reason);
                    (Step::Forget, None)
                }
            },
            (What::Install(this, _), Step::Reset) => {
                this.reset(places)?;
                (Step::TakeIn, Some(Wrote::Log))
            }
            (What::Install(this, _), Step::TakeIn) => {
                places.intake.ingest(&this.set)?;
                (Step::Normal, None)
            }
            (What::Install(this, _), Step::Normal) => {
                this.finish(places)?;
                (Step::Forget, Some(Wrote::Data))
            }
            (What::Install(this, received), Step::Forget) => {
                places.intake.discard(&this.set)?;
                match (received.take(), self.refusal.take()) {
                    (Some(received), Some(reason)) => received.refuse(reason),
                    (Some(received), None) => received.done(),
                    (None, _) => {}
                }
                (Step::Done, None)
            }
            (What::Destroy, Step::Bury) => {
                bury(places, self.region)?;
                let synced = !planted::is(Planted::MergeNotSynced);
                (Step::Wipe, synced.then_some(Wrote::Data))
            }
            (What::Destroy, Step::Wipe) => {
                wipe(places, self.region, Durability::Buffered)?;
                (Step::Done, Some(Wrote::Log))
            }
            (_, step) => (step, None),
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
    fn mark(&mut self, places: &Places) -> Result<Result<(), String>, StoreError> {
        let range = KeyRange::of(&self.region);
        let mut batch = WriteBatch::new();
        for record in records::load_regions(&*places.kv)? {
            let lives = record.state() != PeerState::Tombstone;
            let region = record.region.clone().unwrap_or_default();
            if region.id == self.region.id {
                if let Some(reason) = self.older_than(places, &record)? {
                    return Ok(Err(reason));
                }
                let lives = lives && !planted::is(Planted::OldDataKept);
                delete_data(&mut batch, &KeyRange::of(&region), lives);
            } else if layout::lives(&record) && self.replaced.contains(&RegionId(region.id)) {
                // This merge source has been released, and the snapshot supersedes its data.
                bury_in(&mut batch, &region, record.peer.unwrap_or_default());
            } else if lives && KeyRange::of(&region).overlaps(&range) {
                let reason = format!("the range overlaps local region {}", region.id);
                return Ok(Err(reason));
            }
        }
        if !planted::is(Planted::OldDataKept) && holds_data(&*places.kv, &range) {
            delete_data(&mut batch, &range, true);
        }
        let record = RegionRecord {
            format: FORMAT,
            region: Some(self.region.clone()),
            peer: Some(self.peer),
            state: PeerState::Applying as i32,
            arriving: Some(self.applied),
            staged: self.set.clone(),
            merged: self.merged.clone(),
            ..RegionRecord::default()
        };
        let key = layout::region_key(self.id());
        batch.put(META, key, record.encode_to_vec());
        places.kv.write(batch, Durability::Buffered)?;
        Ok(Ok(()))
    }

    /// Returns the reason why the existing replica or tombstone must stay, if any.
    fn older_than(
        &self,
        places: &Places,
        record: &RegionRecord,
    ) -> Result<Option<String>, StoreError> {
        let known = record.peer.unwrap_or_default().id;
        let own = self.peer.id;
        if record.state() == PeerState::Tombstone {
            let gone = known >= own;
            return Ok(gone.then(|| format!("peer {own} was destroyed here")));
        }
        if known != own {
            return Ok(Some(format!("this store has peer {known} of the region")));
        }
        let applied = records::load_applied(&*places.kv, self.id())?;
        let newer = applied.filter(|applied| applied.index.0 >= self.applied.index);
        Ok(newer.map(|applied| format!("already applied up to index {}", applied.index.0)))
    }

    fn reset(&self, places: &Places) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        let position = (Index(self.applied.index), Term(self.applied.term));
        places
            .log
            .reset(self.id(), PeerId(self.peer.id), position, &mut batch)
            .map_err(|error| damaged(self.id(), error))?;
        for source in &self.replaced {
            places.log.wipe(*source, &mut batch);
        }
        Ok(places.log.engine().write(batch, Durability::Buffered)?)
    }

    fn finish(&self, places: &Places) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        let record = RegionRecord {
            format: FORMAT,
            region: Some(self.region.clone()),
            peer: Some(self.peer),
            merged: self.merged.clone(),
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
        Ok(places.kv.write(batch, Durability::Buffered)?)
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
        let looked = snapshot.scan(family, &range.start, &range.end, Direction::Forward, visit);
        found || looked.is_err()
    })
}

fn delete_data(batch: &mut WriteBatch, range: &KeyRange, lives: bool) {
    if !lives {
        return;
    }
    for family in layout::DATA {
        batch.delete_range(family, range.start.clone(), range.end.clone());
    }
}

/// Destroys a replica using its stored descriptor. The worker's may predate a split, and cover data
/// of another region.
fn bury(places: &Places, region: RegionId) -> Result<(), StoreError> {
    let record: Option<RegionRecord> = layout::load(&*places.kv, &layout::region_key(region))?;
    let Some(record) = record.filter(|record| record.state() != PeerState::Tombstone) else {
        return Ok(());
    };
    let mut batch = WriteBatch::new();
    bury_in(
        &mut batch,
        &record.region.unwrap_or_default(),
        record.peer.unwrap_or_default(),
    );
    Ok(places.kv.write(batch, Durability::Buffered)?)
}

/// Adds a replica's tombstone and the deletion of its data to `batch`.
fn bury_in(batch: &mut WriteBatch, region: &Region, peer: Peer) {
    let id = RegionId(region.id);
    delete_data(batch, &KeyRange::of(region), true);
    let record = layout::region_record(region, peer, PeerState::Tombstone);
    batch.put(META, layout::region_key(id), record);
    batch.delete(META, layout::applied_key(id));
}

/// Deletes the Raft log of a region that has no local replica.
pub(crate) fn wipe(
    places: &Places,
    region: RegionId,
    durability: Durability,
) -> Result<(), StoreError> {
    let mut batch = WriteBatch::new();
    places.log.wipe(region, &mut batch);
    Ok(places.log.engine().write(batch, durability)?)
}

/// Discards unreferenced staged files from earlier runs. Call this before any worker opens.
pub fn clear(places: &Places) -> Result<(), StoreError> {
    let records = records::load_regions(&*places.kv)?;
    let wanted = |set: &String| records.iter().any(|record| record.staged == *set);
    for set in places.intake.staged()? {
        if !wanted(&set) {
            places.intake.discard(&set)?;
        }
    }
    Ok(())
}
